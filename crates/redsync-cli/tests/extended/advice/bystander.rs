//! An application that keeps its data on the server of the locks.

use std::thread;

use redsync_testkit::{RedisServer, ms, wait_until};

use crate::support::SOON;

/// The keys that the application has stored. In a cluster, they share the slot of the lock `name`.
pub(super) struct Bystander(Vec<String>);

impl Bystander {
    /// Stores keys on `server`, and keeps writing while an operator makes a `change`. Each write must
    /// succeed.
    pub(super) fn during(server: &RedisServer, change: impl FnOnce() + Send) -> Self {
        let mut keys = Vec::new();
        let mut write = || {
            let key = format!("{{name}}order:{}", keys.len());
            server.command(&["SET", &key, "paid"]);
            keys.push(key);
        };

        (0..20).for_each(|_| write());
        thread::scope(|scope| {
            let operator = scope.spawn(change);
            while !operator.is_finished() {
                write();
                // Leaves the processor to the operator.
                thread::sleep(ms(10));
            }
        });
        Self(keys)
    }

    /// Waits until a replica has all keys, because a failover loses the others with any settings.
    pub(super) fn await_copy_on(&self, replica: &RedisServer) {
        wait_until("the replica has the keys", SOON, || {
            self.is_stored_on(replica)
        });
    }

    /// Asserts that `primary` has every key, and accepts writes.
    #[track_caller]
    pub(super) fn assert_unharmed(&self, primary: &RedisServer) {
        wait_until("the application can write", SOON, || {
            primary.accepts(&WRITE)
        });
        assert!(self.is_stored_on(primary), "keys are missing");
    }

    /// Asserts that `primary` has every key, but refuses writes with the error `code`.
    #[track_caller]
    pub(super) fn assert_stopped(&self, primary: &RedisServer, code: &str) {
        wait_until("writes are refused", SOON, || {
            let reply = primary.try_command(&WRITE).unwrap();
            reply.error().is_some_and(|error| error.starts_with(code))
        });
        assert!(self.is_stored_on(primary), "keys are missing");
    }

    fn is_stored_on(&self, server: &RedisServer) -> bool {
        let stored = server.keys();
        self.0.iter().all(|key| stored.contains(key))
    }
}

const WRITE: [&str; 3] = ["SET", "{name}cart", "new"];
