//! Turns error replies and broken connections into faults, with messages for an operator. `refused`
//! chooses the message and the remedy for each error code. It also classifies the error, by its
//! text where servers and proxies share no code, before the password is redacted from that text.

use std::io;

use crate::node::fault::{Origin, Refusal, is_transient};
use crate::node::redis::config::account::Account;
use crate::node::redis::wire::{ErrorReply, KEYLESS, RequestError, Value};
use crate::node::{NodeFault, Remedy};
use crate::protocol::words::{Message, Topic, clean};

/// Returns the fault for a connection that broke before the login was answered, so the server has
/// applied nothing. `first` holds the first bytes that it sent.
pub(crate) fn connect_fault(
    broken: &RequestError,
    first: &[u8],
    has_tls: bool,
    account: &Account,
) -> NodeFault {
    if is_closed(broken) && first.is_empty() && !has_tls {
        let hint = "the server closed the connection without an answer; it may expect TLS \
                    (rediss://), or not be a Redis server";
        return NodeFault::unreachable(format!("cannot connect: {hint}"));
    }
    socket_fault(&broken.cause, first, has_tls, account)
}

/// Returns true if the peer has closed the connection.
pub(crate) fn is_closed(broken: &RequestError) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(
        broken.cause.kind(),
        BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof
    )
}

/// Returns true if TLS has failed because either side does not accept the other's certificate or key.
#[cfg(feature = "tls")]
pub(crate) fn is_certificate_refused(error: &io::Error, first: &[u8]) -> bool {
    use crate::node::redis::config::tls::Failure;
    !matches!(
        Failure::from_io_error(error, first),
        None | Some(Failure::NoTls)
    )
}

#[cfg(not(feature = "tls"))]
pub(crate) const fn is_certificate_refused(_: &io::Error, _: &[u8]) -> bool {
    false
}

pub(crate) fn speaks_tls_fault() -> NodeFault {
    cannot_connect(SPEAKS_TLS.into())
}

fn cannot_connect(reason: Message) -> NodeFault {
    NodeFault::unreachable_with(&reason.preceded_by("cannot connect: ")).with_remedy(Remedy::Node)
}

const SPEAKS_TLS: &str = "the server speaks TLS: write rediss:// in place of redis:// \
                          (keep any +sentinel or +cluster)";

/// Returns the fault for a failure to open the socket or to negotiate TLS.
pub(crate) fn socket_fault(
    error: &io::Error,
    first: &[u8],
    has_tls: bool,
    account: &Account,
) -> NodeFault {
    if let Some(what) = describe_foreign_peer(first, has_tls, account) {
        return cannot_connect(what);
    }

    let cause = tidy_io_message(&error.to_string());
    let fault = NodeFault::unreachable(format!("cannot connect: {}", account.redact(&cause)));

    #[cfg(feature = "tls")]
    if let Some(failure) = crate::node::redis::config::tls::Failure::from_io_error(error, first) {
        use crate::node::redis::config::tls::{Failure, SUPPORTED, unknown_issuer_fix};
        let (hint, remedy) = match failure {
            Failure::UnknownIssuer => {
                return fault
                    .with_fix(unknown_issuer_fix())
                    .with_remedy(Remedy::Node);
            }
            Failure::Distrusted(hint) => (hint, Remedy::Node),
            Failure::Refused(hint) => (hint, Remedy::Access),
            Failure::Unsupported => {
                let cause = "the server's certificate has an unsupported key or signature";
                return cannot_connect(Message::new(cause).with_fix(SUPPORTED));
            }
            Failure::NothingInCommon => {
                let cause =
                    "the server has no key or cipher that redsync supports (HandshakeFailure)";
                return NodeFault::unreachable(format!("cannot connect: {cause}"))
                    .with_fix(format!("{SUPPORTED}, and the default ciphers"));
            }
            Failure::NoTls => (
                "it does not speak TLS: write redis://, or name its TLS port \
                 (keep any +sentinel or +cluster)",
                Remedy::Node,
            ),
        };
        return fault.with_fix(hint).with_remedy(remedy);
    }

    with_os_error(fault, error)
}

