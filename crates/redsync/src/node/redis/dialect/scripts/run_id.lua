-- Says which server runs the scripts for a key. Does not touch the key.
--
-- KEYS[1]  the key, by which a proxy chooses the shard
-- Reply    the run id; nil if INFO has none
-- Called by shards::probe_commands, holders::test_hash_tags and data_loss::unguarded_failover.

return string.match(redis.call('INFO', 'server'), 'run_id:(%w+)')
