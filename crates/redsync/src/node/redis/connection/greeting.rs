//! The *greeting*: the commands that follow the login in a new connection's first round trip, and what
//! their replies say about the server.

use super::dial::PROBE_KEY;
use super::handshake::{HandshakeMode, RawConnection};
use crate::node::NodeFault;
use crate::node::fault::is_transient;
use crate::node::redis::config::account::Account;
use crate::node::redis::dialect::client::{Command, Reply};
use crate::node::redis::dialect::faults::{
    disconnect_before_use, is_denial, no_scripts, scripts_denied,
};
use crate::node::redis::dialect::info::ServerInfo;
use crate::node::redis::dialect::ledger::{Eviction, Ledger};
use crate::node::redis::dialect::{replies, scripts};
use crate::node::redis::wire::Value;

/// The replies to the greeting. A section of INFO is empty if the server refuses it.
#[derive(Default)]
pub(super) struct Greeting {
    /// For [`ServerInfo::read`].
    pub(super) info: [String; 3],
    pub(super) command_stats: String,
    pub(super) statistics: String,
    info_refusal: Option<NodeFault>,
    /// The reply to `SCRIPT LOAD`, or with [`HandshakeMode::KeysOnly`] to the no-op script.
    script: Option<Value>,
    ledger: Option<Reply>,
    mode: HandshakeMode,
}

impl Greeting {
    /// Returns the commands. They fit into the ten segments that TCP sends before it waits for a reply.
    pub(super) fn commands() -> [Command; 7] {
        let [server, replication, memory] = ServerInfo::commands();
        [
            server,
            replication,
            memory,
            ServerInfo::command_stats(),
            // A process that is exiting has no time for a second round trip after NOSCRIPT.
            Ledger::Unneeded.load(&scripts::RELEASE),
            Command::new("INFO").arg("stats"),
            Ledger::question(&[]),
        ]
    }

    /// Reads the `answers` to the [commands](Self::commands), or to the one script that replaces them.
    pub(super) fn read(
        answers: Vec<Value>,
        mode: HandshakeMode,
        account: &Account,
    ) -> Result<Self, NodeFault> {
        let [
            server,
            replication,
            memory,
            command_stats,
            script,
            statistics,
            ledger,
        ] = match <[Value; 7]>::try_from(answers) {
            Ok(answers) => answers,
            Err(mut only_script) => {
                return Ok(Self {
                    script: only_script.pop(),
                    mode,
                    ..Self::default()
                });
            }
        };

        let reply = |answer: Value| Reply::read(answer, account);
        let text = |answer: Value| replies::text(reply(answer));
        let server = reply(server);
        Ok(Self {
            info_refusal: server.as_ref().err().cloned(),
            info: [replies::text(server)?, text(replication)?, text(memory)?],
            command_stats: text(command_stats)?,
            statistics: text(statistics).unwrap_or_default(),
            script: Some(script),
            ledger: reply(ledger).ok(),
            mode,
        })
    }

    /// Returns true if the server has said that the user may not run `CLIENT TRACKING`.
    pub(super) fn denies_tracking(&self) -> bool {
        matches!(&self.ledger, Some(Reply::Array(words)) if matches!(words.get(2), Some(Reply::Int(0))))
    }

    /// Returns true if the server has accepted `SCRIPT LOAD`.
    pub(super) fn has_loaded_script(&self) -> bool {
        self.mode != HandshakeMode::KeysOnly && matches!(self.script, Some(Value::Text(_)))
    }

    /// Decides whether the connection keeps the ledger.
    pub(super) async fn ledger(
        &self,
        open: &mut RawConnection,
        is_cluster: bool,
        account: &Account,
    ) -> Result<Ledger, NodeFault> {
        let [server, _, memory] = &self.info;
        let info = format!("{server}\n{memory}\n{}", self.statistics);
        let server = Eviction::read(&info, self.info_refusal.as_ref()).in_cluster(is_cluster);
        let ask = |question: Command| async move {
            if self.mode == HandshakeMode::KeysOnly {
                return Ok(Reply::Nil);
            }
            let reply = open.request(&question).await;
            Reply::read(reply.map_err(|it| disconnect_before_use(&it))?, account)
        };
        Ledger::choose(server, self.ledger.clone(), &[], ask).await
    }

    /// Fails if the server runs no scripts, because it would grant a lease and never release it.
    /// Returns true if it needs the source of each script.
    pub(super) async fn check_scripts(
        &self,
        open: &mut RawConnection,
        account: &Account,
    ) -> Result<bool, NodeFault> {
        let broken = |error| disconnect_before_use(&error);
        let (refusal, needs_sources) = match &self.script {
            Some(reply) if self.mode == HandshakeMode::KeysOnly => {
                (no_scripts(reply, account), true)
            }
            Some(Value::Error(error)) if !is_denial(error.code(), error.details()) => {
                let reply = open.request(&scripts::PROBE.by_source(&[PROBE_KEY])).await;
                (
                    no_scripts(&reply.map_err(broken)?, account),
                    !is_transient(error.code()),
                )
            }
            // The permissions of a named user are checked before its first grant.
            Some(Value::Error(_)) if !account.names_a_user() => {
                // By its hash, because `EVALSHA` is enough if another user has loaded the scripts.
                let reply = open.request(&scripts::PROBE.by_hash(&[PROBE_KEY])).await;
                (scripts_denied(&reply.map_err(broken)?, account), false)
            }
            _ => (None, false),
        };
        refusal.map_or(Ok(needs_sources), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greeting_fits_the_first_window_of_tcp_and_the_limits_before_a_login() {
        let words = Greeting::commands()
            .map(|command| command.parts().map(<[u8]>::len).collect::<Vec<_>>());

        assert!(words.iter().all(|command| command.len() <= 10));
        // Leaves room for the framing, the login and TLS.
        assert!(words.iter().flatten().sum::<usize>() <= 12_000);
    }
}