fn with_os_error(fault: NodeFault, error: &io::Error) -> NodeFault {
    match error.raw_os_error() {
        // The operating system's message contains nothing from the server.
        Some(number) => fault.with_source(io::Error::from_raw_os_error(number)),
        None => fault,
    }
}

/// Returns the fault for a connection that broke before the reply arrived.
pub(crate) fn disconnect_fault(
    broken @ RequestError { is_sent, cause }: &RequestError,
) -> NodeFault {
    let message = format!(
        "the connection broke: {}",
        tidy_io_message(&cause.to_string())
    );
    let fault = if *is_sent {
        NodeFault::disconnected(message)
    } else {
        NodeFault::unreachable(message)
    };

    let fault = fault.with_reply_too_large(broken.is_reply_too_large());
    with_os_error(fault, cause)
}

/// Drops the `(os error N)` suffix, and lowers the first letter unless it starts an acronym.
fn tidy_io_message(text: &str) -> String {
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    match letters.next() {
        Some(first)
            if !first.is_uppercase() || !letters.as_str().starts_with(char::is_uppercase) =>
        {
            first.to_lowercase().chain(letters).collect()
        }
        _ => text.to_owned(),
    }
}

/// Returns a fault if the server cannot run scripts. `reply` is its reply to the no-op script.
///
/// Any other error may be about the script's key, or about the shard of that key. A lock has other
/// keys.
pub(crate) fn no_scripts(reply: &Value, account: &Account) -> Option<NodeFault> {
    let Value::Error(error) = reply else {
        return None;
    };

    let said = error
        .details()
        .split(", with args")
        .next()
        .unwrap_or_default();

    if !says_unsupported(&format!("{} {said}", error.code())) {
        return None;
    }

    let code = error.code();
    let said = clean(&account.redact(said), QUOTED);
    let message = "it does not run scripts, which locks need";
    Some(
        NodeFault::unreachable(message)
            .with_fix(format!(
                "load its Lua module, or start Garnet with both --lua and \
                 --lua-transaction-mode ({code} {said})"
            ))
            .with_remedy(Remedy::Node),
    )
}

/// Returns a fault if the user may not run scripts. `reply` is the reply to the no-op script.
pub(crate) fn scripts_denied(reply: &Value, account: &Account) -> Option<NodeFault> {
    let Value::Error(error) = reply else {
        return None;
    };
    if classify(error.code(), error.details()) != Refusal::CommandDenied {
        return None;
    }

    let user = account.acl_user();
    let message = format!("user {user} lacks permissions to take and release this lock (NOPERM)");
    let fault = NodeFault::refused("NOPERM", message)
        .with_fix(format!("add: ACL SETUSER {user} +eval +evalsha"));
    Some(fault.with_remedy(Remedy::Access).with_acl_command(true))
}

/// Returns true if an error says that the server lacks a command. Servers and proxies have no
/// common code for that.
fn says_unsupported(error: &str) -> bool {
    const WORDS: [&str; 9] = [
        "scripting engine",
        "unknown",
        "unsupported",
        "not support",
        "disabled",
        "not allowed",
        "not available",
        "invalid request",
        "keyless",
    ];
    let error = error.to_ascii_lowercase();
    WORDS.iter().any(|word| error.contains(word))
}

/// Returns true if the server has no Lua module, as Valkey 9.1 may.
pub(crate) fn lacks_lua(error: &ErrorReply) -> bool {
    // Other errors quote keys.
    error.code() == "ERR"
        && error
            .details()
            .starts_with("Could not find scripting engine")
}

/// Returns true if the server has refused the user or the password. Servers before Redis 6 and
/// proxies have no code for that.
pub(crate) fn is_login_refused(error: &ErrorReply) -> bool {
    let details = error.details().to_ascii_lowercase();
    ["WRONGPASS", "NOAUTH"].contains(&error.code()) || details.starts_with("invalid password")
}

/// Returns true if the server refuses all commands for a while.
pub(crate) fn is_unavailable(code: &str, detail: &str) -> bool {
    ["BUSY", "LOADING", "MASTERDOWN"].contains(&code) || detail.contains("max number of clients")
}

