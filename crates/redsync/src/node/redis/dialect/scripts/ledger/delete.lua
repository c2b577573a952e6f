-- delete.lua with the ledger.

--#include lib/ledger.lua
--#include lib/entry.lua
--#include lib/with_ledger.lua: with_ledger

return with_ledger({{lease = KEYS[1]}}, {ARGV[1]}, function()
  --#include delete.lua
end)
