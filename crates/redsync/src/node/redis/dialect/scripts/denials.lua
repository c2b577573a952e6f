-- Reports the commands that the user may not run on a lock's keys. Changes nothing.
--
-- KEYS[1]  the lease. A cluster would refuse several keys while their slot moves.
-- ARGV     the queue, the fence counter and the readers' leases
-- Reply    {command, key, …}
-- Called by permissions::missing_by_key.

--#include lib/permissions.lua: denials

return denials(KEYS[1], ARGV[1], ARGV[2], ARGV[3])
