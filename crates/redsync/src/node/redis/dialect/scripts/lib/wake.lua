-- Asks the clients of the first 16 waiters to enter again, which tells them when the lease ends. It
-- grants nothing, and ignores errors: a waiter also learns the end when it renews its entry.
--
-- KEYS  as in lib/queue.lua

local woken = {}
-- As in hand_over.lua, a replica's clients get no message.
local is_local = pcall(redis.set_repl, redis.REPL_NONE)
for _, member in ipairs(redis.pcall('ZRANGE', KEYS[2], '0', '31')) do
  local kind, channel = string.match(member, ':%d+:%d+:%d+:%d+:([PS])(.*)$', string.find(member, '\0', 1, true) or #member)
  if kind and not woken[channel] then
    woken[channel] = true
    redis.pcall(kind == 'S' and 'SPUBLISH' or 'PUBLISH', channel, 'freed:' .. KEYS[1])
  end
end
if is_local then
  redis.set_repl(redis.REPL_ALL)
end