/// Fails if `reply` is a transient refusal, so that its caller learns nothing false from it.
pub(crate) fn unless_transient(reply: Value, account: &Account) -> Result<Value, NodeFault> {
    match reply {
        Value::Error(error) if is_transient(error.code()) => {
            Err(refused(error.code(), error.details(), account))
        }
        reply => Ok(reply),
    }
}

/// Returns true if the server lacks a command, or the user may not run it.
pub(crate) fn is_lasting_refusal(fault: &NodeFault) -> bool {
    is_command_refusal(fault) && refusal(fault) != Refusal::Other
}

/// Returns true if the server has refused one command, and may serve others.
pub(crate) fn is_command_refusal(fault: &NodeFault) -> bool {
    let is_login_fault = fault.code() == Some("NOAUTH")
        || (fault.remedy() == Some(Remedy::Access) && !is_denied(fault));

    fault.code().is_some() && refusal(fault) != Refusal::Transient && !is_login_fault
}

/// Returns true if the server refuses a command because its connection has subscribed to a channel.
/// RESP3 permits all commands there.
pub(crate) fn is_for_subscriptions_only(error: &ErrorReply) -> bool {
    // Errors quote keys, so one word is not enough.
    error.code() == "ERR"
        && ["UNSUBSCRIBE", "PING", "allowed"]
            .iter()
            .all(|word| error.details().contains(word))
}

/// Describes the peer by its first bytes, if it is not Redis.
fn describe_foreign_peer(first: &[u8], has_tls: bool, account: &Account) -> Option<Message> {
    const NO_REDIS: &str = "name the host and port of a Redis or Valkey server";
    let begins = |with: &str| first.starts_with(with.as_bytes());

    Some(match first {
        [] => return None,
        // A TLS alert or handshake record.
        [0x15 | 0x16, 0x03, ..] if has_tls => return None,
        [0x15 | 0x16, 0x03, ..] => SPEAKS_TLS.into(),
        [b'+' | b'-', ..] if has_tls => {
            "the server does not speak TLS: write redis://, or name its TLS port \
                 (keep any +sentinel or +cluster)"
                .into()
        }
        _ if begins("HTTP/") || begins("<") => {
            Message::new("a web server answers there, not a Redis server").with_fix(NO_REDIS)
        }
        _ if begins("SSH-") => {
            Message::new("an SSH server answers there, not a Redis server").with_fix(NO_REDIS)
        }
        _ if begins("ERROR\r\n") => {
            Message::new("the server there is not a Redis server; it may be memcached")
                .with_fix(NO_REDIS)
        }
        // The first bytes of RESP2 and RESP3 replies.
        [
            b'+' | b'-' | b':' | b'$' | b'*' | b'_' | b'%' | b'~' | b'#' | b',' | b'(' | b'='
            | b'!' | b'>' | b'|',
            ..,
        ] => {
            return None;
        }
        _ if has_tls => "the server does not speak TLS, and is not a Redis server".into(),
        _ => {
            let said = String::from_utf8_lossy(first);
            let said = clean(&account.redact(said.trim_end()), 40);
            Message::new(format!(
                "the server there is not a Redis server (it said \"{said}\")"
            ))
            .with_fix(NO_REDIS)
        }
    })
}

