//! Chooses among the addresses of a host name (protocol §5).
//!
//! SAFETY RULE: two addresses, such as those of `localhost`, may lead to two servers, and all clients should
//! choose the same. So a dial uses the first address, loopback before the lowest, that answers as a primary.
//!
//! | an address | the dial | afterwards |
//! | --- | --- | --- |
//! | is a primary, even one that refuses the handshake | ends there | |
//! | refuses the client's certificate, or shows one that the client refuses | ends there, if the client is new | |
//! | refuses the connection, or is a replica | skips it | |
//! | closes without a reply | skips it | The client returns to it, if it has used it or spoken TLS with it. |
//! | accepts, and stays silent | skips it after a while | A quarantine follows. The client returns to it. |
//!
//! A client that has yet to return is on a [`Detour`].

use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::dial::{DIAL_AGAIN, Dialled, Dialler, Greeted};
use super::handshake::HandshakeMode;
use super::stream::FirstBytes;
use crate::clock::node::TimerInstant;
use crate::node::NodeFault;
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::config::lookups::Lookups;
use crate::node::redis::dialect::faults::is_certificate_refused;
use crate::node::redis::dialect::info::ServerInfo;
use crate::protocol::words::Message;
use crate::runtime::cold::Cold;
use crate::sync::Mutex;

/// Sorts the answer of a name server, which may rotate it. The resolver only chooses the first family,
/// because it knows which one has a route. Loopback comes first, because a server in protected mode
/// refuses the machine's other addresses.
pub(super) fn in_fixed_order(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first_family = addresses.first().map(SocketAddr::is_ipv4);
    addresses.sort_by_key(|address| {
        let ip = address.ip();
        (!ip.is_loopback(), Some(ip.is_ipv4()) != first_family, ip)
    });
    addresses
}

/// Returns true for a loopback address. A connection to 0.0.0.0 goes to loopback too.
pub(super) const fn is_local(address: SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    ip.is_loopback() || ip.is_unspecified()
}

/// Returns true if other machines may use this address of a host name.
fn is_remote(address: SocketAddr) -> bool {
    !is_local(address) && address.ip() != LINK_LOCAL_LOOPBACK
}

/// Returns the first connection that is accepted. The `first` address has a head start.
pub(super) async fn first_to_answer<T>(
    mut first: Cold<'static, io::Result<T>>,
    others: impl Iterator<Item = Cold<'static, io::Result<T>>>,
) -> io::Result<T> {
    let (mut connecting, mut outcome) = match timeout(HEAD_START, &mut first).await {
        Ok(Ok(stream)) => return Ok(stream),
        Ok(failed) => (Vec::new(), failed),
        Err(elapsed) => (vec![first], Err(elapsed.into())),
    };
    connecting.extend(others);

    while outcome.is_err() && !connecting.is_empty() {
        outcome = poll_fn(|context| {
            for at in 0..connecting.len() {
                if let Poll::Ready(outcome) = connecting[at].as_mut().poll(context) {
                    drop(connecting.remove(at));
                    return Poll::Ready(outcome);
                }
            }
            Poll::Pending
        })
        .await;
    }
    outcome
}

/// The addresses that a dial has passed although they accept connections.
#[derive(Clone, Debug, Default)]
pub(super) struct Detour {
    pub(super) passed: Vec<SocketAddr>,
    /// The first of them whose server may be alive, with leases, and when the dial had found another.
    /// From then on, that one is in quarantine, as after a restart.
    pub(super) silent: Option<(SocketAddr, TimerInstant)>,
}

/// The last primary that a client has used.
pub(super) struct UsedPrimary {
    pub(super) address: SocketAddr,
    /// Empty if the server hides it.
    pub(super) info: ServerInfo,
    /// The addresses that the client has used, and left on its detour, each with the run id that it had there.
    left: HashMap<SocketAddr, String>,
}

/// The result of a search among addresses.
enum Outcome {
    /// A primary has answered, or has refused the handshake.
    Final(Result<Greeted, NodeFault>),
    /// None leads to a primary. This is the result of the first.
    Useless(Result<Greeted, NodeFault>),
}

impl Dialler {
    /// Greets the first of the `addresses` that answers as a primary. If none does, the result is that of
    /// the first, whose server may only be starting.
    pub(super) async fn choose_address(
        &self,
        endpoint: &Endpoint,
        addresses: Addresses,
        better_than: Option<HandshakeMode>,
    ) -> Result<Greeted, NodeFault> {
        // A new client would get no lock at another address until its quarantine has ended.
        let grace = if self.is_new() && self.watch.has_quarantine() {
            GRACE_BEFORE_QUARANTINE
        } else {
            Duration::ZERO
        };

        let (Outcome::Final(greeted) | Outcome::Useless(greeted)) =
            self.search(endpoint, addresses, better_than, grace).await;
        greeted
    }

