-- Reads a lock's entry in the ledger, and finds the keys that the server has evicted.
--
-- Needs from lib/: ledger.lua.
--
-- A *lock* is a table of the keys that the script has declared: `lease`, and perhaps `fence` and
-- `readers`. `read_entry` adds its `entry`, with that entry's `deadline`, `value`, `counter` and `ends`.

local function is_missing(key)
  return key and redis.call('PTTL', key) == -2
end

local function read_entry(lock)
  local mark = lock.lease .. MARK
  local rank = try('ZRANK', LEDGER, mark)
  local next = type(rank) == 'number' and string.format('%d', rank + 1)
  local found = next and try('ZRANGE', LEDGER, next, next, 'WITHSCORES')
  if found and found[1] and string.find(found[1], mark, 1, true) == 1 then
    lock.entry, lock.deadline = found[1], tonumber(found[2])
    lock.value, lock.counter, lock.ends = string.match(lock.entry, '^([^\255]*)\255?([%d:]*)(.*)', #mark + 1)
  end
end

-- Returns those of the entry's keys that the server lacks. Each has its `key` and the milliseconds `left`,
-- and a `text`, or for the readers `members` with each token and its end.
local function evicted_keys(lock, now)
  read_entry(lock)
  if not lock.entry or lock.deadline <= now then
    return {}
  end

  local evicted, left = {}, lock.deadline - now
  if is_missing(lock.lease) then
    evicted[1] = {key = lock.lease, left = left, text = lock.value}
  elseif try('GET', lock.lease) ~= lock.value then
    -- A client without the ledger has taken the name since.
    return {}
  end

  local number, kept_until = string.match(lock.counter, '^(%d+):(%d+)$')
  if number and tonumber(kept_until) > now and is_missing(lock.fence) then
    evicted[#evicted + 1] = {key = lock.fence, left = kept_until - now, text = number}
  end
  if lock.ends ~= '' and is_missing(lock.readers) then
    local members = {}
    for ends_at, reader in string.gmatch(lock.ends, '\255([^\255]*)\255([^\255]*)') do
      members[#members + 1] = {reader, ends_at}
    end
    evicted[#evicted + 1] = {key = lock.readers, left = left, members = members}
  end
  return evicted
end
