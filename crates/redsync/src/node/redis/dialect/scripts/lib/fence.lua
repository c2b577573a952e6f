-- The fence counter. It follows the rule of Fence::count in redsync-proto.

local function is_fence(number)
  return number and number >= 1 and number <= 9007199254740991
end

-- Returns the lock's counter.
-- 0: there is none yet. nil: the key holds something else.
-- 2^53: the holder has no fence, because the counter was exhausted. It must not get another
-- holder's fence.
local function counter_at(key)
  local text = redis.pcall('GET', key)
  if not text then
    return 0
  end

  local counter = type(text) == 'string' and string.find(text, '^%d+$') and tonumber(text)
  -- 2^53 is compared as a text, because Lua may round the next number down to it.
  return counter and (counter < 9007199254740992 or text == '9007199254740992') and counter or nil
end

-- Returns the counter after a grant: at least one more than before, and up to the proposed fence.
-- The proposal takes it at most a second ahead of this server's clock. A new counter is at least
-- `start`, or without that at most a second behind the clock. See with_ledger.lua for `have_own_ledger`.
-- 2^53: the counter is exhausted. nil: the key holds something else.
-- Also returns the number as a text. That is usually the proposal, which saves the server a
-- microsecond.
local function next_fence(key, proposal, now, start)
  local counter = counter_at(key)
  if not counter then
    return nil
  end

  start = start or KEYS.have_own_ledger and now
  local least, wanted = counter == 0 and math.max(start or now - 1000000, 1) or counter + 1, tonumber(proposal)
  if least <= wanted and wanted <= now + 1000000 then
    return wanted, proposal
  end

  local fence = math.min(math.max(least, math.min(wanted, now + 1000000)), 9007199254740992)
  return fence, string.format('%.0f', fence)
end
