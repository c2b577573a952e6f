-- Returns those of the given keys that are held locks. Changes nothing.
--
-- A key is a lock if its value is a token of this library, or if the lock has a queue or a fence
-- counter. On request, any text with an expiry that is no longer than a token counts as a lock too.
--
-- KEYS     three for each name: the lease, the queue, the fence counter
-- ARGV[1]  the longest token, bytes
-- ARGV[2]  '1': include texts that may be locks of other libraries; '0': leave them out
-- Reply    five for each lock: its number among the names, from 1; holder's token; milliseconds
--          left or -1; number of waiters; fence counter or 0
-- Called by list::read_locks.

--#include lib/fence.lua: counter_at

local most, others = tonumber(ARGV[1]), ARGV[2] == '1'
local ours = '^' .. string.rep('[0-9a-f]', 40) .. '[@.]'
local reply = {}

-- True if an error concerns the command, whatever its key is. Servers have no code for that.
local function refuses_command(error)
  return string.find(error, "can't run this command", 1, true)
    or string.find(error, "run the 'getrange' command", 1, true)
    or string.find(error, 'command called from', 1, true)
end

for i = 1, #KEYS, 3 do
  -- One byte more than a token has, to notice longer values.
  local holder = redis.pcall('GETRANGE', KEYS[i], 0, most)
  if type(holder) == 'table' and holder.err and refuses_command(holder.err) then
    -- Raises the server's own error. Without this command, every lock would seem free.
    redis.call('GETRANGE', KEYS[i], 0, most)
  end

  if type(holder) == 'string' and #holder > 0 and #holder <= most then
    local is_beside = redis.call('EXISTS', KEYS[i + 2], KEYS[i + 1]) > 0
    local is_known = is_beside or string.find(holder, ours)
    local left = (is_known or others) and redis.call('PTTL', KEYS[i]) or -2

    if left >= 0 or (left == -1 and is_known) then
      local members = is_beside and redis.pcall('ZCARD', KEYS[i + 1])
      local waiting = type(members) == 'number' and math.ceil(members / 2) or 0
      local counter = is_beside and counter_at(KEYS[i + 2]) or 0
      for _, part in ipairs({math.floor((i + 2) / 3), holder, left, waiting, counter}) do
        reply[#reply + 1] = part
      end
    end
  end
end
return reply
