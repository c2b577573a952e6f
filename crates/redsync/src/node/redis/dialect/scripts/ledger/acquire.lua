-- acquire.lua with the ledger. It takes the place of a plain SET.

--#include lib/ledger.lua: sweep, take_free

local swept_at = sweep()
if swept_at and take_free(KEYS[1], ARGV[1], ARGV[2], swept_at) then
  return false
end

--#include lib/entry.lua
--#include lib/with_ledger.lua: with_ledger

return with_ledger({{lease = KEYS[1]}}, {ARGV[1]}, function()
  --#include acquire.lua
end, swept_at)
