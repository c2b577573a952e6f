-- release.lua with the ledger.

--#include lib/ledger.lua: try, MARK, release_unwanted

if release_unwanted(KEYS[1], KEYS[2], ARGV[1]) then
  return 1
end

--#include lib/entry.lua
--#include lib/with_ledger.lua: with_ledger

-- The token may be a waiter's.
try('ZREM', LEDGER, MARK .. ARGV[1])
return with_ledger({{lease = KEYS[1], fence = KEYS[3], readers = KEYS[4]}}, {ARGV[1]}, function()
  --#include release.lua
end)
