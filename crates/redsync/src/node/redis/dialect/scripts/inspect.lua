-- Returns the holder and the waiters. Changes nothing.
--
-- KEYS     as in lib/queue.lua
-- ARGV[1]  the largest number of waiters, and of readers, to return
-- Reply    {holder's token or nil, milliseconds left or -1, number of waiters, fence counter or 0,
--          microseconds of this server's clock or 0, {a token and the milliseconds left for each
--          reader, the next to end first}, and a token and a ticket for each waiter}
-- Called by RedisNode::inspect.

--#include lib/expiry.lua
--#include lib/clock.lua: now_micros
--#include lib/fence.lua: counter_at
--#include lib/readers.lua: READERS, ENDS
--#include lib/queue.lua: LEASE, QUEUE, FENCE, waiter_in

local holder = redis.call('GET', LEASE)
-- Another program may keep a longer value under this name. No token is longer than 512 bytes, so a
-- 513th byte shows that the value is no token.
local queued = redis.call('ZCARD', QUEUE)
local reply = {holder and string.sub(holder, 1, 513), holder and redis.call('PTTL', LEASE) or -1, math.ceil(queued / 2)}
reply[#reply + 1] = counter_at(FENCE) or 0

-- The user may lack the permissions for this, and may still inspect locks. A job needs the time to
-- record its run, also on a full server.
local has_clock, now = pcall(now_micros, FENCE, true)
now = has_clock and now or 0
reply[#reply + 1] = now

local readers = {}
if holder == READERS and now > 0 then
  local after = '(' .. string.format('%.0f', now)
  readers = redis.call('ZRANGEBYSCORE', ENDS, after, '+inf', 'WITHSCORES', 'LIMIT', 0, ARGV[1])
  for i = 2, #readers, 2 do
    readers[i] = math.ceil((tonumber(readers[i]) - now) / 1000)
  end
end
reply[#reply + 1] = readers

local members = queued == 0 and {} or redis.call('ZRANGE', QUEUE, 0, ARGV[1] * 2 - 1, 'WITHSCORES')
local token = false
for i = 1, #members, 2 do
  if not token or not waiter_in(members[i], token) then
    token = members[i]
    reply[#reply + 1] = token
    -- Some servers give scripts a score as a number.
    reply[#reply + 1] = string.format('%.0f', tonumber(members[i + 1]))
  end
end
return reply
