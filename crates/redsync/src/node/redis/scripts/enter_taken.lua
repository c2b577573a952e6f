-- The most frequent request to enter: it is for one token, and another one has the lease. KEYS, ARGV and reply as in enter.lua,
-- which handles all other cases.
--
-- A fast path: it precedes fence.lua, readers.lua and queue.lua, because to define their functions costs the server a fifth of
-- this request (docs/decisions.md#fast-paths).
local time = redis.pcall('TIME')
local now = time[1] and time[1] * 1000000 + time[2]
local holder = redis.call('GET', LEASE)

-- Queues the token ARGV[i], or renews its place.
local function join(i)
  local token, expiry, ticket = ARGV[i], ARGV[i + 1], ARGV[i + 2]
  leave(token)
  local deadline = string.format('%.0f', now + expiry * 1000)
  local place = deadline .. ':' .. ARGV[i + 3] .. ':' .. expiry .. ':' .. ARGV[i + 4] .. ':' .. ARGV[i + 5] .. ':' .. ARGV[1]
  redis.call('ZADD', QUEUE, ticket, token, ticket, token .. '\0' .. place)
  -- The queue expires with the last deadline.
  if redis.call('PTTL', QUEUE) < tonumber(expiry) then
    redis.call('PEXPIRE', QUEUE, expiry)
  end
end

-- Returns the token's position in the queue, from 1, or false if it is not there.
local function position(token)
  local rank = redis.call('ZRANK', QUEUE, token)
  return rank and math.floor(rank / 2) + 1
end

-- Readers share a lease with this value, as in readers.lua.
local is_read = holder == '0000000000000000000000000000000000000000@readers'
if now and holder and not is_read and #ARGV == 8 and holder ~= ARGV[3] then
  join(3)
  -- Another program may keep a longer value under this name. No token is longer.
  return {string.sub(holder, 1, 512), redis.call('PTTL', LEASE), now, position(ARGV[3])}
end

