-- Grants the lease if the name is free. If this token already has the lease, restarts its expiry.
-- Used when a plain SET is not enough: the token already has the lease, the holder could not be
-- read, or values may be large.
--
-- KEYS[1]  the lease: the lock's name
-- ARGV[1]  token
-- ARGV[2]  expiry, milliseconds
-- Reply    nil: granted; {holder's token, milliseconds left or -1}: taken
-- Called by acquire::acquire_by_script.

local holder = redis.call('GET', KEYS[1])
if not holder or holder == ARGV[1] then
  -- A delayed request must not shorten a lease that was extended since.
  if not holder or redis.call('PTTL', KEYS[1]) < tonumber(ARGV[2]) then
    redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
  end
  -- Granted. The client receives false as nil.
  return false
end

return {string.sub(holder, 1, 512), redis.call('PTTL', KEYS[1])}
