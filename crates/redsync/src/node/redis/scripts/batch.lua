-- Carries out the requests of many callers, as long as each takes its most frequent course. Any other request changes nothing, and
-- its caller sends it alone.
--
-- ARGV   for each request: its kind, the lease, the token, and for
--        f  acquire a fence:  expiry in milliseconds, the fence counter's key, the proposed fence, its retention in milliseconds
--        e  extend:           expiry
--        x  extend a fence:   expiry, the fence counter's key, the fence, retention
--        r  release:          the queue's key
-- Reply  for each request: nil: send it alone; {holder's token, milliseconds left or -1}: another token has the lease;
--        a number: done. For f the number is the fence counter, for x minus the counter.
-- Called by RedisNode::together, after fence.lua. It names no KEYS, because it never runs on a cluster.
--
-- Each command is a pcall. So the failure of one request does not affect the others.
local call, replies, at, now = redis.pcall, {}, 1, nil

local function taken(lease, token)
  local holder = call('GET', lease)
  return type(holder) == 'string' and holder ~= token and {string.sub(holder, 1, 512), call('PTTL', lease)}
end

while ARGV[at] do
  local kind, lease, token, last = ARGV[at], ARGV[at + 1], ARGV[at + 2], ARGV[at + 3]
  local reply = false
  if kind == 'r' then
    if call('GET', lease) == token and call('ZCARD', last) == 0 and call('DEL', lease) == 1 then
      reply = 1
    end
  elseif kind == 'e' then
    reply = call('GET', lease) == token and call('PEXPIRE', lease, last) == 1 and 1 or false
  else
    local key, proposal, retention = ARGV[at + 4], ARGV[at + 5], ARGV[at + 6]
    at = at + 3
    if kind == 'x' then
      local counter = counter_at(key)
      if is_fence(counter) and counter >= tonumber(proposal) and call('GET', lease) == token
        and call('PEXPIRE', key, retention) == 1 and call('PEXPIRE', lease, last) == 1 then
        reply = -counter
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
        local set = call('SET', lease, token, 'NX', 'PX', last)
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
  at = at + 4
end
return replies
