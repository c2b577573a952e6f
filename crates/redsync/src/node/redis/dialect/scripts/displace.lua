-- Ends a lease that a new primary has granted during its pause, so that the holder can put its own
-- lease back. Notifies no waiter.
--
-- KEYS[1]  the lease: the lock's name
-- KEYS[2]  the marker
-- ARGV[1]  the token whose grant does not count
-- ARGV[2]  for how many microseconds after the epoch's start no grant counts
-- Reply    1: the lease has ended; 0: nothing has changed
-- Called by FailoverGuard::displace.

local stamped = tonumber(string.match(redis.call('GET', KEYS[2]) or '', ' (%d+)$') or '0')
local time = redis.call('TIME')

-- SAFETY RULE (protocol §10): a request may be delayed until the same token holds the lock. So the
-- server checks the time.
local age = time[1] * 1000000 + time[2] - stamped
if age < 0 or age >= tonumber(ARGV[2]) or redis.call('GET', KEYS[1]) ~= ARGV[1] then
  return 0
end

return redis.call('DEL', KEYS[1])
