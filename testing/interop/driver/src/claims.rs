//! The claims that must hold if redsync and a peer use the same locks.

use std::time::{Duration, Instant};

use redsync::{ErrorKind, Guard, Lease, Mutex, Redsync};
use redsync_testkit::{RedisServer, servers};
use tokio::time::sleep;

use crate::agent::{Agent, LockAnswer, Outcome, Peer};
use crate::contention::{self, Interface};
use crate::report::Report;
use crate::verdict::{Claim, EXPIRY, Failure, done, ensure};

/// redsync, one peer, and their common servers. Each claim uses its own lock, so that a failure
/// does not affect other claims.
pub(crate) struct Fleet {
    redsync: Redsync,
    peer: Agent,
    servers: Vec<RedisServer>,
}

impl Fleet {
    /// Starts `nodes` servers, and connects the peer to them.
    pub(crate) async fn start(peer: &Peer, nodes: usize) -> Result<Self, Failure> {
        let servers = servers(nodes);
        let urls: Vec<String> = servers.iter().map(RedisServer::url).collect();
        // Without the restart guard, because the servers have just started.
        let redsync = Redsync::builder()
            .restart_guard(false)
            .urls(&urls)
            .connect()
            .await?;
        Ok(Self {
            redsync,
            peer: Agent::start(peer, &urls).await?,
            servers,
        })
    }

    /// The peer's library and its version.
    pub(crate) fn library(&self) -> &str {
        self.peer.library()
    }

    /// Checks all claims, and ends the peer.
    pub(crate) async fn check(mut self, report: &mut Report) {
        report.claim(
            "while the peer holds, we are refused and its lease stays as it is",
            self.we_are_refused().await,
        );
        report.claim(
            "our messages call the peer's value a lock",
            self.we_recognise_the_peers_value().await,
        );
        report.claim(
            "after the peer's unlock we acquire",
            self.we_acquire_next().await,
        );
        report.claim(
            "while we hold, the peer is refused and our lease stays as it is",
            self.the_peer_is_refused().await,
        );
        report.claim(
            "after our unlock the peer acquires",
            self.the_peer_acquires_next().await,
        );
        report.claim(
            "we extend on every node while the peer is refused",
            self.we_extend_beside_the_peer().await,
        );
        report.claim(
            "a guard that renews itself keeps the peer out for several expiries",
            self.we_renew_beside_the_peer().await,
        );
        report.claim(
            "our late unlock fails and leaves the peer's lease as it is",
            self.our_late_unlock().await,
        );
        report.claim(
            "our late extend and adopt fail and leave the peer's lease as it is",
            self.our_late_extend().await,
        );
        report.claim(
            "the peer's late extend and unlock fail and leave our lease as it is",
            self.the_peers_late_extend_and_unlock().await,
        );
        report.claim(
            "we adopt the peer's lease by its token, extend it and release it",
            self.we_adopt_the_peers_lease().await,
        );
        report.claim(
            "our readers and the peer exclude each other",
            self.readers_exclude_the_peer().await,
        );
        report.claim(
            "both sides get their turns on a contended lock, and never two hold it",
            contention::check(&self.redsync, Interface::Guards, &mut self.peer).await,
        );
        report.claim(
            "the same holds if we lock through redsync::go",
            contention::check(&self.redsync, Interface::Go, &mut self.peer).await,
        );
        report.claim("no key is left behind", self.no_key_is_left().await);
        self.peer.end().await;
    }

    async fn we_are_refused(&mut self) -> Claim {
        let name = "interop:we-are-refused";
        self.peer_takes(name).await?;
        let before = self.snapshot(name);
        // Uses another expiry than the peer, so that a lease of ours would show.
        let refused = self.mutex(name, LONGER).try_lock().await?;
        self.settle().await?;
        ensure(refused.is_none(), || "we got the lock too".to_owned())?;
        self.is_untouched(name, &before)?;
        done(self.peer.unlock(name).await?)
    }

