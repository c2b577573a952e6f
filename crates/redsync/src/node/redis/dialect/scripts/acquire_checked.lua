-- Acquires a lease of any kind, if the user could release it. The server itself refuses the script
-- if the user may not read and write all of its keys.
--
-- KEYS       as in lib/queue.lua
-- ARGV[1…4]  as in acquire_shared.lua
-- ARGV[5]    present if the lease is exclusive
-- ARGV[6]    as ARGV[3] of acquire.lua
-- Reply      as in acquire_shared.lua, or the error NOPERM
-- Called by acquire::scripted::acquire_checked.

--#include lib/permissions.lua: denials

-- Before Redis 7, a script has to try the commands. Behind a proxy, each shard has its own rules.
local function fails(...)
  local reply = redis.pcall(...)
  return type(reply) == 'table' and reply.err and string.find(reply.err, "can't run this command")
end

local lacks_command = not redis.acl_check_cmd and (fails('GET', KEYS[1]) or fails('ZCARD', KEYS[2])
  or fails('ZRANK', KEYS[2], '') or fails('ZRANGE', KEYS[2], '1', '0')
  or fails('ZREMRANGEBYRANK', KEYS[2], '1', '0')
  or redis.call('PTTL', KEYS[1]) == -2 and fails('DEL', KEYS[1]))

if lacks_command or denials(KEYS[1], KEYS[2], KEYS[3], KEYS[4])[1] then
  return redis.error_reply('NOPERM the user could not release this lock')
end

if not ARGV[5] then
  --#include acquire_shared.lua
elseif ARGV[3] == '0' then
  --#include acquire.lua
else
  local KEYS = {KEYS[1], KEYS[3]}
  --#include acquire_fenced.lua
end
