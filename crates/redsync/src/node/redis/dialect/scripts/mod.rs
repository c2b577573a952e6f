//! Contains the Lua scripts that run on the server. Each `.lua` file has a header with its keys,
//! arguments and reply.
//!
//! Redis has no `require`, so shared code is in `lib/`, and a script names it in a line such as
//! `--#include lib/fence.lua: counter_at, is_fence`. The client replaces that line with the file,
//! once per process. The names after the colon are the file's locals that the script uses. A file
//! in `lib/` includes nothing; its header says what must precede it.
//!
//! A [`LeaseScript`] has a variant in `ledger/`, for servers that may evict keys. The variant names the
//! script's leases and tokens, and includes the script.
//!
//! Each script declares every key that it uses except the ledger, the lease first: proxies choose the shard by it,
//! and Dragonfly refuses other keys. Each works in Lua 5.1 and 5.4, and takes a score as a text or
//! as a number.

use std::sync::{LazyLock, OnceLock};

use super::client::{Command, Effect};
use super::keys::Key;
use super::ledger::{LEDGER_IS_LAST_KEY, PRELUDES};

/// A script's source, and the SHA-1 by which the server knows it.
#[derive(Debug)]
pub(crate) struct Script {
    source: String,
    hash: [u8; 40],
    effect: Effect,
}

/// A script that touches leases. It has no method that sends it, so that no call can skip the ledger:
/// see [`Ledger::call`](super::ledger::Ledger::call).
#[derive(Debug)]
pub(crate) struct LeaseScript {
    effect: Effect,
    /// The file without the ledger, and the file with it.
    files: [&'static str; 2],
    /// One for each of [`PRELUDES`], and then the one without the ledger.
    variants: [OnceLock<Script>; PRELUDES.len() + 1],
}

/// Declares the scripts that touch leases, each with its effect and its file, and then the others.
macro_rules! scripts {
    ({$($lease:ident, $effect:ident: $lease_file:literal;)*} $($name:ident: $file:literal $(, $prelude:expr)?;)*) => {
        $(pub(crate) static $lease: LeaseScript = LeaseScript {
            effect: Effect::$effect,
            files: [include_str!($lease_file), include_str!(concat!("ledger/", $lease_file))],
            variants: [const { OnceLock::new() }; PRELUDES.len() + 1],
        };)*
        $(pub(crate) static $name: LazyLock<Script> =
            LazyLock::new(|| Script::new(Effect::None, &[$($prelude,)? include_str!($file)]));)*

        const FILES: &[(&str, &str)] = &[
            $(($lease_file, include_str!($lease_file)),)*
            $((concat!("ledger/", $lease_file), include_str!(concat!("ledger/", $lease_file))),)*
            $(($file, include_str!($file)),)*
        ];
    };
}

scripts! {
    {
        ACQUIRE, Grants: "acquire.lua";
        ACQUIRE_CHECKED, Grants: "acquire_checked.lua";
        ACQUIRE_FENCED, Grants: "acquire_fenced.lua";
        ACQUIRE_SHARED, Grants: "acquire_shared.lua";
        BATCH, Grants: "batch.lua";
        DELETE, None: "delete.lua";
        DISPLACE, None: "displace.lua";
        ENTER, Queues: "enter.lua";
        EXTEND, Grants: "extend.lua";
        EXTEND_SHARED, Grants: "extend_shared.lua";
        RELEASE, None: "release.lua";
        RELEASE_SHARED, None: "release_shared.lua";
        INSPECT, None: "inspect.lua";
        HOLDERS, None: "holders.lua";
        OFFER, None: "offer.lua";
        LIST, None: "list.lua";
    }
    LEDGER_ACCESS: "ledger/access.lua";
    LEDGER_NAMES: "ledger/names.lua", LEDGER_IS_LAST_KEY;
    LEDGER_SWEEP: "ledger/sweep.lua", LEDGER_IS_LAST_KEY;
    INFO: "info.lua";
    SPREAD: "spread.lua";
    ECHO: "echo.lua";
    PROBE: "probe.lua";
    DENIALS: "denials.lua";
    PERMITTED_NAMES: "permitted_names.lua";
    DATE: "date.lua";
    MARKER: "marker.lua";
    MARKER_ACCESS: "marker_access.lua";
    RUN_ID: "run_id.lua";
}

/// The files that an include line can name, besides whole scripts.
const LIB: [(&str, &str); 14] = [
    ("lib/clock.lua", include_str!("lib/clock.lua")),
    ("lib/entry.lua", include_str!("lib/entry.lua")),
    ("lib/expiry.lua", include_str!("lib/expiry.lua")),
    ("lib/fence.lua", include_str!("lib/fence.lua")),
    ("lib/hand_over.lua", include_str!("lib/hand_over.lua")),
    ("lib/ledger.lua", include_str!("lib/ledger.lua")),
    ("lib/permissions.lua", include_str!("lib/permissions.lua")),
    ("lib/queue.lua", include_str!("lib/queue.lua")),
    ("lib/raise.lua", include_str!("lib/raise.lua")),
    (
        "lib/read_with_ledger.lua",
        include_str!("lib/read_with_ledger.lua"),
    ),
    ("lib/readers.lua", include_str!("lib/readers.lua")),
    ("lib/release_body.lua", include_str!("lib/release_body.lua")),
    ("lib/wake.lua", include_str!("lib/wake.lua")),
    ("lib/with_ledger.lua", include_str!("lib/with_ledger.lua")),
];

impl LeaseScript {
    /// Returns the variant that begins with this one of the [`PRELUDES`], or the one without the ledger.
    #[inline]
    pub(super) fn variant(&self, prelude: Option<usize>) -> &Script {
        let [plain, with_ledger] = self.files;
        self.variants[prelude.unwrap_or(PRELUDES.len())].get_or_init(|| match prelude {
            Some(number) => Script::new(self.effect, &[PRELUDES[number], with_ledger]),
            None => Script::new(self.effect, &[plain]),
        })
    }

