-- The most frequent release: this token has the lease, and there are no waiters. KEYS, ARGV and reply as in release.lua,
-- which handles all other cases.
--
-- A fast path: it precedes fence.lua and queue.lua, because to define their functions costs the server more than this
-- release needs. Without this file, a pair of lock and unlock takes up to 89 % more of the server's time. With the same
-- check after those functions, it takes up to 19 % more (docs/decisions.md#fast-paths).
local call, lease = redis.call, KEYS[1]
local holder = call('GET', lease)
if holder == ARGV[1] and call('ZCARD', KEYS[2]) == 0 then
  call('DEL', lease)
  return 1
end

