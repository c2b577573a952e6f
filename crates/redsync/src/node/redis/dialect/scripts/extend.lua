-- Restarts the expiry of the lease, if this token has it.
--
-- KEYS[1]  the lease: the lock's name
-- KEYS[2]  the fence counter
--          Or the four keys of lib/queue.lua: the script then also wakes the first waiters.
-- ARGV[1]  token
-- ARGV[2]  expiry, milliseconds
-- ARGV[3]  '1': if the name is free, grant it to this token; '0': leave it free; '2', '3': put the
--          lease back after a restart or a promotion, after a flush
-- ARGV[4]  the fence, or 0; if this token has the lease afterwards, a lower counter is raised to it
-- ARGV[5]  retention of the fence counter, milliseconds
-- ARGV[6]  present: keep a later end
-- Reply    1: extended without a fence; minus the counter: extended with a fence; 2: granted again;
--          0: the name is free; {holder's token, milliseconds left or -1}: another token has the
--          lease
-- Called by extend::extend_lease.

--#include lib/expiry.lua: set_expiring
--#include lib/fence.lua
--#include lib/raise.lua: may_retake, raised

local holder = redis.call('GET', KEYS[1])
if holder == ARGV[1] and (not ARGV[6] or redis.call('PTTL', KEYS[1]) < tonumber(ARGV[2])) then
  -- SAFETY RULE (protocol §5): on Garnet, a key can expire while a script runs.
  holder = redis.call('PEXPIRE', KEYS[1], ARGV[2]) == 1 and holder
end

if holder == ARGV[1] then
  if KEYS[4] then
    --#include lib/wake.lua
  end
  -- The counter is negated, so that it differs from the replies 1 and 2.
  return ARGV[4] == '0' and 1 or -raised(KEYS[3] or KEYS[2], ARGV[4], ARGV[5])
end
if holder then
  return {string.sub(holder, 1, 512), redis.call('PTTL', KEYS[1])}
end

if may_retake(ARGV[3], KEYS[3] or KEYS[2], ARGV[4]) then
  -- A full server refuses SET only as a script's first write, so a harmless one precedes it.
  redis.call('PEXPIRE', KEYS[1], ARGV[2])
  set_expiring(KEYS[1], ARGV[1], ARGV[2])
  if ARGV[4] ~= '0' then
    raised(KEYS[3] or KEYS[2], ARGV[4], ARGV[5])
  end
  return 2
end
return 0
