-- Runs a script that changes no lease, and shows it evicted keys as if they were there. It restores
-- nothing, so it also works for a user who may only read, and on a server that refuses writes.
--
-- Needs from lib/: ledger.lua, entry.lua.

-- Answers the commands by which inspect.lua, holders.lua and list.lua read an evicted key.
local function answer(evicted, verb, _, after)
  if verb == 'PTTL' then
    return evicted.left
  elseif verb == 'EXISTS' then
    return 1
  elseif verb ~= 'ZRANGEBYSCORE' then
    return evicted.text
  end

  local readers = {}
  for _, member in ipairs(evicted.members) do
    if tonumber(member[2]) > tonumber(string.sub(after, 2)) then
      readers[#readers + 1] = member[1]
      readers[#readers + 1] = member[2]
    end
  end
  return readers
end

-- Returns the reply of `script`, which gets the `redis` to use.
local function read_with_ledger(locks, script)
  local now, by_key = sweep(), {}
  for _, lock in ipairs(now and locks or {}) do
    for _, evicted in ipairs(evicted_keys(lock, now)) do
      by_key[evicted.key] = evicted
    end
  end

  local function with_entries(call)
    return function(...)
      local evicted = by_key[select(2, ...) or '']
      return evicted and answer(evicted, ...) or call(...)
    end
  end
  return script(next(by_key) and {call = with_entries(redis.call), pcall = with_entries(try)} or redis)
end