    /// Greets the first address that accepts a connection, and searches the others if that one is of no use.
    /// Even if it is silent, it may answer until the `grace` has ended. The others get none.
    #[inline(never)]
    fn search<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        addresses: Addresses,
        better_than: Option<HandshakeMode>,
        grace: Duration,
    ) -> Cold<'a, Outcome> {
        Box::pin(async move {
            let end_of_grace = Instant::now() + grace;
            let mut greeting = self.greet(endpoint, &addresses, better_than);
            let first = tokio::select! {
                biased;
                first = &mut greeting => first,
                Some(next) = self.pass_silence(endpoint, &addresses, better_than) => {
                    // Like a lookup, this does not count against the dial's timeout: `next` may be far away.
                    match Lookups::wait_for(timeout_at(end_of_grace, greeting)).await {
                        Ok(first) if self.has_answered(&addresses) => first,
                        // An address that closes after a silence may have leases too.
                        _ => return Outcome::Final(Ok(next)),
                    }
                }
            };
            let first = first.map_err(|fault| addresses.locate_refused_certificate(fault));
            if !self.is_useless(&first, &addresses) {
                return Outcome::Final(first);
            }
            let Some(others) = addresses.others() else {
                return Outcome::Useless(first);
            };

            let searching = self.search(endpoint, others, better_than, Duration::ZERO);
            match self.lookups.timeout(OTHERS_TIMEOUT, searching).await {
                Some(Outcome::Final(Ok(next))) => match addresses.accepted() {
                    Some(closing) if !self.has_answered(&addresses) => Outcome::Final(
                        self.pass_closing(closing, &addresses, next)
                            .map_or(first, Ok),
                    ),
                    _ => Outcome::Final(Ok(next)),
                },
                Some(Outcome::Final(Err(other))) => Outcome::Final(first.map_err(|fault| {
                    let remark = format!(" (at its other address: {})", other.message().cause());
                    fault.reworded(|message| message.followed_by(remark))
                })),
                Some(Outcome::Useless(_)) | None => Outcome::Useless(first),
            }
        })
    }

    /// Returns true if a handshake has found a replica, or an address that closes without any reply. A primary
    /// that refuses it, as one does while it loads, may have leases.
    fn is_useless(&self, greeted: &Result<Greeted, NodeFault>, addresses: &Addresses) -> bool {
        let Some(former_primary) = &self.former_primary else {
            return match greeted {
                Ok(greeted) => greeted.grants_no_locks,
                Err(_) => !self.has_answered(addresses) || addresses.is_replica(),
            };
        };

        // This dialler only probes a former primary. It wants that server even as a replica, and while it restarts.
        match greeted {
            Ok(greeted) => greeted.grants_no_locks && greeted.run_id() != former_primary,
            Err(_) => !self.has_answered(addresses) && !self.has_used(addresses.accepted()),
        }
    }

    /// Returns a primary at another address, once the first has accepted a connection and stays silent.
    ///
    /// SAFETY RULE (protocol §5): with the failover guard, skipping an address starts no quarantine. So such a client
    /// skips a silent address only on the way to the server that it has used.
    async fn pass_silence(
        &self,
        endpoint: &Endpoint,
        addresses: &Addresses,
        better_than: Option<HandshakeMode>,
    ) -> Option<Greeted> {
        let is_guarded = self.address.failover.is_possible();
        if self.former_primary.is_some() || (is_guarded && self.is_new()) {
            return None;
        }

        let silent = loop {
            sleep(DIAL_AGAIN).await;
            if let Some(address) = addresses.accepted() {
                break address;
            }
        };
        let searched = self
            .search(endpoint, addresses.others()?, better_than, Duration::ZERO)
            .await;
        let Outcome::Final(Ok(mut next)) = searched else {
            return None;
        };
        if !self.may_leave(silent, &next) || (is_guarded && !self.has_used_run(next.run_id())) {
            return None;
        }

        // If one server has stalled behind both addresses, they answer together.
        sleep(HEAD_START).await;
        next.detour.passed.push(silent);
        next.detour.silent = Some((silent, TimerInstant::now()));
        Some(next)
    }

    /// Returns `next` if the client may go on to it. A port forwarder also closes while its server restarts.
    ///
    /// SAFETY RULE (protocol §5): the client returns only if other clients may have stayed with that address: if it
    /// has used it, or has spoken TLS with it. Otherwise it would leave a holder behind that has skipped it for good.
    fn pass_closing(
        &self,
        closing: SocketAddr,
        addresses: &Addresses,
        mut next: Greeted,
    ) -> Option<Greeted> {
        let is_used = self.has_used(Some(closing));
        let has_left = |used: &UsedPrimary| used.left.contains_key(&closing);
        let was_used = is_used || self.used_primary.lock().as_ref().is_some_and(has_left);
        if was_used || addresses.0.lock().has_spoken_tls {
            next.detour.passed.push(closing);
        }
        // Without a run id, a client cannot tell whether it has left its server.
        if next.run_id().is_empty() && is_used {
            next.detour.silent = Some((closing, TimerInstant::now()));
        }
        self.may_leave(closing, &next).then_some(next)
    }

    /// SAFETY RULE (protocol §5): a client leaves an address that it has used only for the same server, or for
    /// its successor. On any other, a lease could be granted that is still held on the first. A server that has
    /// started since may be the same one, but nothing proves that.
    fn may_leave(&self, address: SocketAddr, next: &Greeted) -> bool {
        match (&*self.used_primary.lock(), &next.server_info) {
            (Some(used), Some(info)) if used.address == address => {
                info.facts.shares_history_with(&used.info.facts)
            }
            _ => true,
        }
    }

    /// Returns true if the last primary may go on granting beside the `new` one, which is neither that process nor
    /// its successor. An address that has led to the last primary itself is exempt, because that may have restarted.
    pub(super) fn leaves_a_primary(&self, new: &Dialled) -> bool {
        let (Some(used), Some(info)) = (&*self.used_primary.lock(), &new.server_info) else {
            return false;
        };
        let former_run = new.address.and_then(|address| used.left.get(&address));
        former_run.is_none_or(|run_id| run_id != used.info.run_id())
            && !info.facts.shares_history_with(&used.info.facts)
    }

    /// Records the server that the client uses from now on, if that is a primary.
    pub(super) fn record_primary(&self, dialled: &Dialled) {
        let Some(address) = dialled.address.filter(|_| !dialled.grants_no_locks) else {
            return;
        };
        let mut used = self.used_primary.lock();
        let mut left = used.take().map_or_default(|mut last| {
            last.left
                .insert(last.address, last.info.run_id().to_owned());
            last.left
        });
        left.retain(|address, _| dialled.detour.passed.contains(address));
        *used = Some(UsedPrimary {
            address,
            info: dialled.server_info.clone().unwrap_or_default(),
            left,
        });
    }

    /// SAFETY RULE (protocol §5): for a new client, a refused certificate counts as a reply. Clients that connected
    /// before it was replaced may hold leases at that address. Any other client knows which server it wants.
    fn has_answered(&self, addresses: &Addresses) -> bool {
        addresses.has_reply() || (self.is_new() && addresses.0.lock().has_refused_certificate)
    }

    fn is_new(&self) -> bool {
        self.used_primary.lock().is_none()
    }

    fn has_used_run(&self, run_id: &str) -> bool {
        let used = self.used_primary.lock();
        !run_id.is_empty() && used.as_ref().is_some_and(|it| it.info.run_id() == run_id)
    }

    fn has_used(&self, address: Option<SocketAddr>) -> bool {
        self.used_primary.lock().as_ref().map(|it| it.address) == address
    }
}