/// Turns an error reply into a fault that says what to do.
pub(crate) fn refused(code: &str, detail: &str, account: &Account) -> NodeFault {
    // Before Redis 7.0, the error of a command in a script is a part of the script's error.
    let code = match code {
        "ERR" if detail.contains(": WRONGTYPE ") => "WRONGTYPE",
        "ERR" if detail.starts_with("NOSCRIPT ") => "NOSCRIPT",
        code => code,
    };

    // Some errors quote the whole command, and with it the token or the password.
    let detail = detail
        .split_once(", with args")
        .map_or(detail, |(said, _)| said);
    // Only the beginning is shown, so the rest need not be searched for secrets.
    let end = detail
        .char_indices()
        .nth(1_000)
        .map_or(detail.len(), |(at, _)| at);
    let refusal = classify(code, &detail[..end]);
    let said = format!("{code} {}", account.redact(&detail[..end]));
    let said = clean(said.trim(), QUOTED);

    let (user, subject) = (account.acl_user(), account.subject());
    let is_unknown = detail.to_ascii_lowercase().starts_with("unknown command");
    let mut has_acl_command = false;
    let (message, remedy) = match code {
        "WRONGTYPE" => (
            Message::new("the key with this name holds something other than a lock").with_fix(
                "if it is other data, use another name or --prefix (Builder::prefix), but a \
                 hash may be a lock of Redisson, which must keep its name",
            ),
            None,
        ),
        "READONLY" => (
            Message::new("this server is a read-only replica")
                .with_fix("name its primary instead")
                .with_fix(UNDER_SENTINEL),
            None,
        ),
        "OOM" => (
            Message::new("the server is out of memory").with_fix(Topic::Settings.after(
                "keep the locks on another server; or raise maxmemory on it and its replicas, if \
                 their machines have the memory",
            )),
            None,
        ),
        "LOADING" => ("the server is still loading its data".into(), None),
        "MISCONF" => ("the server cannot write to its disk".into(), None),
        "NOREPLICAS" => (
            Message::new("too few replicas follow the server, so it refuses writes")
                .with_fix("start or add a replica"),
            None,
        ),
        "NOAUTH" => (
            Message::new("the server requires a password").with_fix(AS_LOGIN),
            Some(Remedy::Access),
        ),
        "WRONGPASS" => ("wrong user or password".into(), Some(Remedy::Access)),
        "ERR" if detail.starts_with("invalid password") => {
            ("wrong password".into(), Some(Remedy::Access))
        }
        "BUSY" => (
            "the server is busy with another program's script".into(),
            None,
        ),
        KEYLESS => ("this proxy does not support the command".into(), None),
        "DENIED" => (
            Message::new("the server refuses other machines (protected mode)").with_fix(
                Topic::Settings.after(
                    "connect from its own machine; or give it a password (requirepass), which locks \
                     out every client and replica that lacks it",
                ),
            ),
            Some(Remedy::Access),
        ),
        _ if refusal == Refusal::DatabaseDenied => {
            has_acl_command = true;
            let database = account.database;
            (
                Message::new(format!(
                    "{subject} lacks a permission to use database {database}"
                ))
                .with_fix(format!(
                    "append the databases that it must keep, because this replaces the list: ACL \
                 SETUSER {user} db={database}"
                )),
                Some(Remedy::Access),
            )
        }
        _ if is_denial(code, detail) => {
            let mut message = Message::new(format!("{subject} lacks a permission"));
            if let Some(command) = denied_command(detail) {
                has_acl_command = true;
                message = message
                    .followed_by(format!(" to run '{command}'"))
                    .with_fix(format!("add it: ACL SETUSER {user} +{command}"));
            }
            (message, Some(Remedy::Access))
        }
        "MOVED" => (
            Message::new(
                "this server is a member of a cluster, and another member keeps this name",
            )
            .with_fix(AS_CLUSTER),
            Some(Remedy::Node),
        ),
        // These are transient if a slot is moving or the cluster elects a primary. They last if no
        // cluster was ever set up.
        "ASK" | "TRYAGAIN" | "CLUSTERDOWN" => (
            Message::new("this server is a member of a cluster that cannot serve this name now")
                .with_fix(AS_CLUSTER),
            None,
        ),
        "CROSSSLOT" => (
            Message::new("this server is a member of a cluster").with_fix(AS_CLUSTER),
            Some(Remedy::Node),
        ),
        _ if detail.contains("max number of clients") => (
            Message::new("the server has reached its client limit").with_fix(Topic::Settings.after(
                "close connections that you do not need; or raise maxclients on it and its replicas, \
                 which takes more memory",
            )),
            None,
        ),
        _ if detail.contains("DB index") => (
            Message::new("the server has no database with the number in the URL")
                .with_fix("use a smaller number, or none"),
            Some(Remedy::Node),
        ),
        _ if detail.starts_with("SELECT is not allowed") => (
            Message::new("this server is a member of a cluster, which has only database 0")
                .with_fix("remove the number from the URL"),
            Some(Remedy::Node),
        ),
        "NOPROTO" => ("Redis 6 or later is needed".into(), Some(Remedy::Node)),
        _ if is_unknown && detail.to_ascii_uppercase().contains("HELLO") => {
            ("Redis 6 or later is needed".into(), Some(Remedy::Node))
        }
        _ if refusal == Refusal::ClusterDisabled => (
            Message::new("this server is not part of a cluster").with_fix("write redis://HOST"),
            Some(Remedy::Node),
        ),
        _ if is_unknown && detail.to_ascii_uppercase().contains("SENTINEL") => (
            Message::new("this is not a Sentinel")
                .with_fix("check the port, which is usually 26379"),
            Some(Remedy::Node),
        ),
        _ if is_unknown => (
            Message::new("the server lacks a command that locks need").with_fix(Topic::Settings.after(
                "is it a Redis or Valkey server? If so, use another one, or remove its \
                 rename-command line; that takes a restart, which loses unsaved data",
            )),
            Some(Remedy::Node),
        ),
        _ => ("the server refused".into(), None),
    };

    // The server's words belong to the cause. After the advice, they would look like part of a URL
    // or a command to copy.
    let mut quoting = Message::new(format!("{} ({said})", message.cause()));
    if let Some(fix) = message.fix() {
        quoting.push_fix(fix);
    }
    let fault = NodeFault::refused_with(code, &quoting)
        .with_refusal((refusal, find_origin(&detail[..end])))
        .with_acl_command(has_acl_command);
    match remedy {
        Some(remedy) => fault.with_remedy(remedy),
        None => fault,
    }
}

