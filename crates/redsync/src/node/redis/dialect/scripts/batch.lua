-- Serves the requests of many callers in one call. It handles only the usual case of each kind. Any
-- other request changes nothing, and its caller repeats it individually.
--
-- KEYS   for each request: the lease, and for f, x and p the fence counter, for r the queue
-- ARGV   for each request: its kind, the token, and for
--        f  acquire a fence:  expiry, the proposed fence, its retention; times in milliseconds
--        e  extend:           expiry
--        x  extend a fence:   expiry, the fence, retention
--        b, p                 as e and x, but a later end stays, and a free name is put back, which answers 2
--        r  release:          nothing more
-- Reply  for each request: nil: repeat it individually; {holder's token, milliseconds left or -1}:
--        another token has the lease; a number: done. For f the number is the fence counter, for x
--        minus the counter.
-- Called by batch::add_to_batch.
--
-- Each command is a pcall. So the failure of one request does not affect the others.
--
-- With 64 tasks on Redis 7.0, kind f raises the throughput of fenced locks from 43 % of that of
-- plain ones to 58 to 69 % (`redsync-bench pairs --beside unfenced`).

--#include lib/fence.lua: is_fence, counter_at, next_fence

local call, replies, at, at_key, now = redis.pcall, {}, 1, 1, nil

-- Returns the holder and its time left if another token has the lease, or else false.
local function taken(lease, token)
  local holder = call('GET', lease)
  return type(holder) == 'string' and holder ~= token and {string.sub(holder, 1, 512), call('PTTL', lease)}
end

local function is_set(key, value, expiry, ...)
  local set = call('SET', key, value, 'PX', expiry, ...)
  return set and set.ok ~= nil
end

local function extend(lease, expiry, keeps_later_end)
  return keeps_later_end and call('PTTL', lease) >= tonumber(expiry) or call('PEXPIRE', lease, expiry) == 1
end

while ARGV[at] do
  local kind, token, lease, key = ARGV[at], ARGV[at + 1], KEYS[at_key], KEYS[at_key + 1]
  local reply = false

  if kind == 'r' then
    at, at_key = at + 2, at_key + 2
    if call('GET', lease) == token and call('ZCARD', key) == 0 and call('DEL', lease) == 1 then
      reply = 1
    end
  elseif kind == 'e' or kind == 'b' then
    reply = call('GET', lease) == token and extend(lease, ARGV[at + 2], kind == 'b') and 1
      or kind == 'b' and is_set(lease, token, ARGV[at + 2], 'NX') and 2
    at, at_key = at + 3, at_key + 1
  else
    local expiry, proposal, retention = ARGV[at + 2], ARGV[at + 3], ARGV[at + 4]
    at, at_key = at + 5, at_key + 2

    if kind ~= 'f' then
      local counter = counter_at(key)
      if is_fence(counter) and counter >= tonumber(proposal) and call('GET', lease) == token
        and call('PEXPIRE', key, retention) == 1 and extend(lease, expiry, kind == 'p') then
        reply = -counter
      elseif kind == 'p' and counter and counter < tonumber(proposal) and is_set(lease, token, expiry, 'NX') then
        reply = is_set(key, proposal, retention) and 2
      end
    else
      if not now then
        local time = call('TIME')
        now = time[1] and time[1] * 1000000 + time[2]
      end

      local fence, text
      if now then
        fence, text = next_fence(key, proposal, now)
      end

      if is_fence(fence) then
        local set = call('SET', lease, token, 'NX', 'PX', expiry)
        if not set then
          reply = taken(lease, token)
        elseif set.ok then
          local counted = call('SET', key, text, 'PX', retention)
          if counted.ok then
            reply = fence
          else
            call('DEL', lease)
          end
        end
      end
    end
  end

  replies[#replies + 1] = reply
end
return replies
