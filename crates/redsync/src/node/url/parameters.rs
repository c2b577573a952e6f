//! Defines the parameters of a server's URL, under all the names that Redis clients use for them.
//!
//! One table serves all schemes, and connection strings. There are three kinds of parameters:
//! settings, tuning options of other clients, and features that redsync lacks. Tuning options are
//! ignored. The last kind is refused, because ignoring it could put a lock under another key, or
//! weaken TLS.

use std::collections::HashMap;

use crate::protocol::words::Message;

/// What a parameter means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meaning {
    Sets(Setting),
    /// `ssl=true` or `tls=insecure`.
    Tls,
    /// The opposite of [`Setting::Verification`].
    SkipsVerification,
    /// One more sentinel or member of a cluster.
    Host,
    /// A tuning option of another client, which is ignored.
    Tuning,
    /// The text says what to write instead.
    Refused(&'static str),
}

impl Meaning {
    /// Returns the table's spelling of `name`, and its meaning. Ignores case and the separators
    /// between words.
    pub(crate) fn lookup(name: &str) -> Option<(&'static str, Self)> {
        fn letters(name: &str) -> impl Iterator<Item = u8> {
            name.bytes()
                .filter(|byte| !b"_-.[]".contains(byte))
                .map(|byte| byte.to_ascii_lowercase())
        }

        TABLE.iter().find_map(|(meaning, names)| {
            let known = names
                .split_whitespace()
                .find(|known| letters(known).eq(letters(name)))?;
            Some((known, *meaning))
        })
    }
}

/// A setting of a URL. Several parts of the URL may give it, but only with the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Setting {
    Database,
    User,
    Password,
    PasswordFile,
    Protocol,
    Failover,
    Replicas,
    RestartGuard,
    /// The name under which sentinels monitor the primary.
    Primary,
    SentinelUser,
    SentinelPassword,
    SentinelPasswordFile,
    Tls,
    /// Whether the client checks the server's certificate.
    Verification,
    /// Whether that check includes the host's name.
    NameCheck,
    Authorities,
    Certificate,
    Key,
}

impl Setting {
    pub(crate) const fn is_password(self) -> bool {
        matches!(self, Self::Password | Self::SentinelPassword)
    }

    /// True for users and passwords. They may hold any character, and an empty one counts as
    /// absent.
    pub(crate) const fn is_login(self) -> bool {
        self.is_password() || matches!(self, Self::User | Self::SentinelUser)
    }

    /// Returns the canonical spelling of `value`. The error says which values are allowed.
    fn normalize(self, value: &str) -> Result<String, Message> {
        let word = value.to_ascii_lowercase();
        Ok(match (self, word.trim_prefix("cert_")) {
            (Self::Database, _) => value
                .parse::<u32>()
                .map_err(|_| "must be a database number")?
                .to_string(),
            (Self::Protocol, "2" | "resp2") => "2".to_owned(),
            (Self::Protocol, "3" | "resp3") => "3".to_owned(),
            (Self::Protocol, _) => return Err("must be 2 or 3".into()),
            // For a client, Python's `optional` is the same as `required`.
            (Self::Verification, "required" | "optional" | "full") => true.to_string(),
            (Self::Verification, "none") => false.to_string(),
            (Self::Verification, _) => switch(value)
                .ok_or_else(|| {
                    Message::new("must turn certificate verification fully on or fully off")
                        .with_fix("remove it, or write tls=insecure")
                })?
                .to_string(),
            (Self::Failover, _) => match switch(value) {
                Some(true) => "on".to_owned(),
                Some(false) => "off".to_owned(),
                None => value.to_owned(),
            },
            (Self::RestartGuard, _) if matches!(&*word, "on" | "off") => word,
            (Self::RestartGuard, _) => return Err("must be on or off".into()),
            (Self::Tls | Self::NameCheck, _) => switch(value).ok_or(SWITCH)?.to_string(),
            (
                Self::PasswordFile
                | Self::SentinelPasswordFile
                | Self::Authorities
                | Self::Certificate
                | Self::Key,
                "",
            ) => {
                return Err("must name a file".into());
            }
            _ => value.to_owned(),
        })
    }
}

