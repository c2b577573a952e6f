-- Removes expired members from a ledger that no other script uses any more.
--
-- KEYS[1]  the ledger
-- Reply    1: it has removed some, and more may be left; 0: it has removed none
-- Called by Connection::sweep_ledger.

--#include lib/ledger.lua: sweep

local before = redis.call('ZCARD', LEDGER)
sweep()
return redis.call('ZCARD', LEDGER) < before and 1 or 0
