-- Releases a reader's lease. It is release.lua without the fast path, because readers share the
-- lease's key.
--
-- KEYS, ARGV and reply as in release.lua
-- Called by RedisNode::release_by_script.

local holder = redis.call('GET', KEYS[1])

--#include lib/clock.lua
--#include lib/fence.lua
--#include lib/readers.lua
--#include lib/queue.lua
--#include lib/hand_over.lua
--#include lib/release_body.lua
