-- enter.lua with the ledger.

--#include lib/ledger.lua
--#include lib/entry.lua
--#include lib/with_ledger.lua: record_waiter, with_ledger

local tokens = {}
for i = 3, #ARGV, 6 do
  tokens[#tokens + 1] = ARGV[i]
end

local entered = with_ledger({{lease = KEYS[1], fence = KEYS[3], readers = KEYS[4]}}, tokens, function()
  --#include enter.lua
end)

-- The reply 1 gives no positions.
for n, token in ipairs(tokens) do
  if entered == 1 or entered[3 + n] > 0 then
    record_waiter(token, ARGV[6 * n - 2])
  end
end
return entered
