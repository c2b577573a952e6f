-- Runs any script with the ledger. Before the script, it puts evicted leases back. Afterwards, it copies
-- the leases into the ledger. So no script's own logic knows of eviction.
--
-- Needs from lib/: ledger.lua, entry.lua.

-- The value of a lease that readers share, as in readers.lua.
local SHARED = '0000000000000000000000000000000000000000@readers'

-- An entry names the readers that end last. A stand-in keeps the lock closed for all the others. It has
-- the form of a reader's token, so that it can be released by force.
local MAX_READERS = 32
local STAND_IN = '0000000000000000000000000000000000000000.000000000s@evicted'

-- SAFETY RULE (protocol §9): a new counter may start a second behind the clock, so an evicted one could
-- fall. The ledger therefore keeps each fence for this many milliseconds, also after the release. The
-- member's deadline says what the fence was, rounded up to a millisecond. In a cluster, that would leave
-- a key in each slot, so there fence.lua starts a counter at the clock instead.
local FENCE_KEPT = 1001

-- A full server refuses SET and ZADD only as a script's first write, so a harmless DEL precedes them.
local function put_back(evicted)
  redis.call('DEL', evicted.key)
  if evicted.text then
    return redis.call('SET', evicted.key, evicted.text, 'PX', digits(evicted.left))
  end

  for _, member in ipairs(evicted.members) do
    redis.call('ZADD', evicted.key, member[2], member[1])
  end
  redis.call('PEXPIRE', evicted.key, digits(evicted.left))
end

-- Reads the lock's entry, and puts back those of its keys that the server lacks.
local function restore(lock, now)
  for _, evicted in ipairs(evicted_keys(lock, now)) do
    put_back(evicted)
  end

  local kept_until = lock.fence and tonumber(try('ZSCORE', LEDGER, MARK .. MARK .. lock.lease) or '')
  if kept_until and kept_until > now and is_missing(lock.fence) then
    put_back({key = lock.fence, left = kept_until - now, text = digits((kept_until - FENCE_KEPT) * 1000)})
  end
end

-- The tokens whose clients keep the ledger, as far as this call has asked.
local keepers = {}

-- SAFETY RULE (protocol §5): only such a client removes its entry. Any other's lease would come back
-- after its release, so it is not copied. Call this for a token that no longer waits.
local function keeps_ledger(token)
  keepers[token] = keepers[token] or try('ZREM', LEDGER, MARK .. token) == 1
  return keepers[token]
end

-- Records that a waiter's client keeps the ledger, for the call that hands the lock to it.
local function record_waiter(token, expiry)
  local now = not IS_DRAINING and now_millis()
  if now then
    try('ZADD', LEDGER, digits(now + expiry), MARK .. token)
  end
end

-- Returns the readers' part of an entry, and the last of their ends. nil if none keeps the ledger.
local function list_readers(lock)
  local last, parts, deadline = try('ZRANGE', lock.readers, digits(-MAX_READERS - 1), '-1', 'WITHSCORES'), {}, nil
  local stand_in_end = tonumber(string.match(lock.ends or '', '\255([^\255]*)\255' .. STAND_IN) or '')
  for i = 1, #last, 2 do
    local reader, ends_at = last[i], last[i + 1]
    -- The score 0 belongs to COUNTED in readers.lua. A reader may have been behind the stand-in.
    local is_listed = keeps_ledger(reader) or tonumber(ends_at) <= (stand_in_end or 0)

    -- Readers without the ledger start no stand-in, because it would outlast their release.
    if i == 1 and #last > 2 * MAX_READERS and (is_listed or stand_in_end) then
      reader, is_listed = STAND_IN, true
    end
    if is_listed then
      parts[#parts + 1] = MARK .. ends_at .. MARK .. reader
      deadline = ends_at ~= '0' and math.ceil(ends_at / 1000) or nil
    end
  end
  return deadline and table.concat(parts), deadline
end

-- Keeps the lock's counter if it is recent. Returns the counter's part of an entry.
local function copy_counter(lock)
  local number = try('GET', lock.fence)
  local left = type(number) == 'string' and string.find(number, '^%d+$') and redis.call('PTTL', lock.fence) or -1
  if left < 0 then
    return ''
  end

  local now, kept_until = now_millis(), math.ceil(number / 1000) + FENCE_KEPT
  if kept_until > now + left then
    -- The member must not outlast its counter, which may be far ahead of the clock.
    try('ZREM', LEDGER, MARK .. MARK .. lock.lease)
  elseif now < kept_until and not KEYS.have_own_ledger then
    try('ZADD', LEDGER, digits(kept_until), MARK .. MARK .. lock.lease)
  end
  return number .. ':' .. digits(now + left)
end

-- Makes the lock's entry match its keys. What the script has no key for stays as it is.
local function copy(lock)
  local mark, value = lock.lease .. MARK, try('GET', lock.lease)
  local is_same, ends, deadline = value == lock.value, nil, nil
  if IS_DRAINING and not (lock.entry and is_same) then
    -- An entry lasts as long as its lease, because this script may have restored only some of its keys.
    ends = nil
  elseif value == SHARED and lock.readers then
    ends, deadline = list_readers(lock)
  elseif value == SHARED then
    ends, deadline = is_same and lock.ends, lock.deadline
  elseif type(value) == 'string' and #value <= 512 and keeps_ledger(value) then
    -- The clock is read last, so that the entry does not end before the lease.
    local left = redis.call('PTTL', lock.lease)
    ends, deadline = left >= 0 and '', now_millis() + left
  end

  if not ends then
    if lock.entry then
      try('ZREM', LEDGER, mark, lock.entry)
    end
    return
  end

  local counter = lock.fence and copy_counter(lock) or is_same and lock.counter or ''
  local entry = mark .. value .. MARK .. counter .. ends
  if entry == lock.entry and math.abs(deadline - lock.deadline) <= 1 then
    return
  end

  local is_written = type(try('ZADD', LEDGER, digits(deadline), mark, digits(deadline), entry)) == 'number'
  if is_written and lock.entry and lock.entry ~= entry then
    try('ZREM', LEDGER, lock.entry)
  end
end

-- Runs a script that may change `locks` for the client of `tokens`, and returns its reply. `now` is the
-- result of a sweep that the caller has made already.
local function with_ledger(locks, tokens, script, now)
  now = now or sweep()
  if not now then
    return script()
  end

  for _, token in ipairs(tokens) do
    keepers[token] = true
  end
  for _, lock in ipairs(locks) do
    restore(lock, now)
    if lock.entry then
      keepers[lock.value] = true
      for reader in string.gmatch(lock.ends, '\255[^\255]*\255([^\255]*)') do
        keepers[reader] = true
      end
    end
  end

  local reply = script()
  for _, lock in ipairs(locks) do
    copy(lock)
  end
  return reply
end