    async fn we_recognise_the_peers_value(&mut self) -> Claim {
        let name = "interop:we-recognise";
        self.peer_takes(name).await?;
        // A short value counts as data if it lasts for over a minute.
        done(self.peer.extend(name, 2 * LONGER).await?)?;

        let refusal = self.mutex(name, EXPIRY).lock_now().await.err();
        let said = refusal.ok_or("we got the lock too")?.to_string();
        let holder = self.redsync.inspect(name).await?.holder();

        ensure(
            said.contains("is held by") && !said.contains("no lock"),
            || said.clone(),
        )?;
        ensure(holder.is_some_and(|holder| !holder.seems_no_lock()), || {
            "the inspection finds no lock".to_owned()
        })?;
        done(self.peer.unlock(name).await?)
    }

    async fn we_acquire_next(&mut self) -> Claim {
        let name = "interop:we-acquire-next";
        self.peer_takes(name).await?;
        done(self.peer.unlock(name).await?)?;
        let guard = self.we_take(name, EXPIRY).await?;
        Ok(guard.unlock().await?)
    }

    async fn the_peer_is_refused(&mut self) -> Claim {
        let name = "interop:the-peer-is-refused";
        let guard = self.we_take(name, EXPIRY).await?;
        let before = self.snapshot(name);
        refused(&self.peer.lock(name, LONGER).await?)?;
        self.is_untouched(name, &before)?;
        ensure(guard.is_valid(), || {
            "our guard is no longer valid".to_owned()
        })?;
        Ok(guard.unlock().await?)
    }

    async fn the_peer_acquires_next(&mut self) -> Claim {
        let name = "interop:the-peer-acquires-next";
        let guard = self.we_take(name, EXPIRY).await?;
        guard.unlock().await?;
        // Without a wait: a majority is free, although the last release may still be in flight.
        let asked = self.peer.lock(name, EXPIRY).await?;
        ensure(matches!(asked, LockAnswer::Holds(_)), || {
            "the peer was refused".to_owned()
        })?;
        done(self.peer.unlock(name).await?)
    }

    async fn we_extend_beside_the_peer(&mut self) -> Claim {
        let name = "interop:we-extend";
        let guard = self.we_take(name, EXPIRY).await?;
        let before = self.snapshot(name);
        let (asked, extended) = tokio::join!(self.peer.lock(name, EXPIRY), guard.extend_by(LONGER));
        extended?;
        refused(&asked?)?;
        self.settle().await?;
        self.is_lengthened(name, &before, LONGER)?;
        ensure(guard.remaining() > EXPIRY, || {
            format!("the guard has only {:?} left", guard.remaining())
        })?;
        refused(&self.peer.lock(name, EXPIRY).await?)?;
        Ok(guard.unlock().await?)
    }

    async fn we_renew_beside_the_peer(&mut self) -> Claim {
        let name = "interop:we-renew";
        let guard = self.mutex(name, SHORT).renew(true).lock().await?;
        let end = Instant::now() + 3 * SHORT;
        while Instant::now() < end {
            refused(&self.peer.lock(name, EXPIRY).await?)?;
        }
        ensure(guard.is_valid(), || "the guard was lost".to_owned())?;
        Ok(guard.unlock().await?)
    }

    async fn our_late_unlock(&mut self) -> Claim {
        let name = "interop:our-late-unlock";
        let guard = self.we_lose_to_the_peer(name).await?;
        let before = self.snapshot(name);
        fails_with(&[ErrorKind::Lost], guard.unlock().await)?;
        self.settle().await?;
        self.is_untouched(name, &before)?;
        done(self.peer.unlock(name).await?)
    }

    async fn our_late_extend(&mut self) -> Claim {
        let name = "interop:our-late-extend";
        let guard = self.we_lose_to_the_peer(name).await?;
        let before = self.snapshot(name);
        fails_with(&[ErrorKind::Lost], guard.extend_by(LONGER).await)?;
        // The guard fails by its own clock. Adopting sends the old token to the nodes.
        let mutex = self.mutex(name, SHORT);
        fails_with(&[ErrorKind::Taken], mutex.adopt(&guard.into_lease()).await)?;
        self.settle().await?;
        self.is_untouched(name, &before)?;
        done(self.peer.unlock(name).await?)
    }