    /// True if the script may grant or extend a lease, or queue a waiter.
    pub(crate) fn may_grant(&self) -> bool {
        self.effect != Effect::None
    }

    /// True if the script only looks at leases.
    pub(super) fn only_reads(&self) -> bool {
        [&INSPECT, &HOLDERS, &LIST]
            .into_iter()
            .any(|script| std::ptr::eq(script, self))
    }
}

impl Script {
    fn new(effect: Effect, files: &[&str]) -> Self {
        let mut source = String::new();
        for file in files {
            assemble(file, &mut source);
        }
        let mut hash = [0; 40];
        let digest = sha1_smol::Sha1::from(&source).digest();
        hash.copy_from_slice(digest.to_string().as_bytes());
        Self {
            source,
            hash,
            effect,
        }
    }

    /// Returns the command that loads the script into the server's cache without running it.
    pub(crate) fn load(&self) -> Command {
        Command::new("SCRIPT").arg("LOAD").arg(&self.source)
    }

    /// Returns a call that a server also runs while it pauses writes, as in a planned failover. Servers
    /// before Redis 7 refuse it.
    pub(super) fn read_only_call(&self, keys: &[Key<'_>]) -> Command {
        let source = ["#!lua flags=no-writes,allow-stale\n", &self.source];
        call_command("EVAL", source.concat().as_bytes(), keys)
    }

    /// Returns the start of a call, up to the number of keys.
    pub(crate) fn head(&self, needs_source: bool) -> Command {
        let (verb, script) = if needs_source {
            ("EVAL", self.source.as_bytes())
        } else {
            ("EVALSHA", self.hash.as_slice())
        };
        Command::with_room(verb, 2, script.len()).arg(script)
    }

    /// Returns the command that runs the cached script on `keys`. The caller adds the arguments.
    pub(crate) fn by_hash(&self, keys: &[Key<'_>]) -> Command {
        call_command("EVALSHA", &self.hash, keys).with_effect(self.effect)
    }

    /// Returns the command that runs the script from its source, which also caches it. The caller
    /// adds the arguments.
    pub(crate) fn by_source(&self, keys: &[Key<'_>]) -> Command {
        call_command("EVAL", self.source.as_bytes(), keys).with_effect(self.effect)
    }
}

/// Appends `file` with its includes to `source`. Strips comments and indentation: they are half of
/// the bytes that each new connection sends, and that both sides hash.
fn assemble(file: &str, source: &mut String) {
    for line in file.split_inclusive('\n').map(str::trim_ascii_start) {
        if !line.starts_with("--") {
            source.push_str(line);
        } else if let Some((included, _)) = parse_include(line) {
            assemble(included, source);
        }
    }
}

/// Reads an include line. Returns the included file's text, and the list of names.
fn parse_include(line: &str) -> Option<(&'static str, &str)> {
    let rest = line.strip_prefix("--#include ")?.trim_ascii_end();
    let (path, names) = rest.split_once(": ").unwrap_or((rest, ""));
    let Some((_, included)) = LIB.iter().chain(FILES).find(|(known, _)| *known == path) else {
        unreachable!(
            "the scripts are constants, and a unit test resolves all their includes: {path}"
        );
    };
    Some((included, names))
}

// Inlined, so that the verb and the length of a hash are constants.
#[inline(always)]
fn call_command(verb: &str, script: &[u8], keys: &[Key<'_>]) -> Command {
    // Room for a token and a few numbers.
    const ARGUMENTS: (usize, usize) = (5, 120);
    // The keys of a lock are its name with a suffix.
    const SUFFIX: usize = 24;
    let bytes = keys
        .first()
        .map_or_default(|[start, name, _]| keys.len() * (start.len() + name.len() + SUFFIX));
    let command = Command::with_room(
        verb,
        2 + keys.len() + ARGUMENTS.0,
        script.len() + 1 + bytes + ARGUMENTS.1,
    );

    let mut command = command.arg(script).number(keys.len() as u64);
    for key in keys {
        command = command.joined(key);
    }
    command
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn an_include_line_names_exactly_the_locals_that_the_script_uses() {
        for (path, file) in FILES {
            let code = file
                .lines()
                .filter(|line| !line.trim_start().starts_with("--"));
            let outside_of_strings = code.flat_map(|line| line.split('\'').step_by(2));
            let used: BTreeSet<_> = outside_of_strings.flat_map(words).collect();
            for (included, names) in file.lines().filter_map(parse_include) {
                let declarations = included
                    .lines()
                    .filter_map(|line| line.strip_prefix("local "));
                let locals =
                    declarations.flat_map(|line| words(line.split(['=', '(']).next().unwrap()));
                let needed = locals.filter(|local| *local != "function" && used.contains(local));
                assert_eq!(
                    words(names).collect::<BTreeSet<_>>(),
                    needed.collect(),
                    "{path}"
                );
            }
        }
    }

    fn words(text: &str) -> impl Iterator<Item = &str> {
        text.split(|letter: char| !letter.is_alphanumeric() && letter != '_')
            .filter(|word| !word.is_empty())
    }
}
