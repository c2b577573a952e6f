-- Deletes the lease if this token has it, for a user who may not use the lock's other keys. It hands
-- nothing over, so waiters find the lock free at their next request.
--
-- KEYS[1]  the lease: the lock's name
-- ARGV[1]  token
-- Reply    1: deleted; 0: the token had no lease
-- Called by release::release_on_own_client.

if redis.call('GET', KEYS[1]) == ARGV[1] then
  return redis.call('DEL', KEYS[1])
end
return 0
