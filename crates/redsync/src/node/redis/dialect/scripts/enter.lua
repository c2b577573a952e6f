-- Queues tokens, or renews their queue entries. If the name is then free, grants it to the first
-- live waiter. A token that already has the lease keeps it, and its expiry restarts, except in
-- the round of a holder. If it yields instead, its lease ends and it is queued.
--
-- KEYS     as in lib/queue.lua
-- ARGV[1]  the waiters' contact; see lib/queue.lua
-- ARGV[2]  '0': a token that has the lease keeps it
--          '1': such a token yields it
--          '2': as '0', but the script grants no lease, and names '' as the holder of a free name
--          '3': as '2' if the name is free and no token has an entry, as after a flush; otherwise as '0'
-- ARGV[3…] six for each token: token, expiry in milliseconds, ticket, round, proposed fence or 0,
--          retention of the fence counter in milliseconds
-- Reply    {holder's token, milliseconds left or -1, microseconds of this server's clock, and one
--          number for each token}. The number is the position in the queue, from 1. For the holder,
--          it is 0, or with a fence, minus the counter.
--          1: more waiters may be dead, or may get the lease; the client calls again. Unless
--          readers have the lease, the name is free meanwhile.
-- Called by queue::enter_queue.

--#include lib/queue.lua: LEASE, QUEUE, FENCE, leave

local time = redis.pcall('TIME')
local now = time[1] and time[1] * 1000000 + time[2]
local holder = redis.call('GET', LEASE)

-- Queues the token ARGV[i], or renews its entry.
local function join(i)
  local token, expiry, ticket = ARGV[i], ARGV[i + 1], ARGV[i + 2]
  leave(token)

  local deadline = string.format('%.0f', now + expiry * 1000)
  local entry = deadline .. ':' .. ARGV[i + 3] .. ':' .. expiry .. ':' .. ARGV[i + 4] .. ':' .. ARGV[i + 5] .. ':' .. ARGV[1]
  redis.call('ZADD', QUEUE, ticket, token, ticket, token .. '\0' .. entry)

  -- The queue expires with the last deadline.
  if redis.call('PTTL', QUEUE) < tonumber(expiry) then
    redis.call('PEXPIRE', QUEUE, expiry)
  end
end

-- Returns the token's position in the queue, from 1, or false if it is not there.
local function position(token)
  local rank = redis.call('ZRANK', QUEUE, token)
  -- Each waiter has two members.
  return rank and math.floor(rank / 2) + 1
end

-- Readers share a lease with this value, READERS in lib/readers.lua.
local is_read = holder == '0000000000000000000000000000000000000000@readers'

-- Fast path for the most frequent request: one token enters, and another has the lease. It precedes
-- the other includes, because defining their functions costs the server a fifth of this request
-- (docs/internals/decisions.md#fast-paths).
if now and holder and not is_read and #ARGV == 8 and holder ~= ARGV[3] then
  join(3)
  -- Another program may keep a longer value under this name. No token is longer.
  return {string.sub(holder, 1, 512), redis.call('PTTL', LEASE), now, position(ARGV[3])}
end

--#include lib/expiry.lua
--#include lib/clock.lua: now_micros
--#include lib/fence.lua: counter_at
--#include lib/readers.lua: READERS, is_shared, reads_until, last_end, grant_to_reader, end_reader
--#include lib/hand_over.lua: hand_over

now = now or now_micros(FENCE, true)
local yields = ARGV[2] == '1'

-- SAFETY RULE (protocol §10): a waiter may have sent this request before it could hear of a flush.
local is_forgotten = ARGV[2] == '3' and not holder
for i = 3, #ARGV, 6 do
  is_forgotten = is_forgotten and not position(ARGV[i])
end

-- The tokens of this request. They get the reply, so they need no push.
local callers, has_value = {}, holder
for i = 3, #ARGV, 6 do
  local token, expiry = ARGV[i], ARGV[i + 1]
  callers[token] = true
  local reads = is_read and is_shared(token) and reads_until(token, now)

  -- SAFETY RULE (protocol §8): a holder's request, which has this round, may arrive after it has
  -- regained its lease, and must not shorten that.
  local restarts = ARGV[i + 3] ~= '4294967295'
  -- SAFETY RULE (protocol §5): on Garnet, a key can expire while a script runs.
  if token == holder and restarts and not yields and redis.call('PEXPIRE', LEASE, expiry) == 0 then
    holder, has_value = false, false
  end

  -- A full server refuses ZADD only as a script's first write. So a harmless one lets a holder
  -- confirm or yield its lease there.
  if reads or token == holder and yields then
    redis.call('ZREMRANGEBYRANK', QUEUE, '1', '0')
  end

  if (token == holder or reads) and not yields then
    if reads then
      if restarts then
        grant_to_reader(token, expiry, now, false)
      end
      -- It may still have a queue entry, which counts only if it has not expired.
      callers[token] = 'holds'
    end

    if ARGV[i + 4] ~= '0' and counter_at(FENCE) then
      redis.call('PEXPIRE', FENCE, ARGV[i + 5])
    end
  else
    if reads then
      is_read = end_reader(token, now)
      -- The lease stays until the handover, for the same reason as in `grant_to_reader`.
      holder = is_read and holder
    end
    join(i)
  end
end

if ARGV[2] == '2' or is_forgotten then
  holder = holder or ''
elseif not holder or is_read or (yields and callers[holder]) then
  holder = hand_over(callers, now, is_read, has_value)
  if holder == true then
    if redis.call('GET', LEASE) ~= READERS or not is_read and last_end() <= now then
      redis.call('DEL', LEASE)
    end
    -- The handover is unfinished, so the client calls again.
    return 1
  end
end

local reply = {holder and string.sub(holder, 1, 512), redis.call('PTTL', LEASE), now}
for i = 3, #ARGV, 6 do
  local token = ARGV[i]
  local has_lease = token == holder or holder == READERS and is_shared(token) and reads_until(token, now)
  -- A holder may still have a queue entry.
  local waits_at = not has_lease and position(token)
  local fence = not waits_at and ARGV[i + 4] ~= '0' and counter_at(FENCE)
  -- A waiter's position; for a holder, minus the counter, or 0 without a fence.
  reply[#reply + 1] = waits_at or -(fence or 0)
end
return reply
