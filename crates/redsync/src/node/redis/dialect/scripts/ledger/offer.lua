-- offer.lua with the ledger. Each token that gets a slot has held the door, or has waited at it.

--#include lib/ledger.lua
--#include lib/entry.lua
--#include lib/with_ledger.lua: with_ledger

local locks = {{lease = KEYS[1], fence = KEYS[3], readers = KEYS[4]}}
for i = 6, #KEYS do
  locks[#locks + 1] = {lease = KEYS[i]}
end

return with_ledger(locks, {}, function()
  --#include offer.lua
end)
