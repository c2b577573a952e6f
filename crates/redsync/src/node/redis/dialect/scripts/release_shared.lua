-- Releases a reader's lease. It is release.lua with another fast path, because readers share the
-- lease's key.
--
-- KEYS, ARGV and reply as in release.lua
-- Called by release::release_by_script.

local holder = redis.call('GET', KEYS[1])

--#include lib/expiry.lua
--#include lib/fence.lua
--#include lib/readers.lua: READERS, ENDS, reads_until, end_reader

-- Fast path for the most frequent release: this reader has a lease, and the queue is empty.
if holder == READERS and redis.pcall('ZCARD', KEYS[2]) == 0 then
  -- The general case may do without ZCARD, and has a fallback for TIME.
  local time = redis.pcall('TIME')
  local micros = time[1] and time[1] * 1000000 + time[2]
  if micros and reads_until(ARGV[1], micros) then
    if not end_reader(ARGV[1], micros) then
      redis.call('DEL', KEYS[1])
      redis.call('DEL', ENDS)
    end
    return 1
  end
end

--#include lib/clock.lua
--#include lib/queue.lua
--#include lib/hand_over.lua
--#include lib/release_body.lua
