-- The general case of release.lua and release_shared.lua. Returns the script's reply.
--
-- Needs from the script: `holder`, the value of the lease.
-- Needs from lib/: expiry.lua, clock.lua, fence.lua, readers.lua, queue.lua, hand_over.lua.

local token = ARGV[1]
-- `reply` is 0, 1 or 2, as in release.lua. `other` replaces it if another token has the lease.
local reply, other = 1, false
local is_read = holder == READERS

if holder ~= token then
  reply = leave(token) and 2 or 0
  other = holder and reply == 0 and {string.sub(holder, 1, 512), redis.call('PTTL', LEASE)}
  if holder and not is_read then
    return other or reply
  end
end

-- The clock is unreadable if the server refuses both TIME and its fallback. Then there is no
-- handover, and the waiters find the lock free at their next request.
local has_clock, now = pcall(now_micros, FENCE, true)
if not has_clock then
  if holder ~= token then
    error(now)
  end
  return redis.call('DEL', LEASE)
end

if holder == token then
  leave(token)
end

local former_end = is_read and is_shared(token) and last_end()
if former_end then
  if reads_until(token, now) then
    reply, other = 1, false
  end
  -- Also false when the last reader's release calls the script again.
  is_read = end_reader(token, now)
end

-- Notifies the first live waiter, so that it enters again. Returns true if more waiters may be
-- dead.
local function wake_first()
  local unreachable = {}
  while true do
    local token, _, _, _, _, contact = first_live({}, unreachable, now)
    if type(token) == 'boolean' or notify(contact, 'freed:' .. LEASE) then
      return token
    end
    unreachable[contact] = true
  end
end

local next
if ARGV[2] and not is_read then
  redis.call('DEL', LEASE)
  next = wake_first()
else
  next = hand_over({}, now, is_read, holder)
end

-- The readers' lease ends earlier than before, and the first waiter may have scheduled its next
-- request for the former end.
if former_end and next == READERS and last_end() < former_end then
  wake_first()
end

if former_end and not is_read and redis.call('GET', LEASE) ~= READERS then
  redis.call('DEL', ENDS)
end

-- `next` is true if the handover is unfinished. Adding 10 makes the client call again.
return next == true and reply + 10 or other or reply
