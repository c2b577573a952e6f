-- Returns the INFO of the server that has a key. Does not touch the key.
--
-- KEYS[1]  the key, by which a client or a proxy chooses the server
-- ARGV     the sections
-- Reply    their text; empty if the user may not run INFO
-- Called by OwnClient::info.

if redis.acl_check_cmd and not redis.acl_check_cmd('info') then
  return ''
end

local text = ''
for _, section in ipairs(ARGV) do
  text = text .. redis.call('INFO', section)
end
return text
