-- Sends an empty message to the client's own channel.
--
-- KEYS     two keys of different slots, so that a member of a cluster refuses the script
-- ARGV[1]  the channel
-- Reply    the number of receivers
-- Called by ReconnectingConnection::subscribe, which trusts pushes only if the client counts as a
-- receiver.

return redis.call('PUBLISH', ARGV[1], '')
