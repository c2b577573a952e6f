//! Recognises a server of another cluster at the address of a former member (protocol §10).
//!
//! Kubernetes gives a dead pod's address to any other pod. Its slot map then lacks the known
//! node ids. But so does that of a cluster which was rebuilt behind the URL. So the client asks the
//! URL's hosts and the other members, and believes the server unless they contradict it.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::discovery::{IfSilent, Replies, query_all};
use crate::node::NodeFault;
use crate::node::redis::config::address::Members;
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::dialect::info::ServerInfo;
use crate::node::redis::dialect::slots::{HostAndPort, Member, SlotMap, slots_command};
use crate::node::redis::wire::Value;
use crate::runtime::cold::Cold;
use crate::sync::Mutex;

/// The servers of one cluster.
pub(crate) struct Membership {
    pub(crate) url: Members,
    /// All members in the latest slot map, including replicas.
    pub(crate) known: Mutex<Vec<Member>>,
    /// True once a member has said that it runs in cluster mode. Those of an imitated cluster do not.
    has_cluster_mode: AtomicBool,
}

impl Membership {
    pub(crate) fn new(url: Members) -> Self {
        Self {
            url,
            known: Mutex::default(),
            has_cluster_mode: AtomicBool::new(false),
        }
    }

    /// Returns the URL's hosts.
    pub(crate) fn seeds(&self) -> Vec<HostAndPort> {
        self.url
            .seeds
            .iter()
            .filter_map(Endpoint::host_and_port)
            .collect()
    }

    /// Returns the URL's hosts, and then the other known members.
    pub(crate) fn all_hosts(&self) -> Vec<HostAndPort> {
        let mut hosts = self.seeds();
        hosts.extend(self.all_but(&hosts));
        hosts
    }

    /// Returns the addresses of the known members, without the `excluded` ones.
    pub(crate) fn all_but(&self, excluded: &[HostAndPort]) -> Vec<HostAndPort> {
        let known = self.known.lock();
        let addresses = known.iter().map(|member| member.address.clone());
        addresses.filter(|it| !excluded.contains(it)).collect()
    }

    pub(crate) fn endpoint(&self, (host, port): &HostAndPort) -> Option<Endpoint> {
        self.url.seeds.first()?.at(host.clone(), *port).ok()
    }

    /// Asks `hosts` for the slot map. Returns the first that `is_wanted` accepts, with its sender, or
    /// else all replies.
    #[inline(never)]
    pub(crate) fn first_map<'a>(
        &'a self,
        hosts: &'a [HostAndPort],
        is_wanted: &'a (dyn Fn(&SlotMap) -> bool + Sync),
    ) -> Cold<'a, Result<(SlotMap, &'a HostAndPort), Replies>> {
        Box::pin(async move {
            let reachable = hosts.iter().filter_map(|it| Some((it, self.endpoint(it)?)));
            let (hosts, endpoints): (Vec<_>, Vec<_>) = reachable.unzip();
            let read = |answers: &Replies| {
                answers.iter().find_map(|(index, answer)| {
                    let map = SlotMap::read(answer.as_ref().ok()?, &hosts[*index].0)?;
                    is_wanted(&map).then_some((map, hosts[*index]))
                })
            };
            let (login, command) = ((&self.url.login, &self.url.account), slots_command());
            // SAFETY RULE (protocol §10): the URL's hosts are always believed, and a name's next address
            // may be in another cluster. A client that knows the members can ask those instead.
            let if_silent = match self.known.lock().is_empty() {
                true => IfSilent::AskOtherAddresses,
                false => IfSilent::Wait,
            };
            let answers = query_all(&endpoints, login, &command, if_silent, |it| {
                read(it).is_some()
            })
            .await;
            read(&answers).ok_or(answers)
        })
    }

    /// Fails if this `reply` to `CLUSTER SLOTS` shows that its `server` is in another cluster.
    ///
    /// SAFETY RULE (protocol §10): that cluster would grant locks that are held in this one.
    pub(crate) async fn refuse_stranger(
        &self,
        reply: &Value,
        server: &Endpoint,
    ) -> Result<(), NodeFault> {
        let sender = server.host_and_port().unwrap_or_default();
        match SlotMap::read(reply, &sender.0) {
            Some(map) if self.correction(&map, &sender).await.is_some() => Err(
                NodeFault::unreachable("that address belongs to another cluster now"),
            ),
            _ => Ok(()),
        }
    }

    /// Fails if `server` is in no cluster at all, unlike the other members. It would grant every lock.
    pub(crate) fn refuse_standalone(
        &self,
        shown: &ServerInfo,
        server: &Endpoint,
    ) -> Result<(), NodeFault> {
        let expects_cluster = self
            .has_cluster_mode
            .fetch_or(shown.facts.is_cluster, Relaxed);
        let is_seed = self
            .seeds()
            .contains(&server.host_and_port().unwrap_or_default());
        if expects_cluster && shown.facts.is_complete() && !shown.facts.is_cluster && !is_seed {
            return Err(NodeFault::unreachable(
                "that address belongs to a standalone server now",
            ));
        }
        Ok(())
    }

    /// If `map` is that of another cluster, returns this cluster's.
    #[inline(never)]
    pub(crate) fn correction<'a>(
        &'a self,
        map: &'a SlotMap,
        sender: &'a HostAndPort,
    ) -> Cold<'a, Option<SlotMap>> {
        Box::pin(async move {
            // A few ids prove nothing: a member that is removed keeps its id in its next cluster.
            let known = self.known.lock().clone();
            let is_familiar = |map: &SlotMap| {
                map.shared_ids(&known)
                    .is_none_or(|ids| 2 * ids > known.len())
            };
            let seeds = self.seeds();
            if is_familiar(map) || seeds.contains(sender) {
                return None;
            }

            // A member that has lost sight of half of the cluster shows only known ids. But so does a
            // half that was removed, so the URL's hosts get a moment to contradict it.
            let is_known_half = map
                .shared_ids(&known)
                .is_some_and(|ids| 2 * ids == known.len() && ids == map.members.len());
            let limit = if is_known_half {
                URL_HOSTS_HEAD_START
            } else {
                QUERY_TIMEOUT
            };

            // The addresses of other members may be reused too, so only a familiar map counts there.
            let others = self.all_but(&seeds);
            let of_others = async {
                tokio::join!(
                    self.first_map(&others, &is_familiar),
                    sleep(URL_HOSTS_HEAD_START)
                )
                .0
            };
            let own = async {
                tokio::select! {
                    biased;
                    Ok((own, _)) = self.first_map(&seeds, &|_| true) => Some(own),
                    Ok((own, _)) = of_others => Some(own),
                    else => None,
                }
            };
            let own = timeout(limit, own).await.ok()??;
            (map.shared_ids(&own.members) == Some(0)).then_some(own)
        })
    }
}

/// The URL's hosts decide if they answer within this time.
const URL_HOSTS_HEAD_START: Duration = Duration::from_millis(200);

/// Leaves a third of the timeout for connecting to the rest of a handshake.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
