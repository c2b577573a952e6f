-- Raises the fence counter during an extension.
--
-- Needs from lib/: expiry.lua, fence.lua.

-- Raises a lower counter to this fence. Returns the counter.
local function raised(key, fence, retention)
  local counter = counter_at(key)
  -- This write comes first, because a full server refuses SET only as a script's first write.
  local is_kept = redis.call('PEXPIRE', key, retention) == 1
  if counter and counter >= tonumber(fence) then
    -- The counter may have expired since it was read.
    if not is_kept then
      set_expiring(key, string.format('%.0f', counter), retention)
    end
    return counter
  end

  set_expiring(key, fence, retention)
  return tonumber(fence)
end
