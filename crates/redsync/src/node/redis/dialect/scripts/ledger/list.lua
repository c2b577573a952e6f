-- list.lua with the ledger.

--#include lib/ledger.lua
--#include lib/entry.lua
--#include lib/read_with_ledger.lua: read_with_ledger

local locks = {}
for i = 1, #KEYS, 3 do
  locks[#locks + 1] = {lease = KEYS[i], fence = KEYS[i + 2]}
end

return read_with_ledger(locks, function(redis)
  --#include list.lua
end)
