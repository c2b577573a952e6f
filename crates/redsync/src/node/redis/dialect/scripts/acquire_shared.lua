-- Grants a reader a lease if the name is free, or if readers hold it and no waiter is queued. If
-- this reader already has a lease, restarts its expiry.
--
-- KEYS     as in lib/queue.lua
-- ARGV[1]  token
-- ARGV[2]  expiry, milliseconds
-- ARGV[3]  the proposed fence, or 0
-- ARGV[4]  retention of the fence counter, milliseconds
-- Reply    nil: granted without a fence; the fence counter: granted;
--          {holder's token, milliseconds left or -1}: taken;
--          0: more waiters may be dead, and the client calls again
-- Called by acquire::acquire_lease.

--#include lib/expiry.lua: set_expiring
--#include lib/clock.lua: now_micros
--#include lib/fence.lua: is_fence, counter_at, next_fence
--#include lib/readers.lua: READERS, ENDS, COUNTED, reads_until, grant_to_reader, shared_fence
--#include lib/queue.lua: LEASE, FENCE
--#include lib/hand_over.lua: first_live

local token, expiry = ARGV[1], ARGV[2]
local now = now_micros(FENCE)
local holder = redis.call('GET', LEASE)
local is_read = holder == READERS
local ends = is_read and reads_until(token, now)

-- A new reader must not overtake the waiters.
local waiter = is_read and not ends and first_live({}, {}, now)
if waiter == true then
  -- More waiters may be dead, so the client calls again.
  return 0
end
if holder and not ends and (waiter or not is_read) then
  return {string.sub(holder, 1, 512), redis.call('PTTL', LEASE)}
end

local fence, is_counted = false, false
if ARGV[3] ~= '0' then
  fence = ends and counter_at(FENCE)
  is_counted = not is_fence(fence)
  if is_counted then
    fence = is_read and shared_fence() or next_fence(FENCE, ARGV[3], now)
  end
  if not is_fence(fence) then
    return redis.error_reply('FENCE the counter in ' .. FENCE .. ' cannot be raised: it is not a number, or has reached its maximum')
  end
  set_expiring(FENCE, string.format('%.0f', fence), ARGV[4])
end

-- A delayed request must not shorten a lease that was extended since.
if not ends or ends < now + expiry * 1000 then
  grant_to_reader(token, expiry, now, not is_read, not holder)
end
if is_counted then
  redis.call('ZADD', ENDS, 0, COUNTED)
end
return fence
