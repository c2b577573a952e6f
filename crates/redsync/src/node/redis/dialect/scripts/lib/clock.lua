-- The server's clock.

-- Returns this server's clock in microseconds. Lua represents such numbers exactly, but tostring
-- rounds them.
--
-- Some providers refuse TIME in scripts. The fallback sets the string `key` to expire at a known
-- time, derives the clock from its PTTL, in milliseconds, and restores the key.
local function now_micros(key)
  local time = redis.pcall('TIME')
  if time[1] then
    return time[1] * 1000000 + time[2]
  end

  local value, left = redis.call('GET', key), redis.call('PTTL', key)
  -- The year 2255. An absent counter and the counter 0 mean the same.
  if redis.pcall('SET', key, value or '0', 'PXAT', '9000000000000').err then
    -- Redis 6.0 lacks PXAT. Calling TIME again raises the error that explains the failure.
    redis.call('TIME')
  end
  local now = 9000000000000 - redis.call('PTTL', key)

  -- -2: the key has expired meanwhile.
  if not value or left == -2 then
    redis.call('DEL', key)
  elseif left < 0 then
    redis.call('SET', key, value)
  else
    redis.call('SET', key, value, 'PX', string.format('%.0f', math.max(left, 1)))
  end
  return now * 1000
end
