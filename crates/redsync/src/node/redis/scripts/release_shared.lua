-- Precedes release.lua in place of release_alone.lua, if the token is of readers. The lease is then not theirs alone.
local holder = redis.call('GET', KEYS[1])