/// The settings of a URL, each with the part of the URL that gave it.
#[derive(Default)]
pub(crate) struct Parameters(HashMap<Setting, (&'static str, String)>);

impl Parameters {
    /// Records `value` for `setting`. `source` is the parameter or other part of the URL that gave
    /// it. The error quotes no value.
    pub(crate) fn set(
        &mut self,
        setting: Setting,
        source: &'static str,
        value: &str,
    ) -> Result<(), Message> {
        if value.is_empty() && setting.is_login() {
            return Ok(());
        }

        let value = setting
            .normalize(value)
            .map_err(|values| values.preceded_by(format!("{source} ")))?;

        let entry = self
            .0
            .entry(setting)
            .or_insert_with(|| (source, value.clone()));
        match entry {
            (_, known) if *known == value => Ok(()),
            (other, _) if *other == source => {
                Err(Message::new(format!("it gives {source} two values")).with_fix("remove one"))
            }
            (other, _) => Err(contradiction(other, source)),
        }
    }

    pub(crate) fn value(&self, setting: Setting) -> Option<&str> {
        self.0.get(&setting).map(|(_, value)| value.as_str())
    }

    /// Returns the value of a setting that is on or off.
    pub(crate) fn switch(&self, setting: Setting) -> Option<bool> {
        self.value(setting).and_then(switch)
    }

    /// Finds the first of `settings` that is set, and returns the part of the URL that gave it.
    pub(crate) fn source(&self, settings: &[Setting]) -> Option<&'static str> {
        settings
            .iter()
            .find_map(|setting| Some(self.0.get(setting)?.0))
    }
}

/// Says that two parts of a URL cannot both hold.
pub(super) fn contradiction(one: &str, other: &str) -> Message {
    Message::new(format!("{one} and {other} contradict each other")).with_fix("remove one")
}

/// Lists redsync's own parameters, without those that only other clients' URLs have.
pub(crate) fn known_parameters() -> String {
    use Setting::{NameCheck, Primary, Verification};

    let own = TABLE.iter().filter_map(|(meaning, names)| match meaning {
        Meaning::Sets(Verification | NameCheck | Primary) => None,
        Meaning::Sets(_) | Meaning::Tls => names.split(' ').next(),
        _ => None,
    });
    format!("redsync takes {}", Vec::from_iter(own).join(", "))
}

/// Parses a value that is on or off.
pub(crate) fn switch(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" | "on" => Some(true),
        "false" | "0" | "no" | "off" => Some(false),
        _ => None,
    }
}

pub(crate) const SWITCH: &str = "must be true or false";

pub(crate) const AS_SENTINELS: &str =
    "write redis+sentinel://HOST,HOST/NAME, with the name from `sentinel monitor NAME`";

pub(crate) const AS_CLUSTER: &str = "for a cluster, write redis+cluster://HOST,HOST";

