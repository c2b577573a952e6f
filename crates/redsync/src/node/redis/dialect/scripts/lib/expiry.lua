-- Writes a string with an expiry of any length.

-- Runs SET with PX and the further options. Returns false if they have prevented it.
local function set_expiring(key, value, millis, ...)
  if tonumber(millis) <= 2147483647 then
    return redis.call('SET', key, value, 'PX', millis, ...)
  end

  local reply = redis.pcall('SET', key, value, 'PX', millis, ...)
  if type(reply) ~= 'table' or not reply.err then
    return reply
  end

  -- Garnet's PX has 32 bits, which is 24.8 days, and its PEXPIRE has 64. Any other error is raised
  -- now.
  return redis.call('SET', key, value, 'PX', '2147483647', ...) and redis.call('PEXPIRE', key, millis) == 1
end