/// The addresses that one handshake may use, and what it has seen of them.
#[derive(Default)]
pub(crate) struct Addresses(Mutex<State>);

#[derive(Default)]
struct State {
    /// If there are any, the name's other addresses are left out.
    permitted: Vec<SocketAddr>,
    /// True if the lookup has found a [remote](is_remote) address, even one that is left out.
    has_remote_address: bool,
    /// True if the lookup has found several addresses, with those that are left out.
    has_several: bool,
    /// In the order in which they are tried. Empty before the lookup.
    candidates: Vec<SocketAddr>,
    /// The address that has accepted the handshake's latest connection.
    accepted: Option<SocketAddr>,
    /// What the server has sent on each of its connections.
    received: Vec<FirstBytes>,
    /// True if its reply to HELLO has said so, which even a replica that is loading gives.
    is_replica: bool,
    /// True if an address has completed a TLS handshake.
    has_spoken_tls: bool,
    /// True if either side has refused the other's certificate.
    has_refused_certificate: bool,
}

impl Addresses {
    /// Returns the addresses for a handshake that may use only these `candidates`.
    pub(super) fn only(candidates: Vec<SocketAddr>) -> Self {
        Self(Mutex::new(State {
            candidates,
            ..State::default()
        }))
    }

    /// Returns the addresses for a handshake that may use only the `permitted` ones, and only while the name has
    /// them. Without any, it may use all.
    pub(super) fn among(permitted: &[SocketAddr]) -> Self {
        Self(Mutex::new(State {
            permitted: permitted.to_vec(),
            ..State::default()
        }))
    }

