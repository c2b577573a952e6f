-- Grants the lease if the name is free. If this token already has the lease, restarts its expiry.
-- Used when a plain SET is not enough: the token already has the lease, the holder could not be
-- read, values may be large, the server refuses the expiry in a SET, or it is full and has refused
-- a job's record.
--
-- KEYS[1]  the lease: the lock's name
-- ARGV[1]  token
-- ARGV[2]  expiry, milliseconds
-- ARGV[3]  or a later one, if it is the last: 'record' for a job's run record or note
-- Reply    nil: granted; {holder's token, milliseconds left or -1}: taken
-- Called by acquire::scripted::acquire_by_script.

--#include lib/expiry.lua: set_expiring

local holder = redis.call('GET', KEYS[1])
if not holder or holder == ARGV[1] then
  -- A delayed request must not shorten a lease that was extended since.
  if not holder or redis.call('PTTL', KEYS[1]) < tonumber(ARGV[2]) then
    -- SAFETY RULE (protocol §12): a full server hands a job's lock over, so it must store the
    -- record too. It refuses a SET only as a script's first write, so a harmless one precedes it.
    if ARGV[#ARGV] == 'record' then
      if holder then
        redis.pcall('PEXPIRE', KEYS[1], ARGV[2])
      else
        redis.pcall('DEL', KEYS[1])
      end
    end
    set_expiring(KEYS[1], ARGV[1], ARGV[2])
  end
  -- Granted. The client receives false as nil.
  return false
end

return {string.sub(holder, 1, 512), redis.call('PTTL', KEYS[1])}
