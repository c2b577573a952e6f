-- inspect.lua with the ledger. If that has the lease, a 1 ends the reply.

--#include lib/ledger.lua
--#include lib/entry.lua
--#include lib/read_with_ledger.lua: read_with_ledger

local lock = {lease = KEYS[1], fence = KEYS[3], readers = KEYS[4]}
local look = read_with_ledger({lock}, function(redis)
  --#include inspect.lua
end)
if look[1] == lock.value then
  look[#look + 1] = 1
end
return look