    /// Records the addresses that a lookup has `found`, and returns the candidates among them.
    pub(super) fn record_lookup(&self, mut found: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let mut state = self.0.lock();
        state.has_remote_address = found.iter().copied().any(is_remote);
        state.has_several = found.len() > 1;
        let permitted = &state.permitted;
        found.retain(|address| permitted.is_empty() || permitted.contains(address));
        found
    }

    /// Returns the candidates, unless the name has yet to be looked up.
    pub(super) fn candidates(&self) -> Option<Vec<SocketAddr>> {
        let candidates = &self.0.lock().candidates;
        (!candidates.is_empty()).then(|| candidates.clone())
    }

    /// Records that `address`, which is one of `candidates`, has accepted a connection.
    pub(super) fn record_connection(
        &self,
        address: SocketAddr,
        candidates: Vec<SocketAddr>,
        received: &FirstBytes,
    ) {
        let mut state = self.0.lock();
        state.candidates = candidates;
        state.accepted = Some(address);
        state.received.push(received.clone());
    }

    pub(super) fn accepted(&self) -> Option<SocketAddr> {
        self.0.lock().accepted
    }

    pub(super) fn has_remote_address(&self) -> bool {
        self.0.lock().has_remote_address
    }

    #[cfg(feature = "tls")]
    pub(super) fn record_tls(&self) {
        self.0.lock().has_spoken_tls = true;
    }

    /// Records the `error` that has ended a connection, on which the server has sent these `first` bytes.
    pub(super) fn record_error(&self, error: &io::Error, first: &[u8]) {
        self.0.lock().has_refused_certificate |= is_certificate_refused(error, first);
    }

    /// Adds the address to the handshake's `fault`, if a certificate was refused at one of several. Other tools
    /// may reach another address by the same name, and show nothing wrong.
    fn locate_refused_certificate(&self, fault: NodeFault) -> NodeFault {
        let state = self.0.lock();
        let is_ambiguous = state.has_refused_certificate && state.has_several;
        let Some(address) = state.accepted.filter(|_| is_ambiguous) else {
            return fault;
        };

        fault.reworded(|message| {
            let located = Message::new(format!("{} (at {address})", message.cause()));
            match message.fix() {
                Some(fix) => located.with_fix(fix),
                None => located,
            }
        })
    }

    pub(super) fn record_role(&self, is_replica: bool) {
        self.0.lock().is_replica = is_replica;
    }

    fn is_replica(&self) -> bool {
        self.0.lock().is_replica
    }

    /// True if the handshake has received at least one byte, apart from those of TLS itself.
    pub(super) fn has_reply(&self) -> bool {
        self.0
            .lock()
            .received
            .iter()
            .any(|it| !it.read().is_empty())
    }

    /// Returns the addresses for a handshake that skips the accepted one. `None` if no address has
    /// accepted a connection, or if there is no other.
    pub(super) fn others(&self) -> Option<Self> {
        let accepted = self.accepted()?;
        let mut candidates = self.candidates()?;
        candidates.retain(|address| *address != accepted);
        if candidates.is_empty() {
            return None;
        }
        Some(Self(Mutex::new(State {
            candidates,
            has_remote_address: self.has_remote_address(),
            has_several: true,
            ..State::default()
        })))
    }
}

/// macOS gives its loopback interface this address too, and older versions list it for `localhost`. Any other
/// link-local address belongs to a network card, which neighbours can reach.
const LINK_LOCAL_LOOPBACK: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// Short enough for a wait of 50 ms to get its lock beside a dead first address.
const HEAD_START: Duration = Duration::from_millis(20);

/// How long a new client waits for a silent first address, if leaving it starts a quarantine.
const GRACE_BEFORE_QUARANTINE: Duration = Duration::from_secs(2);

/// The time for a name's other addresses, if its first is useless. After that, the dial still has time
/// to report what is wrong with the first.
const OTHERS_TIMEOUT: Duration = Duration::from_millis(1_500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_comes_first_and_then_the_lowest_address_of_the_resolver_s_first_family() {
        let [own, low, high, six] = ["127.0.1.1:1", "10.0.0.4:1", "10.0.0.7:1", "[fd00::1]:1"]
            .map(|it| it.parse().unwrap());

        assert_eq!(in_fixed_order(vec![high, low, six]), [low, high, six]);
        assert_eq!(in_fixed_order(vec![six, high, low]), [six, low, high]);
        assert_eq!(in_fixed_order(vec![six, low, own]), [own, six, low]);
    }
}
