-- Returns the permissions that a lock needs and the user lacks. Changes nothing: it tries each command without effect, on
-- a key that does not exist. Then it reads each of the lock's keys.
--
-- ARGV[1]  the lease: the lock's name
-- ARGV[2]  the queue
-- ARGV[3]  the fence counter
-- ARGV[4]  a key in the same slot that never exists
-- ARGV[5]  the set of readers' leases
-- Reply    the missing ACL rules: '+zadd' for a command, '~KEY' for a key
-- Called by RedisNode before its first grant to a user that its URL names, and after a server has denied something.
-- The keys are arguments, because a server does not run a script at all if the user may not use one of its KEYS.
local lease, queue, fence, none = ARGV[1], ARGV[2], ARGV[3], ARGV[4]
local missing = {}

-- Returns 'command' or 'key' if the user may not use that. Servers of different versions say it differently.
local function denied(reply)
  local said = type(reply) == 'table' and reply.err
  if not said or not (string.find(said, 'permission') or string.find(said, 'executing the script')) then
    return nil
  end
  return string.find(said, 'run th') and 'command' or 'key'
end

for _, call in ipairs({
  {'get', none}, {'pttl', none}, {'set', none, '', 'XX'}, {'del', none}, {'pexpire', none, 1}, {'time'},
  {'zadd', none, 'XX', 0, 'x'}, {'zrem', none, 'x'}, {'zrank', none, 'x'}, {'zscore', none, 'x'}, {'zcard', none},
  {'zrange', none, 0, 0}, {'zrangebyscore', none, 0, 0}, {'zremrangebyrank', none, 0, 0},
}) do
  if denied(redis.pcall(unpack(call))) == 'command' then
    missing[#missing + 1] = '+' .. call[1]
  end
end
for _, call in ipairs({{'get', lease}, {'zrem', queue, ''}, {'get', fence}, {'zrem', ARGV[5], ''}}) do
  if denied(redis.pcall(unpack(call))) == 'key' then
    missing[#missing + 1] = '~' .. call[2]
  end
end
return missing
