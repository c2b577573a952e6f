-- Raises the fence counter during an extension.
--
-- Needs from lib/: expiry.lua, fence.lua.

-- Raises a lower counter to this fence. Returns the counter.
local function raised(key, fence, retention)
  local counter = counter_at(key)
  if counter and counter >= tonumber(fence) then
    -- The counter may have expired since it was read.
    if redis.call('PEXPIRE', key, retention) == 0 then
      set_expiring(key, string.format('%.0f', counter), retention)
    end
    return counter
  end

  set_expiring(key, fence, retention)
  return tonumber(fence)
end
