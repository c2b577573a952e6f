-- The handover: finds the first live waiter in the queue, grants it the lease, and pushes the
-- grant to it.
--
-- Needs from lib/: expiry.lua, fence.lua, readers.lua, queue.lua.

-- How many more members this call may remove from the queue. It is limited, because a script blocks
-- the server.
local removable = 512

-- Removes the first members of the queue, up to the rank `last`. ZPOPMIN would cost more, because
-- it returns them with their tickets.
local function drop_first(last)
  redis.call('ZREMRANGEBYRANK', QUEUE, '0', last)
  removable = removable - last - 1
end

-- Sends a message to a waiter. Returns false if no client received it. Returns true if the waiter
-- has no contact, or if the user may not publish: the waiter then learns of its grant at its next
-- request. The second result is true for that user.
local function notify(contact, message)
  if contact == '' then
    return true
  end

  local verb = string.sub(contact, 1, 1) == 'S' and 'SPUBLISH' or 'PUBLISH'
  -- SAFETY RULE (protocol §5): only this server's own clients receive the message. A replica's
  -- clients may be waiters that a demoted primary left behind. They would learn of a grant that
  -- this script takes back when no client here receives it. In a cluster, they receive it
  -- nevertheless, because the members pass it on. A cluster's clients therefore confirm each
  -- grant.
  local is_local = pcall(redis.set_repl, redis.REPL_NONE)
  local received = redis.pcall(verb, string.sub(contact, 2), message)
  if is_local then
    redis.set_repl(redis.REPL_ALL)
  end

  -- A table is an error: the server has refused to publish.
  return type(received) == 'table' or received > 0, type(received) == 'table'
end

-- Returns the first live waiter: its token, round, expiry, proposed fence, retention and contact.
-- Drops the dead ones before it: malformed members, and waiters that are past their deadline at
-- `now` or have an `unreachable` contact.
-- `callers` has the tokens of this request: true means alive, and 'holds' means alive until the
-- deadline.
-- Returns false if the queue is empty.
-- Returns true if this call has removed enough, and more may be dead. The client then calls the
-- script again.
local function first_live(callers, unreachable, now)
  -- Reads one waiter first, because it is usually alive. After a dead one, reads 32 at a time.
  local last = '1'
  while removable > 0 do
    -- While a cluster moves the slot, a script cannot read a queue that it has emptied. An error
    -- has no first member.
    local members = redis.pcall('ZRANGE', QUEUE, '0', last)
    if not members[1] then
      return false
    end

    local at = 1
    while members[at] and (members[at + 1] or not members[2]) do
      local token = members[at]
      local deadline, round, expiry, proposal, retention, contact = waiter_in(members[at + 1], token)
      if deadline and (callers[token] == true or tonumber(deadline) > now and (callers[token] or not unreachable[contact])) then
        if at > 1 then
          drop_first(at - 2)
        end
        return token, round, expiry, proposal, retention, contact
      end

      -- Without its entry, a token was added or left over by another program.
      at = at + (deadline and 2 or 1)
    end

    drop_first(at - 2)
    last = '63'
  end
  return true
end

-- Grants the lease to the first live waiter. If that is a reader, or if readers hold the lock
-- (`is_read`), also grants it to the following readers in the queue, up to the first writer. Pushes
-- each grant, except to `callers`.
-- `has_value`: the lease's key exists, with any value.
-- Returns the holder, or false if there are no waiters: the name is free then.
-- Returns true if this call has reached its limit, and the client must call again. Unless readers
-- got the lease, it is unchanged.
local function hand_over(callers, now, is_read, has_value)
  local unreachable = {}
  while true do
    -- While others read, a writer keeps its entry until its deadline.
    local dead = is_read and {} or unreachable
    local token, round, expiry, proposal, retention, contact = first_live(callers, dead, now)
    if token == true then
      return true
    end

    local shares = token and is_shared(token)
    if is_read and not shares then
      return READERS
    end
    if not token then
      redis.call('DEL', LEASE)
      return false
    end

    -- SAFETY RULE (protocol §9): a waiter's proposal is old, so a new counter starts at the time.
    local fence = proposal ~= '0' and (is_read and shared_fence() or next_fence(FENCE, proposal, now, now))

    -- SAFETY RULE (protocol §7): the script notifies no waiter of a grant that the server then
    -- refuses to write (NOPERM, READONLY, NOREPLICAS, MISCONF). So it tries each write first, in a
    -- form that changes nothing. A server without free memory refuses a SET only as the first write
    -- of a script.
    redis.call('ZREMRANGEBYRANK', QUEUE, '1', '0')
    redis.call('SET', LEASE, '', has_value and 'NX' or 'XX', 'PX', '1')
    if shares then
      redis.call('ZADD', ENDS, 'XX', '0', '')
    end

    drop_first('1')
    local counter = fence and string.format('%.0f', fence)
    local counted = is_fence(fence) and counter or '0'
    if callers[token] or notify(contact, round .. ':' .. counted .. ':' .. #token .. ':' .. token .. LEASE) then
      if counter then
        set_expiring(FENCE, counter, retention)
      end
      if not shares then
        set_expiring(LEASE, token, expiry)
        return token
      end

      -- A reader may have retaken its lease while it was queued. A handover must not shorten that.
      local ends = is_read and reads_until(token, now)
      if not ends or ends < now + expiry * 1000 then
        grant_to_reader(token, expiry, now, not is_read)
      end
      if fence then
        redis.call('ZADD', ENDS, '0', COUNTED)
      end

      is_read, has_value = true, true
    else
      unreachable[contact] = true
    end
  end
end
