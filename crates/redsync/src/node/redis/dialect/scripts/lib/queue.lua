-- A lock's keys, and the format of its queue.
--
-- KEYS[1]  the lease: the lock's name
-- KEYS[2]  the queue: a sorted set with two members for each waiter, both with its ticket for their
--          score. The first member is the token. The second is the token, a zero byte, and the
--          waiter's entry: deadline:round:expiry:fence:retention:contact
--            deadline   microseconds of this server's clock
--            expiry     milliseconds
--            fence      the proposed fence; 0 without one
--            retention  how long to keep the fence counter, milliseconds
--            contact    the waiter's channel after a P (for PUBLISH) or an S (for SPUBLISH); empty
--                       without one
-- KEYS[3]  the fence counter
-- KEYS[4]  the set of readers' leases; see readers.lua

local LEASE, QUEUE, FENCE = KEYS[1], KEYS[2], KEYS[3]

-- Returns deadline, round, expiry, fence, retention and contact, if `member` is the entry of
-- `token`.
local function waiter_in(member, token)
  if member and string.find(member, token .. '\0', 1, true) == 1 then
    return string.match(member, '^(%d+):(%d+):(%d+):(%d+):(%d+):(.*)$', #token + 2)
  end
end

-- Removes the token from the queue. Returns true if it was there.
local function leave(token)
  local rank = redis.call('ZRANK', QUEUE, token)
  if not rank then
    return false
  end

  -- No other member sorts between a token and its entry.
  local entry = redis.call('ZRANGE', QUEUE, rank + 1, rank + 1)[1]
  redis.call('ZREMRANGEBYRANK', QUEUE, rank, waiter_in(entry, token) and rank + 1 or rank)
  return true
end
