-- Checks and raises the fence counter during an extension.
--
-- Needs from lib/: expiry.lua, fence.lua.

-- Returns true if an extension in this `mode` takes a free name; see extend.lua.
-- SAFETY RULE (protocol §10): a higher counter shows that another client has had a turn. After a flush,
-- the holder's own number shows that it was another database's.
local function may_retake(mode, key, fence)
  if mode == '0' or mode == '1' or fence == '0' then
    return mode ~= '0'
  end
  return (counter_at(key) or 0) + (mode == '3' and 1 or 0) <= tonumber(fence)
end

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
