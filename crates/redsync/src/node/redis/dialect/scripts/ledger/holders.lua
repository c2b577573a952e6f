-- holders.lua with the ledger.

--#include lib/ledger.lua
--#include lib/entry.lua
--#include lib/read_with_ledger.lua: read_with_ledger

local locks = {}
for i = 1, #KEYS do
  locks[#locks + 1] = {lease = KEYS[i]}
end

return read_with_ledger(locks, function(redis)
  --#include holders.lua
end)
