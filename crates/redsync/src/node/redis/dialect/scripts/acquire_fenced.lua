-- Grants the lease if the name is free, and raises the fence counter. If this token already has the
-- lease, restarts its expiry.
--
-- KEYS[1]  the lease: the lock's name
-- KEYS[2]  the fence counter
-- ARGV[1]  token
-- ARGV[2]  expiry, milliseconds
-- ARGV[3]  the proposed fence
-- ARGV[4]  retention of the fence counter, milliseconds
-- Reply    the fence counter: granted; {holder's token, milliseconds left or -1}: taken
-- Called by acquire::scripted::acquire_fenced.

--#include lib/expiry.lua: set_expiring
--#include lib/clock.lua: now_micros
--#include lib/fence.lua: is_fence, counter_at, next_fence

local call, lease, key = redis.call, KEYS[1], KEYS[2]

-- The clock is read before any write: the user may lack the permission for it, and a script that
-- fails is not rolled back.
local now = now_micros(key)

local is_new, fence, text = set_expiring(lease, ARGV[1], ARGV[2], 'NX'), 0, nil
if not is_new then
  local holder = call('GET', lease)
  if holder == ARGV[1] then
    fence = counter_at(key)
  elseif holder then
    return {string.sub(holder, 1, 512), call('PTTL', lease)}
  else
    -- On Garnet, a key can expire while a script runs.
    is_new = set_expiring(lease, ARGV[1], ARGV[2])
  end
end

if fence == 0 then
  fence, text = next_fence(key, ARGV[3], now)
end
if not is_fence(fence) then
  if is_new then
    call('DEL', lease)
  end
  return redis.error_reply('FENCE the counter in ' .. key .. ' cannot be raised: it is not a number, or has reached its maximum')
end

set_expiring(key, text or string.format('%.0f', fence), ARGV[4])

-- A delayed request must not shorten a lease that was extended since.
if not is_new and call('PTTL', lease) < tonumber(ARGV[2]) then
  -- Not PEXPIRE: the lease may have expired meanwhile.
  set_expiring(lease, ARGV[1], ARGV[2])
end
return fence
