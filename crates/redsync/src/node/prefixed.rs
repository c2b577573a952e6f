//! Implements a wrapper around a node that applies the client's key prefix.
//!
//! It adds the prefix to the name in each request, and strips it from each name that the node
//! returns or pushes. The rest of the client and its callers only see names without the prefix, so
//! no name can get it twice.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use super::{
    Acquired, Answer, Claim, ClientId, Entered, Extended, Grant, Holder, IfFree, Listed, Listener,
    Look, Node, NodeFault, Offer, Offered, Page, Place, Released, Remedy, Search, Succession,
    Uptime,
};
use crate::clock::TokioClock;
use crate::protocol::{InvalidOption, LockName, Losses, Pattern, ServerRun, Token};
use crate::sync::Mutex;

/// The prefix of all of a client's keys. It is not empty.
#[derive(Clone, Debug)]
pub(crate) struct Prefix(Arc<str>);

impl Prefix {
    /// Returns `None` for an empty text.
    pub(crate) fn new(text: &str) -> Result<Option<Self>, InvalidOption> {
        let bytes = text.len();
        let most = LockName::MAX_BYTES / 2;

        let reason = match LockName::RESERVED.iter().find(|part| text.contains(**part)) {
            Some(part) => format!("it contains {part:?}, which is not allowed in a lock's name"),
            None if bytes > most => format!("it has {bytes} bytes; the maximum is {most}"),
            None => return Ok((bytes > 0).then(|| Self(text.into()))),
        };
        Err(InvalidOption::new("prefix", reason))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the name under which nodes store the lock `name`.
    pub(crate) fn key(&self, name: &LockName) -> Result<LockName, InvalidOption> {
        name.with_prefix(&self.0)
    }

    /// Returns the pattern for the keys of the locks that match `pattern`, except for the locks of
    /// semaphores.
    fn plain_pattern(&self, pattern: &Pattern) -> Result<Pattern, InvalidOption> {
        let escaped = self.escaped();
        Pattern::new(format!("{escaped}{}", pattern.as_str()))
            .or_else(|_| Pattern::new(format!("{escaped}*")))
    }

    /// Returns the pattern for semaphore keys, which use their own name as a hash tag unless the
    /// prefix has one.
    fn semaphore_pattern(&self) -> Result<Pattern, InvalidOption> {
        let escaped = self.escaped();
        let pattern = if LockName::new(&self.0)?.has_hash_tag() {
            format!("{escaped}*:redsync:tagged:slot*")
        } else {
            format!("{{{escaped}*}}:redsync:slot*")
        };
        Pattern::new(pattern)
    }

    /// Returns the prefix with its glob characters escaped.
    fn escaped(&self) -> String {
        let escaped = |c: char| {
            matches!(c, '*' | '?' | '[' | ']' | '\\')
                .then_some('\\')
                .into_iter()
                .chain([c])
        };
        self.0.chars().flat_map(escaped).collect()
    }
}

/// A node, restricted to the keys that begin with a prefix.
pub(crate) struct Prefixed {
    node: Arc<dyn Node>,
    prefix: Prefix,
    /// The node does not keep its listeners alive.
    listeners: Mutex<Vec<Arc<dyn Listener>>>,
}

impl Prefixed {
    pub(crate) fn new(node: Arc<dyn Node>, prefix: Prefix) -> Self {
        Self {
            node,
            prefix,
            listeners: Mutex::default(),
        }
    }

    fn key(&self, name: &LockName) -> Result<LockName, NodeFault> {
        self.prefix.key(name).map_err(|invalid| refused(&invalid))
    }

    fn claim(&self, claim: &Claim) -> Result<Claim, NodeFault> {
        Ok(Claim {
            name: self.key(&claim.name)?,
            ..claim.clone()
        })
    }

    fn place(&self, place: &Place) -> Result<Place, NodeFault> {
        Ok(Place::new(
            self.claim(&place.claim)?,
            place.ticket,
            place.round,
        ))
    }

