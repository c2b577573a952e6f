-- Acquires a lease of any kind, if the user could release it. The server itself refuses the script
-- if the user may not read and write all of its keys.
--
-- KEYS       as in lib/queue.lua
-- ARGV[1…4]  as in acquire_shared.lua
-- ARGV[5]    present if the lease is exclusive
-- Reply      as in acquire_shared.lua, or the error NOPERM
-- Called by RedisNode::acquire_checked.

--#include lib/permissions.lua: denials

if denials(KEYS[1], KEYS[2], KEYS[3], KEYS[4])[1] then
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
