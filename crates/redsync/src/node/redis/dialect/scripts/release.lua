-- Ends the lease if this token has it, and hands it over to the first live waiter. Removes the
-- token from the queue, too. Another token's lease stays as it is. If the name is free, the first
-- live waiter gets it.
--
-- KEYS     as in lib/queue.lua
-- ARGV[1]  token
-- ARGV[2]  missing: hand the lease over; 'barging': free the name, and notify the first live waiter
-- Reply    1: released; 2: the token had no lease, and has left the queue; 0: it had neither;
--          {holder's token, milliseconds left or -1}: another token has the lease;
--          10, 11, 12: as 0, 1, 2, but unfinished. More waiters may be dead, or may get the lease,
--          so the client calls again. Before a handover, the lease stays with this token until the
--          last call, so that no newcomer overtakes the waiters.
-- Called by release::release_by_script, and by release::recall, for readers too.

-- Fast path for the most frequent release: this token has the lease, and the queue is empty. It
-- precedes the includes, because defining their functions costs the server more than this release
-- does. Without the fast path, a lock and an unlock take up to 89 % more of the server's time; with
-- the same check after the includes, up to 19 % more (docs/internals/decisions.md#fast-paths).
local call, lease = redis.call, KEYS[1]
local holder = call('GET', lease)
if holder == ARGV[1] and call('ZCARD', KEYS[2]) == 0 then
  call('DEL', lease)
  return 1
end

--#include lib/expiry.lua
--#include lib/clock.lua
--#include lib/fence.lua
--#include lib/readers.lua
--#include lib/queue.lua
--#include lib/hand_over.lua
--#include lib/release_body.lua