    async fn the_peers_late_extend_and_unlock(&mut self) -> Claim {
        let name = "interop:the-peers-late-unlock";
        self.peer_takes(name).await?;
        // Shortens the lease afterwards, because Go allows a node only a twentieth of the expiry to
        // grant it.
        done(self.peer.extend(name, SHORT).await?)?;
        self.is_gone("the peer's lease expires", name).await?;
        let guard = self.we_take(name, EXPIRY).await?;
        let before = self.snapshot(name);
        failed("extended", &self.peer.extend(name, LONGER).await?)?;
        failed("released", &self.peer.unlock(name).await?)?;
        self.is_untouched(name, &before)?;
        guard.extend().await?;
        Ok(guard.unlock().await?)
    }

    async fn we_adopt_the_peers_lease(&mut self) -> Claim {
        let name = "interop:we-adopt";
        let token = self.peer_takes(name).await?;
        let before = self.snapshot(name);
        let lease = Lease::from_parts(name, &token, LONGER)?;
        let guard = self.redsync.adopt(&lease).await?;
        self.settle().await?;
        self.is_everywhere(name, &token)?;
        self.is_lengthened(name, &before, LONGER)?;
        ensure(guard.is_valid(), || {
            "the adopted guard is not valid".to_owned()
        })?;

        let before = self.snapshot(name);
        guard.extend_by(2 * LONGER).await?;
        self.settle().await?;
        self.is_everywhere(name, &token)?;
        self.is_lengthened(name, &before, 2 * LONGER)?;

        guard.unlock().await?;
        self.is_gone("the adopted lease is released", name).await?;
        failed("released", &self.peer.unlock(name).await?)
    }

    async fn readers_exclude_the_peer(&mut self) -> Claim {
        let name = "interop:readers";
        let mutex = self.mutex(name, EXPIRY).shared();
        let mut readers = Vec::new();
        for _ in 0..2 {
            readers.push(
                mutex
                    .try_lock()
                    .await?
                    .ok_or("two readers do not hold the lock together")?,
            );
        }
        for reader in readers {
            refused(&self.peer.lock(name, EXPIRY).await?)?;
            reader.unlock().await?;
        }
        self.is_gone("the last reader has released", name).await?;
        self.peer_takes(name).await?;
        let before = self.snapshot(name);
        ensure(mutex.try_lock().await?.is_none(), || {
            "we read beside the peer".to_owned()
        })?;
        self.settle().await?;
        self.is_untouched(name, &before)?;
        done(self.peer.unlock(name).await?)
    }

    async fn no_key_is_left(&self) -> Claim {
        // A refused peer may release its minority after its answer, and so may redsync. The leases
        // last much longer than this wait, so an expired one does not pass for a released one.
        let left = || {
            self.servers
                .iter()
                .flat_map(RedisServer::keys)
                .collect::<Vec<_>>()
        };
        until("all keys are gone", || left().is_empty())
            .await
            .map_err(|failure| format!("{failure}; left: {:?}", left()).into())
    }

    /// The peer takes a free lock on every node. Returns its token.
    async fn peer_takes(&mut self, name: &str) -> Result<String, Failure> {
        match self.peer.lock(name, EXPIRY).await? {
            LockAnswer::Holds(token) => {
                self.is_everywhere(name, &token)?;
                Ok(token)
            }
            LockAnswer::Taken => Err("the peer was refused a free lock".into()),
        }
    }

    /// redsync's lock. It allows slow nodes on a busy machine, and expires unless the test extends
    /// it.
    fn mutex(&self, name: &str, expiry: Duration) -> Mutex {
        self.redsync
            .mutex(name)
            .expiry(expiry)
            .timeout_factor(0.4)
            .renew(false)
    }

    /// redsync takes a free lock on every node.
    async fn we_take(&self, name: &str, expiry: Duration) -> Result<Guard, Failure> {
        let Some(guard) = self.mutex(name, expiry).try_lock().await? else {
            return Err("we were refused a free lock".into());
        };
        self.settle().await?;
        self.is_everywhere(name, guard.token().as_str())?;
        Ok(guard)
    }

    /// redsync holds the lock until its lease expires, and then the peer takes it.
    async fn we_lose_to_the_peer(&mut self, name: &str) -> Result<Guard, Failure> {
        let guard = self.we_take(name, SHORT).await?;
        self.is_gone("our lease expires", name).await?;
        ensure(!guard.is_valid(), || {
            "our guard outlives its lease".to_owned()
        })?;
        self.peer_takes(name).await?;
        Ok(guard)
    }

