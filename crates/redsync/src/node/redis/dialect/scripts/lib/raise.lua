-- Raises the fence counter during an extension.
--
-- Needs from lib/: expiry.lua, fence.lua.

-- Raises a lower counter to this fence. Returns the counter.
local function raised(key, fence, retention)
  local counter = counter_at(key)
  if counter and counter >= tonumber(fence) then
    redis.call('PEXPIRE', key, retention)
    return counter
  end

  set_expiring(key, fence, retention)
  return tonumber(fence)
end