    /// Lists the plain locks first, and then those of semaphores.
    async fn page(&self, search: &Search, from: &str) -> Result<Page, NodeFault> {
        let (pass, from) = from.split_at_checked(1).unwrap_or((PLAIN, ""));
        let pattern = if pass == PLAIN {
            self.prefix.plain_pattern(&search.pattern)
        } else {
            self.prefix.semaphore_pattern()
        };
        let key_search = Search {
            pattern: pattern.map_err(|invalid| refused(&invalid))?,
            ..search.clone()
        };
        let Page {
            locks,
            next,
            omission,
        } = self.node.list(&key_search, from).await?;

        // The pattern for keys may match more than the caller's pattern, so filter again.
        let unprefix = |lock: Listed| {
            let name = lock.name.without_prefix(&self.prefix.0)?;
            search
                .pattern
                .matches(name.as_str())
                .then_some(Listed { name, ..lock })
        };

        let may_match_semaphores = search
            .pattern
            .as_str()
            .starts_with(['{', '*', '?', '[', '\\']);
        let next = match next {
            Some(next) => Some(format!("{pass}{next}")),
            None => (pass == PLAIN && may_match_semaphores).then(|| SEMAPHORES.to_owned()),
        };

        Ok(Page {
            locks: locks.into_iter().filter_map(unprefix).collect(),
            next,
            omission,
        })
    }
}

// A default method would pass a name on without the prefix.
#[deny(clippy::missing_trait_methods)]
impl Node for Prefixed {
    fn inner(&self) -> Option<&dyn Node> {
        Some(&*self.node)
    }

    fn identity(&self) -> Answer<'_, String> {
        self.node.identity()
    }

    fn connecting<'a>(&'a self, name: Option<&'a LockName>) -> Option<Answer<'a, ()>> {
        let Some(name) = name else {
            return self.node.connecting(None);
        };
        let key = self.key(name).ok()?;

        // The node's future borrows the key. So this call only checks for a connection, and the
        // block below, which owns the key, repeats it.
        drop(self.node.connecting(Some(&key))?);
        Some(Box::pin(async move {
            let Some(connecting) = self.node.connecting(Some(&key)) else {
                return Ok(());
            };
            connecting.await
        }))
    }

    fn uptime<'a>(&'a self, name: &'a LockName) -> Answer<'a, Uptime> {
        Box::pin(async move { self.node.uptime(&self.key(name)?).await })
    }

    fn replicate<'a>(&'a self, name: &'a LockName) -> Option<Answer<'a, ()>> {
        Some(Box::pin(async move {
            match self.node.replicate(&self.key(name)?) {
                Some(replicating) => replicating.await,
                None => Ok(()),
            }
        }))
    }

    fn losses<'a>(&'a self, name: &'a LockName) -> Option<Answer<'a, Losses>> {
        Some(Box::pin(async move {
            match self.node.losses(&self.key(name)?) {
                Some(asking) => asking.await,
                None => Ok(Losses::default()),
            }
        }))
    }

    fn may_fail_over(&self) -> bool {
        self.node.may_fail_over()
    }

