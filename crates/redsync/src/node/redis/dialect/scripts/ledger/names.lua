-- Returns the names of some live leases in a ledger.
--
-- KEYS[1]  the ledger
-- ARGV[1]  the cursor of the previous reply, or 0
-- ARGV[2]  about how many members to visit
-- Reply    as of SCAN: {the next ARGV[1], or 0 at the end, {names}}
-- Called by list::ledger_page.

--#include lib/ledger.lua: sweep

local now, names = sweep() or 0, {}
-- Not by deadline: each renewal would put its name ahead of the cursor again.
local page = redis.call('ZSCAN', LEDGER, ARGV[1], 'MATCH', '*\255', 'COUNT', ARGV[2])
local marks = page[2]
for i = 1, #marks, 2 do
  if tonumber(marks[i + 1]) > now then
    names[#names + 1] = string.match(marks[i], '^([^\255]+)\255$')
  end
end
return {page[1], names}