    /// Waits for all nodes, because redsync returns after a majority, but the claims check every
    /// node.
    async fn settle(&self) -> Claim {
        let is_settled = self.redsync.drain(DEADLINE).await;
        ensure(is_settled, || {
            format!("redsync's background tasks still run after {DEADLINE:?}")
        })
    }

    /// Reads the lease `name` from every server.
    fn snapshot(&self, name: &str) -> Snapshot {
        let at = Instant::now();
        let leases = self.servers.iter().map(|server| Stored {
            token: server.get(name),
            ttl: server.pttl(name),
        });
        Snapshot {
            at,
            leases: leases.collect(),
        }
    }

    fn is_everywhere(&self, name: &str, token: &str) -> Claim {
        let snapshot = self.snapshot(name);
        let is_everywhere = snapshot
            .leases
            .iter()
            .all(|lease| lease.token.as_deref() == Some(token));
        ensure(is_everywhere, || {
            format!("{token:?} should be on every node: {:?}", snapshot.leases)
        })
    }

    fn is_untouched(&self, name: &str, before: &Snapshot) -> Claim {
        let now = self.snapshot(name);
        let passed = i64::try_from(before.at.elapsed().as_millis())?;
        let is_untouched = before.leases.iter().zip(&now.leases).all(|(before, now)| {
            let expected = before.ttl - passed - ROUNDING_MS..=before.ttl;
            before.token == now.token && expected.contains(&now.ttl)
        });
        ensure(is_untouched, || {
            format!(
                "the leases changed within {passed} ms from {:?} to {:?}",
                before.leases, now.leases
            )
        })
    }

    fn is_lengthened(&self, name: &str, before: &Snapshot, expiry: Duration) -> Claim {
        let now = self.snapshot(name);
        let most = i64::try_from(expiry.as_millis())?;
        let least =
            i64::try_from(expiry.saturating_sub(before.at.elapsed()).as_millis())? - ROUNDING_MS;
        let is_lengthened = before
            .leases
            .iter()
            .zip(&now.leases)
            .all(|(before, now)| now.ttl > before.ttl && (least..=most).contains(&now.ttl));
        ensure(is_lengthened, || {
            format!(
                "the leases should last for {expiry:?}: before {:?}, after {:?}",
                before.leases, now.leases
            )
        })
    }

    async fn is_gone(&self, what: &str, name: &str) -> Claim {
        until(what, || {
            self.servers.iter().all(|server| server.get(name).is_none())
        })
        .await
    }
}

/// A snapshot of one lock on all servers.
struct Snapshot {
    at: Instant,
    leases: Vec<Stored>,
}

/// The lease on one server.
#[derive(Debug)]
struct Stored {
    token: Option<String>,
    /// Milliseconds, from PTTL.
    ttl: i64,
}

fn failed(what: &str, outcome: &Outcome) -> Claim {
    ensure(matches!(outcome, Outcome::Failed(_)), || {
        format!("the peer {what} a lease that it had lost")
    })
}

fn refused(asked: &LockAnswer) -> Claim {
    ensure(matches!(asked, LockAnswer::Taken), || {
        "the peer got the lock too".to_owned()
    })
}

fn fails_with<T>(kinds: &[ErrorKind], result: Result<T, redsync::Error>) -> Claim {
    match result {
        Ok(_) => Err("we succeeded with a lease that we had lost".into()),
        Err(error) => ensure(kinds.contains(&error.kind()), || {
            format!("expected one of {kinds:?}, got {:?}: {error}", error.kind())
        }),
    }
}

/// Waits for an event, with a deadline.
async fn until(what: &str, condition: impl Fn() -> bool) -> Claim {
    let end = Instant::now() + DEADLINE;
    while !condition() {
        ensure(Instant::now() < end, || {
            format!("not within {DEADLINE:?}: {what}")
        })?;
        sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

/// The expiry of extensions, and of attempts that must fail.
const LONGER: Duration = Duration::from_secs(60);

/// The expiry of leases that the test lets expire.
const SHORT: Duration = Duration::from_secs(1);

/// The deadline for events.
const DEADLINE: Duration = Duration::from_secs(5);

/// Tolerates the rounding of the servers' clocks.
const ROUNDING_MS: i64 = 20;