/// The first name of a row is redsync's own. The others are those of redis-py, go-redis, ioredis,
/// Lettuce, redis-rs, Celery, Predis, Symfony and StackExchange.Redis.
const TABLE: &[(Meaning, &str)] = &[
    (Meaning::Sets(Setting::Database), "db database dbindex virtual_host defaultDatabase"),
    (Meaning::Sets(Setting::User), "user username"),
    (Meaning::Sets(Setting::Password), "password pass auth"),
    (Meaning::Sets(Setting::PasswordFile), "password_file"),
    (Meaning::Sets(Setting::Protocol), "protocol"),
    (Meaning::Sets(Setting::Failover), "failover"),
    (Meaning::Sets(Setting::Replicas), "replicas"),
    (Meaning::Sets(Setting::RestartGuard), "restart_guard"),
    (Meaning::Tls, "tls ssl"),
    (Meaning::Sets(Setting::Authorities), "ca ssl_ca_certs ssl[cafile]"),
    (Meaning::Sets(Setting::Certificate), "cert ssl_certfile ssl[local_cert]"),
    (Meaning::Sets(Setting::Key), "key ssl_keyfile ssl[local_pk]"),
    (Meaning::Sets(Setting::Verification), "ssl_cert_reqs verifyPeer ssl[verify_peer]"),
    (Meaning::SkipsVerification, "skip_verify insecure_skip_verify"),
    (Meaning::Sets(Setting::NameCheck), "ssl_check_hostname ssl[verify_peer_name]"),
    (Meaning::Sets(Setting::SentinelUser), "sentinel_user sentinel_username"),
    (Meaning::Sets(Setting::SentinelPassword), "sentinel_password"),
    (Meaning::Sets(Setting::SentinelPasswordFile), "sentinel_password_file"),
    (Meaning::Sets(Setting::Primary), "master_name sentinelMasterId service_name sentinel_master redis_sentinel"),
    (Meaning::Host, "addr"),
// Timeouts and sockets.
    (
        Meaning::Tuning,
        "timeout dial_timeout read_timeout write_timeout read_write_timeout socket_timeout socket_connect_timeout
         connect_timeout command_timeout disconnectTimeout context_timeout_enabled family keepAlive socket_keepalive
         tcp_keepalive tcp_nodelay noDelay health_check_interval socket_read_size read_buffer_size write_buffer_size",
    ),
    // Retries.
    (
        Meaning::Tuning,
        "max_retries min_retry_backoff max_retry_backoff retry_on_timeout retry_on_error retry_interval max_redirects
         maxRetriesPerRequest enableOfflineQueue enableReadyCheck autoResubscribe autoResendUnfulfilledCommands",
    ),
    // Pools.
    (
        Meaning::Tuning,
        "pool_size pool_timeout pool_fifo max_connections min_idle_conns max_idle_conns max_active_conns
         max_concurrent_dials conn_max_idle_time conn_max_lifetime conn_max_lifetime_jitter idle_timeout
         idle_check_frequency max_conn_age persistent persistent_id lazy lazyConnect async_connect
         single_connection_client enableAutoPipelining",
    ),
    // What a client calls itself, how it decodes replies, and where it sends reads.
    (
        Meaning::Tuning,
        "client_name connectionName lib_name lib_version libraryName libraryVersion disable_identity identity_suffix
         alias decode_responses encoding encoding_errors stringNumbers showFriendlyErrorStack route_by_latency
         route_randomly",
    ),
    (
        Meaning::Refused("remove it, and begin each lock's name with the prefix"),
        "prefix keyPrefix global_keyprefix namespace",
    ),
    (Meaning::Refused("write redis://HOST:PORT, or redis+unix:///PATH for a socket"), "host port path scheme"),
    (Meaning::Refused(AS_CLUSTER), "cluster redis_cluster"),
    (Meaning::Refused(AS_SENTINELS), "sentinels service replication name"),
    (Meaning::Refused("remove it, because locks need the primary"), "read_only replica_only role"),
    (
        Meaning::Refused("name a file with the authorities, or with the server's own certificate: ca=FILE"),
        "ssl_ca_path ssl_ca_data ssl[allow_self_signed]",
    ),
    (
        Meaning::Refused("decrypt the key with `openssl pkey`, and name that file: key=FILE"),
        "ssl_password ssl[passphrase]",
    ),
    (
        Meaning::Refused("write the host as it appears in the certificate: rediss://HOST"),
        "servername sni sslHost ssl[peer_name] tls_server_name",
    ),
    (
        Meaning::Refused("remove it; rediss:// speaks TLS 1.2 or 1.3 from the first byte, and does \
                          not use OCSP"),
        "startTls ssl_min_version ssl_ciphers ssl_validate_ocsp ssl_validate_ocsp_stapled",
    ),
    (Meaning::Refused("for a password that changes, write password_file=PATH"), "credential_provider"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_has_two_meanings() {
        for (meaning, names) in TABLE {
            for name in names.split_whitespace() {
                assert_eq!(
                    Meaning::lookup(&name.to_uppercase()),
                    Some((name, *meaning))
                );
            }
        }
    }

    #[test]
    #[cfg(has_testkit)]
    fn the_manual_has_each_name_that_sets_something() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/urls.md");
        let page = std::fs::read_to_string(page).unwrap() + include_str!("../../manual/urls.md");
        let rows = TABLE
            .iter()
            .filter(|(meaning, _)| !matches!(meaning, Meaning::Tuning | Meaning::Refused(_)));
        for name in rows.flat_map(|(_, names)| names.split_whitespace()) {
            assert!(
                page.contains(&format!("`{name}`")) || page.contains(&format!("`{name}=")),
                "{name}"
            );
        }
    }
}