    fn checking_primary(&self) -> Option<Answer<'_, ()>> {
        self.node.checking_primary()
    }

    fn server_run(&self) -> Option<ServerRun> {
        self.node.server_run()
    }

    fn has_kept_data(&self) -> Option<Answer<'_, bool>> {
        self.node.has_kept_data()
    }

    fn paused_clock(&self) -> Option<&OnceLock<Option<TokioClock>>> {
        self.node.paused_clock()
    }

    fn health_warnings(&self) -> Answer<'_, Vec<String>> {
        self.node.health_warnings()
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> Answer<'a, Acquired> {
        Box::pin(async move { self.node.acquire(&self.claim(claim)?).await })
    }

    fn extend<'a>(&'a self, claim: &'a Claim, if_free: IfFree) -> Answer<'a, Extended> {
        Box::pin(async move { self.node.extend(&self.claim(claim)?, if_free).await })
    }

    fn enter<'a>(&'a self, client: &'a ClientId, places: &'a [Place]) -> Answer<'a, Entered> {
        Box::pin(async move {
            let places = places
                .iter()
                .map(|place| self.place(place))
                .collect::<Result<Vec<_>, _>>()?;
            self.node.enter(client, &places).await
        })
    }

    fn yield_lease<'a>(&'a self, client: &'a ClientId, place: &'a Place) -> Answer<'a, Entered> {
        Box::pin(async move { self.node.yield_lease(client, &self.place(place)?).await })
    }

    fn release<'a>(
        &'a self,
        name: &'a LockName,
        token: &'a Token,
        succession: Succession,
    ) -> Answer<'a, Released> {
        Box::pin(async move { self.node.release(&self.key(name)?, token, succession).await })
    }

    fn recall(&self, name: &LockName, token: &Token, succession: Succession, age: Duration) {
        if let Ok(key) = self.key(name) {
            self.node.recall(&key, token, succession, age);
        }
    }

    fn offer<'a>(&'a self, client: &'a ClientId, offer: &'a Offer) -> Option<Answer<'a, Offered>> {
        let slots = offer.slots.iter().filter_map(LockName::slot_number);
        let offer = Offer::new(self.key(&offer.door).ok()?, offer.epoch, slots).ok()?;

        // An answer borrows its offer, so the future asks again.
        drop(self.node.offer(client, &offer)?);
        Some(Box::pin(async move {
            match self.node.offer(client, &offer) {
                Some(answer) => answer.await,
                None => Ok(Offered::Declined),
            }
        }))
    }

    fn inspect<'a>(&'a self, name: &'a LockName) -> Answer<'a, Look> {
        Box::pin(async move { self.node.inspect(&self.key(name)?).await })
    }

    fn holders<'a>(&'a self, names: &'a [LockName]) -> Option<Answer<'a, Vec<Option<Holder>>>> {
        let keys = names.iter().map(|name| self.key(name).ok());
        let keys: Vec<_> = keys.collect::<Option<_>>()?;

        // An answer borrows its names, so the future asks again.
        drop(self.node.holders(&keys)?);
        Some(Box::pin(async move {
            match self.node.holders(&keys) {
                Some(answer) => answer.await,
                None => Err(NodeFault::nonsense("the node no longer reads holders")),
            }
        }))
    }

    fn list<'a>(&'a self, search: &'a Search, from: &'a str) -> Answer<'a, Page> {
        Box::pin(self.page(search, from))
    }

    fn listen(&self, client: &ClientId, listener: Weak<dyn Listener>) {
        let listener: Arc<dyn Listener> = Arc::new(Unprefixed {
            listener,
            prefix: self.prefix.clone(),
        });
        self.node.listen(client, Arc::downgrade(&listener));
        self.listeners.lock().push(listener);
    }
}

impl fmt::Display for Prefixed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.node, f)
    }
}

impl fmt::Debug for Prefixed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.node, f)
    }
}

/// Forwards a node's pushes to the client, without the prefix in their names.
#[derive(Debug)]
struct Unprefixed {
    listener: Weak<dyn Listener>,
    prefix: Prefix,
}

impl Listener for Unprefixed {
    fn granted(&self, grant: Grant) {
        let listener = self.listener.upgrade();
        let name = grant.name.without_prefix(&self.prefix.0);
        if let (Some(listener), Some(name)) = (listener, name) {
            listener.granted(Grant { name, ..grant });
        }
    }

    fn freed(&self, name: LockName) {
        let listener = self.listener.upgrade();
        let name = name.without_prefix(&self.prefix.0);
        if let (Some(listener), Some(name)) = (listener, name) {
            listener.freed(name);
        }
    }

    fn interrupted(&self) {
        if let Some(listener) = self.listener.upgrade() {
            listener.interrupted();
        }
    }

    fn interrupted_for(&self, concerns: &dyn Fn(&LockName) -> bool) {
        if let Some(listener) = self.listener.upgrade() {
            listener.interrupted_for(&|name| self.prefix.key(name).is_ok_and(|key| concerns(&key)));
        }
    }
}

/// Returns the fault for a name or pattern that is invalid with the prefix. It has a remedy, so
/// callers do not retry.
fn refused(invalid: &InvalidOption) -> NodeFault {
    NodeFault::refused("PREFIX", invalid.to_string()).with_remedy(Remedy::Node)
}

/// The first letter of a listing's cursor says which pass it belongs to.
const PLAIN: &str = "p";
const SEMAPHORES: &str = "s";