/// How many characters of a server's error a message quotes.
const QUOTED: usize = 200;

const AS_LOGIN: &str = "write it in the URL: redis://:PASSWORD@HOST, or redis://USER:PASSWORD@HOST";

pub(crate) const UNDER_SENTINEL: &str = "under Sentinel, write redis+sentinel://HOST:26379/NAME";
pub(crate) const AS_CLUSTER: &str = "write redis+cluster:// in place of redis:// \
                                     (rediss+cluster:// with TLS), and list the cluster once";

/// Returns true if the user lacks a permission. Within scripts, some versions send no code for
/// that.
pub(crate) fn is_denial(code: &str, detail: &str) -> bool {
    code == "NOPERM"
        || detail.contains("user executing the script")
        || detail.contains("ACL failure in script")
}

/// Finds `set` in `… no permissions to run the 'set' command`.
fn denied_command(detail: &str) -> Option<&str> {
    let (_, rest) = detail.split_once("run the '")?;
    let (command, _) = rest.split_once('\'')?;
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "|-_.".contains(letter);
    (command.len() < 40 && command.chars().all(is_plain)).then_some(command)
}

/// Returns the fault for a connection that broke before the first request.
pub(crate) fn disconnect_before_use(broken: &RequestError) -> NodeFault {
    disconnect_fault(&RequestError {
        is_sent: false,
        ..broken.clone()
    })
}

/// Returns true if the user may not run the command, whatever its keys are.
pub(crate) fn is_denied_command(fault: &NodeFault) -> bool {
    refusal(fault) == Refusal::CommandDenied
}

pub(crate) fn is_denied(fault: &NodeFault) -> bool {
    matches!(
        refusal(fault),
        Refusal::CommandDenied | Refusal::ArgumentDenied | Refusal::Denied
    )
}

/// Returns true if the user lacks a permission, and the server does not say which.
pub(crate) fn is_denied_without_reason(fault: &NodeFault) -> bool {
    refusal(fault) == Refusal::Denied
}

pub(crate) fn is_cluster_disabled(fault: &NodeFault) -> bool {
    refusal(fault) == Refusal::ClusterDisabled
}

pub(crate) fn origin(fault: &NodeFault) -> Origin {
    class_of(fault).1
}

fn refusal(fault: &NodeFault) -> Refusal {
    class_of(fault).0
}

/// Returns the class of `fault`. A fault from a program's own client has only its message to go by.
fn class_of(fault: &NodeFault) -> (Refusal, Origin) {
    fault.refusal().unwrap_or_else(|| {
        let detail = fault.to_string();
        (
            classify(fault.code().unwrap_or_default(), &detail),
            find_origin(&detail),
        )
    })
}

fn find_origin(detail: &str) -> Origin {
    if detail.contains("-OOM ") {
        Origin::FirstWrite
    } else if detail.contains("script") {
        Origin::Script
    } else {
        Origin::Command
    }
}

