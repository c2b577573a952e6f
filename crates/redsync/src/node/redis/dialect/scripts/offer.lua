-- Offers slots to the callers at a semaphore's door. It reserves each free slot for the door's
-- holder, pushes that to the holder, and hands the door to the next waiter.
--
-- KEYS[1…4]  the door's, as in lib/queue.lua
-- KEYS[5]    the fence counter of the capacity lease
-- KEYS[6…]   the slots
-- ARGV[1]    the epoch: what that counter must be
-- ARGV[2]    a contact as in lib/queue.lua, without the client's id at its end
-- Reply      {the number of reservations, 1 if the door's holder wants one or else 0};
--            nil: the epoch differs
-- Called by offer::offer_slots.

if redis.pcall('GET', KEYS[5]) ~= ARGV[1] then
  return false
end

-- Returns the client of a holder that accepts offers. The format is that of `Token::recipient`.
local function client_of(holder)
  local address = type(holder) == 'string' and string.match(holder, '^0ffe(%x+)%.')
  return address and #address == 36 and string.sub(address, 1, 16)
end

local holder = redis.call('GET', KEYS[1])
local client = client_of(holder)
if not client then
  return {0, 0}
end

--#include lib/expiry.lua
--#include lib/clock.lua: now_micros
--#include lib/fence.lua
--#include lib/readers.lua
--#include lib/queue.lua: LEASE, FENCE, leave
--#include lib/hand_over.lua: hand_over, notify

local reserved = 0
for i = 6, #KEYS do
  if redis.call('PTTL', KEYS[i]) == -2 then
    local now, left = now_micros(FENCE), math.max(redis.call('PTTL', LEASE), 1)
    redis.call('SET', KEYS[i], holder, 'PX', string.format('%.0f', left))

    local grant = '0:0:' .. #holder .. ':' .. holder .. KEYS[i]
    local is_alive, is_denied = notify(ARGV[2] .. client, grant)
    if is_denied or not is_alive then
      redis.call('DEL', KEYS[i])
      return {reserved, 0}
    end

    reserved = reserved + 1
    leave(holder)
    holder = hand_over({}, now, false, true)
    client = client_of(holder)
    if not client then
      return {reserved, 0}
    end
  end
end
return {reserved, 1}
