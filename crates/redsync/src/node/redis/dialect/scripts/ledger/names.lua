-- Returns the names of some leases in a ledger, by their deadlines. Changes nothing.
--
-- KEYS[1]  the ledger; see lib/ledger.lua
-- ARGV[1]  the last deadline that the previous call has covered, or 0
-- Reply    as of SCAN: {the next ARGV[1], or 0 at the end, {names}}
-- Called by list::ledger_page.

local after = '(' .. ARGV[1]
local last = redis.call('ZRANGEBYSCORE', KEYS[1], after, '+inf', 'WITHSCORES', 'LIMIT', '400', '1')[2]

local names = {}
for _, member in ipairs(redis.call('ZRANGEBYSCORE', KEYS[1], after, last or '+inf')) do
  names[#names + 1] = string.match(member, '^([^\255]+)\255$')
end
return {last or '0', names}
