-- The ledger: a copy of each lease, in one sorted set without an expiry, which no volatile-* policy
-- evicts (protocol §5). This file has its format, and the short ways for a lock that nobody else wants.
--
-- Needs from ledger.rs: LEDGER, the key; IS_DRAINING, true if the server no longer evicts, so that
-- scripts add no entry.
--
-- Each score is a deadline, in milliseconds of this server's clock. | stands for the byte 255, which no
-- name or token has.
--   name|                the mark. It has the score of the entry, and so finds that by ZRANK.
--   name|value|counter   the entry: a lease, and its fence counter as number:deadline if it has one. For
--                        each reader, |end|token follows, as in readers.lua.
--   |token               a waiter whose client keeps the ledger
--   ||name               the lock's latest fence; see with_ledger.lua
--
-- Each command on the ledger is a pcall, so a server that refuses it locks as if it had none.

local try, MARK = redis.pcall, '\255'

-- Not %d, which has 32 bits on some servers.
local function digits(number)
  return string.format('%.0f', number)
end

-- Also returns the start of this second, as a text. Returns nil if scripts may not read the clock.
local function now_millis()
  local time = try('TIME')
  if time[1] then
    return time[1] * 1000 + math.floor(time[2] / 1000), time[1] .. '000'
  end
end

-- Removes expired members, because the server cannot evict them: up to 3,072, which takes it a few
-- milliseconds. It precedes other writes, because a server that is full of them would refuse those.
-- Returns the time, or nil if the server refuses the ledger.
local function sweep()
  local now, second = now_millis()
  local expired = now and try('ZRANGEBYSCORE', LEDGER, '-inf', second, 'LIMIT', '0', '1')
  if not expired or expired.err then
    return nil
  end

  -- A user who may only read must leave nothing in the ACL log.
  if expired[1] and (not redis.acl_check_cmd or redis.acl_check_cmd('zremrangebyrank', LEDGER, '0', '0')) then
    local live = try('ZRANGEBYSCORE', LEDGER, '(' .. second, '+inf', 'LIMIT', '0', '1')[1]
    local count = not live and 3072 or try('ZRANK', LEDGER, live)
    if type(count) == 'number' then
      try('ZREMRANGEBYRANK', LEDGER, '0', digits(math.min(count, 3072) - 1))
    end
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

  if not IS_DRAINING then
    local deadline = digits(now + expiry)
    try('ZADD', LEDGER, deadline, mark, deadline, mark .. token .. MARK)
  end
  return true
end

-- Ends the token's lease if nobody waits for it. Returns false if nothing has changed.
local function release_unwanted(lease, queue, token)
  if try('GET', lease) ~= token or try('ZCARD', queue) ~= 0 or try('DEL', lease) ~= 1 then
    return false
  end

  local rank = try('ZRANK', LEDGER, lease .. MARK)
  if type(rank) == 'number' then
    -- A rank has fewer than 32 bits, and %d is faster.
    try('ZREMRANGEBYRANK', LEDGER, string.format('%d', rank), string.format('%d', rank + 1))
  end
  return true
end
