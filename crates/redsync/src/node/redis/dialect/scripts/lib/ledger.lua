-- The ledger: a copy of each lease, in one sorted set without an expiry, which no volatile-* policy
-- evicts (protocol §5). This file has its format, and the short ways for a lock that nobody else wants.
--
-- Each score is a deadline, in milliseconds of this server's clock. | stands for the byte 255, which no
-- name or token has.
--   name|                the mark. It has the score of the entry, and so finds that by ZRANK.
--   name|value|counter   the entry: a lease, and its fence counter as number:deadline if it has one. For
--                        each reader, |end|token follows, as in readers.lua.
--   |token               a waiter whose client keeps the ledger
--
-- Each command on the ledger is a pcall, so a server that refuses it locks as if it had none.

local try, MARK = redis.pcall, '\255'

-- A cluster has a ledger for each slot, which the client adds as the last key. Elsewhere the ledger is
-- not declared, because a proxy would look for it on another shard.
local LEDGER = '{}:redsync:ledger'
if string.sub(KEYS[#KEYS], -16) == '}:redsync:ledger' then
  LEDGER = table.remove(KEYS)
end

local function digits(number)
  return string.format('%d', number)
end

-- Returns nil if scripts may not read the clock.
local function now_millis()
  local time = try('TIME')
  return time[1] and time[1] * 1000 + math.floor(time[2] / 1000)
end

-- Removes a few expired members for each of so many `requests`: twice as many as those can add. It
-- precedes other writes, because a server that is full of expired members would refuse them.
-- Returns the time, or nil if the server refuses the ledger.
local function sweep(requests)
  local now = now_millis()
  local expired = now and try('ZRANGEBYSCORE', LEDGER, '0', digits(now), 'LIMIT', '0', digits(4 * requests))
  if not expired or expired.err then
    return nil
  end

  if expired[1] then
    try('ZREMRANGEBYRANK', LEDGER, '0', digits(#expired - 1))
  end
  return now
end

-- Grants the lease if neither the server nor the ledger has one. Returns false if nothing has changed.
-- SAFETY RULE (protocol §5): `now` was read after the client sent its request, so the entry outlasts
-- the client's trust in the lease.
local function take_free(lease, token, expiry, now)
  local mark = lease .. MARK
  local set = not try('ZSCORE', LEDGER, mark) and try('SET', lease, token, 'NX', 'PX', expiry)
  if not (set and set.ok) then
    return false
  end

  local deadline = digits(now + expiry)
  try('ZADD', LEDGER, deadline, mark, deadline, mark .. token .. MARK)
  return true
end

-- Ends the token's lease if nobody waits for it. Returns false if nothing has changed.
local function release_unwanted(lease, queue, token)
  if try('GET', lease) ~= token or try('ZCARD', queue) ~= 0 or try('DEL', lease) ~= 1 then
    return false
  end

  local rank = try('ZRANK', LEDGER, lease .. MARK)
  if type(rank) == 'number' then
    try('ZREMRANGEBYRANK', LEDGER, digits(rank), digits(rank + 1))
  end
  return true
end
