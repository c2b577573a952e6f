-- holders.lua with the ledger.

--#include lib/ledger.lua
--#include lib/with_ledger.lua: read_with_ledger

local locks = {}
for i = 1, #KEYS do
  locks[#locks + 1] = {lease = KEYS[i]}
end

return read_with_ledger(locks, function()
  --#include holders.lua
end)
