-- Finds out whether this user may keep a marker. Changes nothing.
--
-- ARGV     the keys for a marker. They are not declared, because the user may lack any of them.
-- Reply    0 if the user is known to lack all of them, or else 1
-- Called by data_loss::denied_marker.

local function is_denied(key)
  -- From Redis 7 on, a script can ask without an entry in the ACL log.
  if redis.acl_check_cmd then
    return not (redis.acl_check_cmd('GET', key) and redis.acl_check_cmd('SET', key, ''))
  end

  -- Before that, a user who may read a key may also write it.
  local reply = redis.pcall('GET', key)
  return type(reply) == 'table' and string.find(reply.err or '', 'user executing')
end

for _, key in ipairs(ARGV) do
  if not is_denied(key) then
    return 1
  end
end
return 0
