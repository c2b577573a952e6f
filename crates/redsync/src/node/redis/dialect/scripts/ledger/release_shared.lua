-- release_shared.lua with the ledger.

--#include lib/ledger.lua: try, MARK
--#include lib/entry.lua
--#include lib/with_ledger.lua: with_ledger

-- The token may be a waiter's.
try('ZREM', LEDGER, MARK .. ARGV[1])
return with_ledger({{lease = KEYS[1], fence = KEYS[3], readers = KEYS[4]}}, {ARGV[1]}, function()
  --#include release_shared.lua
end)
