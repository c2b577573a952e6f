-- The server's clock.
--
-- Needs from lib/: expiry.lua.

-- Returns this server's clock in microseconds. Lua represents such numbers exactly, but tostring
-- rounds them.
--
-- Some providers refuse TIME in scripts. The fallback sets the string `key` to expire at a known
-- time, derives the clock from its PTTL, in milliseconds, and restores the key.
--
-- A full server refuses that, except in a script that has written already. With `even_if_full`, a
-- harmless write comes first.
local function now_micros(key, even_if_full)
  local time = redis.pcall('TIME')
  if time[1] then
    return time[1] * 1000000 + time[2]
  end

  local value, left = redis.call('GET', key), redis.call('PTTL', key)
  local function time_by_expiry(at)
    -- An absent counter and the counter 0 mean the same.
    local failure = redis.pcall('SET', key, value or '0', 'PXAT', string.format('%.0f', at)).err
    if failure and even_if_full and string.find(failure, 'OOM') then
      even_if_full = false
      if value then
        redis.pcall('PEXPIRE', key, string.format('%.0f', left > 0 and left or at))
      else
        redis.pcall('DEL', key)
      end
      return time_by_expiry(at)
    elseif failure then
      -- Redis 6.0 lacks PXAT. Calling TIME again raises the error that explains the failure.
      redis.call('TIME')
    end
    return at - redis.call('PTTL', key)
  end

  -- SAFETY RULE (protocol §5): a server may silently cap an expiry, as Dragonfly does at 8.5 years.
  -- A reading is then too late. So it starts in the year 2255, and counts only if an expiry a
  -- minute after the previous reading confirms that.
  local now, is_confirmed = time_by_expiry(9000000000000), false
  for reading = 1, 4000 do
    local previous = now
    now = time_by_expiry(previous + 60000)
    is_confirmed = now > previous - 60000

    -- A shortcut, if the server has PEXPIRETIME and the user may run it.
    local ends = not is_confirmed and reading == 1 and redis.pcall('PEXPIRETIME', key)
    if type(ends) == 'number' and ends > 0 then
      now, is_confirmed = ends - redis.call('PTTL', key), true
    end
    if is_confirmed or now < 0 then
      break
    end
  end

  -- -2: the key has expired meanwhile.
  if not value or left == -2 then
    redis.call('DEL', key)
  elseif left < 0 then
    redis.call('SET', key, value)
  else
    set_expiring(key, value, string.format('%.0f', math.max(left, 1)))
  end

  if not is_confirmed then
    error('it caps expiries, so its clock cannot be read without TIME; permit +time', 0)
  end
  return now * 1000
end
