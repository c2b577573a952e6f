-- Returns the holders of leases, such as a semaphore's slots. Changes nothing.
--
-- KEYS   the leases
-- Reply  for each: the holder's token, or nil
-- Called by holders::read_holders and acquire::cautious_set::set_on_own_client.

local call, reply = redis.call, {}
for i = 1, #KEYS do
  local holder = call('GET', KEYS[i])
  reply[i] = holder and string.sub(holder, 1, 512)
end
return reply
