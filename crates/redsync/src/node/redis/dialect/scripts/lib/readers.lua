-- The leases that readers share.
--
-- Needs from lib/: expiry.lua, fence.lua.
--
-- KEYS     as in lib/queue.lua; or with ENDS instead of the queue
--
-- While readers hold the lock, the value of the lease is READERS, and the lease expires with the
-- last reader's. One more key is a sorted set, ENDS: each reader's token, with the end of its own
-- lease in microseconds of this server's clock. It also has the member COUNTED, with the score 0,
-- if a reader's grant has raised the fence counter since the first of them got the lease.

local READERS = '0000000000000000000000000000000000000000@readers'
local ENDS = KEYS[4] or KEYS[2]
local COUNTED = 'counted'

-- Returns true if the token is of a reader, as Token::is_shared in redsync-proto does. Ignores the
-- letters of later versions.
local DRAWN = '^[0-9a-f]*()%.[0-9a-z][0-9a-z][0-9a-z][0-9a-z][0-9a-z][0-9a-z][0-9a-z][0-9a-z][0-9a-z][A-Za-z]+@'
local function is_shared(token)
  -- A cheap test first: few other tokens have letters at this offset, and the whole pattern would
  -- slow each handover.
  local letters = string.match(token, '^[A-Za-z]+@', 51)
  -- The match gives the dot's position, which must follow 40 hex digits.
  return letters and string.find(letters, 's', 1, true) and string.match(token, DRAWN) == 41
end

-- Returns the end of this reader's lease, if it has one. The value of the lease must be READERS.
local function reads_until(token, now)
  local ends = tonumber(redis.call('ZSCORE', ENDS, token) or 0)
  return ends > now and ends
end

-- Returns when the last reader's lease ends; 0 without one.
local function last_end()
  return tonumber(redis.call('ZRANGE', ENDS, '-1', '-1', 'WITHSCORES')[2] or 0)
end

-- Lets the lease expire with the last reader's. Returns false if no reader is left; the name then
-- stays taken.
local function expire_with_readers(now)
  local left = math.ceil((last_end() - now) / 1000)
  if left <= 0 then
    return false
  end

  local expiry = string.format('%.0f', left)
  -- Not PEXPIRE: with a millisecond left, that can delete the key at once. The script may go on and
  -- grant the next reader a lease, and the name would be free.
  set_expiring(KEYS[1], READERS, expiry)
  -- On Garnet, the set can expire while a script runs.
  return redis.call('PEXPIRE', ENDS, expiry) == 1
end

-- Grants a reader a lease, or restarts its expiry. `is_first`: there is no other reader. `was_free`:
-- the name had no holder at all.
local function grant_to_reader(token, expiry, now, is_first, was_free)
  if is_first then
    set_expiring(KEYS[1], READERS, expiry)
    -- SAFETY RULE (protocol §14): the set never becomes empty on the way. While a cluster moves the
    -- slot, a script can write to a key that exists, but cannot create it again. The reader may
    -- have its push by now.
    if type(redis.pcall('ZADD', ENDS, '+inf', token)) == 'table' then
      -- If the set's key holds something else, no release could free the name. The second call
      -- raises the error.
      if was_free then
        redis.call('DEL', KEYS[1])
      end
      redis.call('ZADD', ENDS, '+inf', token)
    end
    redis.call('ZREMRANGEBYRANK', ENDS, '0', '-2')
  end

  local ends = string.format('%.0f', now + expiry * 1000)
  redis.call('ZADD', ENDS, ends, token)
  if is_first then
    if redis.call('PEXPIRE', ENDS, expiry) == 1 then
      return
    end
  else
    -- Removes expired leases, such as those of crashed readers.
    for _, dead in ipairs(redis.call('ZRANGEBYSCORE', ENDS, '1', string.format('%.0f', now), 'LIMIT', '0', '16')) do
      redis.call('ZREM', ENDS, dead)
    end
    if expire_with_readers(now) then
      return
    end
  end

  -- SAFETY RULE (protocol §5): the set has expired meanwhile, and taken this reader's lease along.
  redis.call('ZADD', ENDS, ends, token)
  expire_with_readers(now)
end

-- Ends this reader's lease. Returns false if no other reader is left; the name then stays taken.
local function end_reader(token, now)
  redis.call('ZREM', ENDS, token)
  return expire_with_readers(now)
end

-- Returns the fence that readers share, or false if none of their grants has raised the counter.
-- SAFETY RULE (protocol §14): otherwise a reader could get the fence of a former writer.
local function shared_fence()
  local counter = redis.call('ZSCORE', ENDS, COUNTED) and counter_at(KEYS[3])
  return is_fence(counter) and counter
end
