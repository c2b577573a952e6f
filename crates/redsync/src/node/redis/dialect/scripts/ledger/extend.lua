-- extend.lua with the ledger.

--#include lib/ledger.lua
--#include lib/entry.lua
--#include lib/with_ledger.lua: with_ledger

return with_ledger({{lease = KEYS[1], fence = KEYS[3] or KEYS[2]}}, {ARGV[1]}, function()
  --#include extend.lua
end)
