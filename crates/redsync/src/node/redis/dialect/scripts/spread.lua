-- Sets each key for a second, on the server that runs this script.
--
-- KEYS   keys of different slots that no lock uses
-- Reply  1
-- Called by batch::prove_unsharded and databases::follow_scripts, which then delete each key by a
-- command of its own.

for _, key in ipairs(KEYS) do
  redis.call('SET', key, '', 'PX', 1000)
end
return 1
