-- Finds out whether this user can keep the ledger. Changes nothing, and declares no key, so that it runs
-- for every user and on every member of a cluster.
--
-- ARGV[1]  the shared ledger. Some proxies choose a shard by this word.
-- Reply    {the answer for the shared ledger, the answer for that of a cluster's slot}
--          key denied, command denied: the user lacks that; refused: the server refuses a command;
--          unreachable: the script may not touch the key; used: it has live entries; empty: it has none
-- Called by the handshake, and for a program's own client.

local function access(key)
  -- From Redis 7 on, a script can ask without an entry in the ACL log.
  local needed = {{'zscore', key, ''}, {'time'}, {'evalsha', '', '1', key}, {'zadd', key, '0', ''}, {'zrem', key, ''},
    {'zrank', key, ''}, {'zrange', key, '0', '0'}, {'zrangebyscore', key, '0', '0'}, {'zremrangebyrank', key, '0', '0'}}
  for at, command in ipairs(redis.acl_check_cmd and needed or {}) do
    local is_known, is_permitted = pcall(redis.acl_check_cmd, unpack(command))
    if not is_known then
      return 'refused'
    elseif not is_permitted then
      -- Every user of redsync may run the first command.
      return at == 1 and 'key denied' or 'command denied'
    end
  end

  local time = redis.pcall('TIME')
  local live = time[1] and redis.pcall('ZRANGEBYSCORE', key, time[1] .. '000', '+inf', 'LIMIT', '0', '1') or time
  if not live.err then
    return live[1] and 'used' or 'empty'
  elseif string.find(live.err, 'user executing') then
    return string.find(live.err, 'keys') and 'key denied' or 'command denied'
  end
  return time[1] and 'unreachable' or 'refused'
end

return {access(ARGV[1]), access('{0}:redsync:ledger')}
