//! Contains compile-time checks that the public types are `Send` and `Sync`, and that their futures
//! are `Send`.

use crate::{
    Builder, Error, Fence, FenceCheck, Guard, Guards, Lease, LockAll, LockOptions, Lost,
    LostSignal, LostSignals, Mutex, Once, Redsync, RwMutex, Turn, Wait, go,
};

const fn is_shared<T: Send + Sync + Unpin + 'static>() {}

const _: () = {
    is_shared::<Redsync>();
    is_shared::<Builder>();
    is_shared::<(Mutex, Mutex<Fence>)>();
    is_shared::<(Guard, Guard<Fence>)>();
    is_shared::<(LockAll, LockAll<Fence>)>();
    is_shared::<(Guards, Guards<Fence>, LostSignals)>();
    is_shared::<(LockOptions, Wait)>();
    is_shared::<(Once, Turn, RwMutex)>();
    is_shared::<(Lost, LostSignal)>();
    is_shared::<(go::Redsync, go::Mutex, go::MutexOption, go::Error)>();
    is_shared::<(Lease, Error, FenceCheck)>();
    is_shared::<(crate::Election, crate::Leadership, crate::inspect::Observer)>();
    is_shared::<(crate::inspect::Inspection, crate::inspect::Listing)>();
    is_shared::<(
        crate::clock::SystemClock,
        crate::clock::DrivenClock,
        crate::node::MemoryNode,
    )>();
};

#[cfg(feature = "blocking")]
const _: () = {
    is_shared::<crate::blocking::Redsync>();
    is_shared::<(
        crate::blocking::Election,
        crate::blocking::Leadership,
        crate::blocking::Observer,
    )>();
    is_shared::<(crate::blocking::Mutex, crate::blocking::Guard<Fence>)>();
    is_shared::<(crate::blocking::LockAll, crate::blocking::Guards<Fence>)>();
    is_shared::<(
        crate::blocking::Once,
        crate::blocking::JobCall,
        crate::blocking::Turn,
        crate::blocking::RwMutex,
    )>();
};

#[cfg(feature = "redis")]
const _: () = is_shared::<crate::redis::RedisNode>();

#[cfg(feature = "sqlite")]
const _: () = is_shared::<crate::node::SqliteNode>();

/// The futures can be spawned. Never called: it only has to compile.
#[expect(dead_code, reason = "the compiler checks its body")]
fn futures_are_send(redsync: &Redsync, guard: Guard<Fence>) {
    fn is_send(_: impl Send) {}
    is_send(redsync.mutex("name").fenced().lock());
    is_send(redsync.lock_all(["name"]).fenced().lock());
    is_send(redsync.mutex("name").lock_now());
    is_send(redsync.mutex("name").try_run(async {}));
    is_send(redsync.mutex("name").fenced().run_blocking(|_, _| ()));
    is_send(redsync.lock_all(["name"]).fenced().run(|_| async {}));
    is_send(redsync.lock_all(["name"]).run_blocking(|_| ()));
    is_send(redsync.semaphore("name", 2).run(async {}));
    is_send(redsync.mutex("name").reentrant().try_run(async {}));
    is_send(redsync.mutex("name").fenced().reentrant().run(|_| async {}));
    is_send(redsync.mutex("name").reentrant().run_blocking(|_| ()));
    is_send(redsync.check_nodes());
    is_send(
        redsync
            .once("name", std::time::Duration::from_secs(1))
            .begin(),
    );
    is_send(guard.unlock());
    let mut ported = go::Redsync::from(redsync.clone()).new_mutex("name", []);
    is_send(ported.lock());
    is_send(ported.extend());
    is_send(ported.unlock());
    let election = redsync.election("name");
    is_send(election.lead(|leadership| async move { leadership.guard().extend().await }));
    is_send(election.observe().next());
}