fn classify(code: &str, detail: &str) -> Refusal {
    if is_denial(code, detail) {
        // All have the same code. Servers say "run the 'del' command" or "run this command".
        if detail.contains("run th") {
            Refusal::CommandDenied
        } else if detail.contains("access database") {
            Refusal::DatabaseDenied
        } else if detail.contains("access") {
            Refusal::ArgumentDenied
        } else {
            Refusal::Denied
        }
    } else if is_unavailable(code, detail) {
        Refusal::Transient
    } else if detail.contains("cluster support disabled") {
        Refusal::ClusterDisabled
    } else if code == KEYLESS || says_unsupported(&format!("{code} {detail}")) {
        Refusal::Unsupported
    } else {
        Refusal::Other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(code: &str, detail: &str) -> String {
        let account = Account::new(Some("ann"), Some("hunter2"), None);
        refused(code, detail, &account).to_string()
    }

    #[test]
    fn a_quoted_error_contains_no_password_and_no_command() {
        assert_eq!(
            said("WRONGPASS", "'hunter2' is wrong"),
            "wrong user or password (WRONGPASS '***' is wrong)"
        );
        assert_eq!(
            said(
                "ERR",
                "unknown command `HELLO`, with args beginning with: `3`, `AUTH`, `ann`, `hunter2`"
            ),
            "Redis 6 or later is needed (ERR unknown command `HELLO`)"
        );
        let long = said("ERR", &"x".repeat(3_000_000));
        assert!(long.len() < 300, "{}", long.len());
        assert_eq!(
            said("ERR", "a\u{1b}[2J\u{7}\nb"),
            r"the server refused (ERR a\u{1b}[2J\u{7}\nb)"
        );
    }

    #[test]
    fn a_denied_command_is_named_with_its_acl_rule() {
        let text = said(
            "NOPERM",
            "User ann has no permissions to run the 'script|load' command",
        );
        assert!(text.ends_with("ACL SETUSER ann +script|load"), "{text}");
        let text = said("NOPERM", "no permissions to run the 'x\u{1b}y' command");
        assert!(!text.contains("ACL SETUSER"), "{text}");
    }

    #[test]
    fn the_class_of_an_error_does_not_depend_on_the_password() {
        for (code, detail, class) in [
            (
                "NOPERM",
                "no permissions to run the 'del' command",
                Refusal::CommandDenied,
            ),
            (
                "ERR",
                "The user executing the script can't access a key",
                Refusal::ArgumentDenied,
            ),
            ("ERR", "max number of clients reached", Refusal::Transient),
            ("ERR", "unknown command 'INFO'", Refusal::Unsupported),
        ] {
            for password in detail.split(' ') {
                let account = Account::new(Some("ann"), Some(password), None);
                assert_eq!(
                    refusal(&refused(code, detail, &account)),
                    class,
                    "{password}"
                );
            }
            assert_eq!(refusal(&NodeFault::refused(code, detail)), class);
        }
    }

    #[test]
    fn the_origin_of_an_error_does_not_depend_on_its_wording_here() {
        let account = Account::new(Some("scripts"), Some("script"), None);
        for (code, detail, expected) in [
            ("NOPERM", "no permissions to access a key", Origin::Command),
            ("NOPERM", "ACL failure in script: a key", Origin::Script),
            ("ERR", "@user_script: 9: -OOM command", Origin::FirstWrite),
        ] {
            assert_eq!(origin(&refused(code, detail, &account)), expected);
            assert_eq!(origin(&NodeFault::refused(code, detail)), expected);
        }
    }

    #[test]
    fn faults_that_pass_need_no_remedy() {
        let account = Account::default();
        for code in [
            "LOADING",
            "MASTERDOWN",
            "READONLY",
            "CLUSTERDOWN",
            "TRYAGAIN",
            "ASK",
            "OOM",
            "MISCONF",
            "BUSY",
        ] {
            assert_eq!(
                refused(code, "for a moment", &account).remedy(),
                None,
                "{code}"
            );
        }
        assert_eq!(
            refused("ERR", "max number of clients reached", &account).remedy(),
            None
        );
    }
}
