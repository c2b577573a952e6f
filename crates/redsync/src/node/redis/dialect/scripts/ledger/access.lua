-- Finds out whether this user can keep the ledger. Changes nothing.
--
-- KEYS[1]  if present, any key, by which the program's own client chooses the server
-- ARGV[1]  the ledger of the database. Some proxies choose a shard by this word.
-- ARGV[2]  the ledger of any slot of a cluster
-- Reply    an answer for each:
--          key denied, command denied: the user lacks that; read only: the user lacks a command that writes;
--          refused: the server refuses a command; unreachable: the script may not touch the key;
--          used: it has live members; expired: it has only expired ones; empty: it has none
--          Then 0 if the user is known to lack CLIENT TRACKING, which the greeting needs to know too.
-- Called by Ledger::choose.

local function access(key)
  -- From Redis 7 on, a script can ask without an entry in the ACL log.
  local needed = {{'zscore', key, ''}, {'time'}, {'evalsha', '', '1', key}, {'zrank', key, ''}, {'zrange', key, '0', '0'},
    {'zrangebyscore', key, '0', '0'}, {'zadd', key, '0', ''}, {'zrem', key, ''}, {'zremrangebyrank', key, '0', '0'}}
  for at, command in ipairs(redis.acl_check_cmd and needed or {}) do
    local is_known, is_permitted = pcall(redis.acl_check_cmd, unpack(command))
    if not is_known then
      return 'refused'
    elseif not is_permitted then
      -- Every user of redsync may run the first command, and the last three write.
      return at == 1 and 'key denied' or at > #needed - 3 and 'read only' or 'command denied'
    end
  end

  local time = redis.pcall('TIME')
  local last = time[1] and redis.pcall('ZRANGE', key, '-1', '-1', 'WITHSCORES') or time
  if not last.err then
    return not last[1] and 'empty' or tonumber(last[2]) >= time[1] * 1000 and 'used' or 'expired'
  elseif string.find(last.err, 'user executing') then
    return string.find(last.err, 'keys') and 'key denied' or 'command denied'
  end
  return time[1] and 'unreachable' or 'refused'
end

local is_known, may_track = pcall(redis.acl_check_cmd or error, 'client', 'tracking', 'on')
return {access(ARGV[1]), access(ARGV[2]), is_known and not may_track and 0 or 1}
