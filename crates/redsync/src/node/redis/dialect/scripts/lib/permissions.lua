-- The user's permissions for one lock. From Redis 7 on, the commands that a user may run can
-- differ by key, and a script can ask for them without an entry in the ACL log.

-- Returns what a release and its handover need, and the user may not do: {command, key, …}.
-- The list is empty on a server that cannot tell.
local function denials(lease, queue, fence, readers)
  local denied = {}

  local function is_denied(...)
    local is_known, is_permitted = pcall(redis.acl_check_cmd, ...)
    return is_known and not is_permitted
  end

  local function need(verb, key, ...)
    if is_denied(verb, key, ...) then
      denied[#denied + 1] = verb
      denied[#denied + 1] = key
    end
  end

  if not redis.acl_check_cmd then
    return denied
  end

  -- One selector must permit the script to read and write all of its keys.
  if is_denied('evalsha', '', '4', lease, queue, fence, readers) then
    return {'evalsha', lease, 'evalsha', queue}
  end

  need('get', lease)
  need('set', lease, '')
  need('pttl', lease)
  need('del', lease)

  need('zcard', queue)
  need('zrank', queue, '')
  need('zrange', queue, '0', '0')
  need('zremrangebyrank', queue, '0', '0')

  need('get', fence)
  need('set', fence, '')

  -- A mutex needs no other writes here, and a reader's own grant fails without them.
  need('zscore', readers, '')
  need('zrange', readers, '0', '0')
  need('zrangebyscore', readers, '0', '0')
  need('zrem', readers, '')
  return denied
end
