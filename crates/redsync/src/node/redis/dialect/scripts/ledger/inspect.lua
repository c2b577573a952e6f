-- inspect.lua with the ledger.

--#include lib/ledger.lua
--#include lib/with_ledger.lua: read_with_ledger

return read_with_ledger({{lease = KEYS[1], fence = KEYS[3], readers = KEYS[4]}}, function()
  --#include inspect.lua
end)
