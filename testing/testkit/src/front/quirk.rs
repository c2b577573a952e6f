//! The ways in which a server may differ from a whole Redis, and what each does to commands and
//! replies.

use std::time::UNIX_EPOCH;

use crate::resp::Frame;

/// One difference from a whole Redis. A [`Front`](crate::Front) combines any number of them.
///
/// A command's name is in capitals, and may include a subcommand: `"CLUSTER MYID"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quirk {
    /// Answers a command with this error, which begins with its code. Scripts can still call the
    /// command.
    Refuses(&'static str, &'static str),
    /// Answers a command with this text.
    Answers(&'static str, &'static str),
    /// Closes the connection at this command.
    ClosesAt(&'static str),
    /// INFO lacks this field, in scripts too.
    InfoWithout(&'static str),
    /// INFO lacks the section with this heading, such as `Replication`, in scripts too.
    InfoWithoutSection(&'static str),
    /// INFO shows another value in this field, in scripts too.
    InfoShows(&'static str, &'static str),
    /// INFO ends with this further line, such as `garnet_version:1.0`. Scripts do not see it.
    InfoAdds(&'static str),
    /// INFO has only the section `Server`. Scripts see all of it.
    InfoOfServerOnly,
    /// The second field of `TIME` is the whole time in microseconds. Scripts see the true fields.
    WholeTimeInMicros,
    /// `TIME` answers with two integers instead of two texts. Scripts get texts.
    TimeAsIntegers,
    /// INFO shows the seconds since 1970 as `uptime_in_seconds`. Scripts see the true uptime.
    TimeOfDayAsUptime,
    /// INFO shows each replica without an offset, and 240 writes behind. Scripts see the true lag.
    LagInWrites,
    /// `SCAN` ignores `COUNT` if it has a `TYPE`, and returns all keys at once.
    ScanWithTypeIgnoresCount,
    /// `SET` refuses a `PX` above 2³¹ − 1, in scripts too. `PEXPIRE` has no such limit.
    PxOf32Bits,
    /// In scripts, `SET` silently shortens a `PXAT` to this many milliseconds from now.
    CapsExpiryAt(u64),
    /// Scripts run in database 0, whatever the connection has selected.
    ScriptsInDatabaseZero,
    /// In scripts, this key expires just before a `PEXPIRE` reaches it, once in each script.
    ExpiresBeforePexpire(&'static str),
    /// In scripts, each `SET` of this key fails.
    FailsToSet(&'static str),
    /// Scripts may not call this command.
    BarsInScripts(&'static str),
    /// Scripts may use only the keys that they declare.
    DeclaredKeysOnly,
    /// Refuses scripts that declare no key.
    ScriptsNeedAKey,
    /// Scripts get the scores of sorted sets as numbers instead of text.
    ScoresAsNumbers,
    /// Scripts have `table.unpack` and no `unpack`, as in Lua 5.4. Its integers are not imitated.
    NoGlobalUnpack,
    /// In scripts, `%d` has 32 bits, as in a 32-bit build of Redis.
    IntegersOf32Bits,
    /// Refuses all scripts.
    LuaOff,
    /// Sends a channel's messages as plain arrays, also after `HELLO 3`.
    MessagesAsArrays,
    /// Calls a sharded message `message`, as Redis 7.0.0 does.
    ShardedMessagesAsPlain,
    /// Refuses other commands on a connection that has subscribed, also after `HELLO 3`.
    OnlyListensAfterSubscribe,
    /// Answers `SET … NX GET` with nil, also if the key exists.
    SetNxGetAnswersNil,
    /// `PUBLISH` delivers its message but counts no receiver, in scripts too.
    PublishCountsZero,
}

/// What a front does instead of passing a command on.
pub(super) enum Interception {
    Error(&'static str),
    Close,
}

impl Quirk {
    pub(super) fn objection(
        self,
        command: &[Vec<u8>],
        has_subscribed: bool,
    ) -> Option<Interception> {
        let is_any = |names: &[&str]| names.iter().any(|name| is(command, name));
        let error = match self {
            Self::ClosesAt(name) if is(command, name) => return Some(Interception::Close),
            Self::Refuses(name, error) if is(command, name) => error,
            Self::ScriptsNeedAKey
                if is_any(&SCRIPTS) && command.get(2).is_some_and(|keys| keys == b"0") =>
            {
                "ERR Lua scripts without any input keys are not supported."
            }
            Self::PxOf32Bits
                if is(command, "SET")
                    && option(command, "PX").is_some_and(|at| {
                        String::from_utf8_lossy(&command[at])
                            .parse::<i32>()
                            .is_err()
                    }) =>
            {
                "ERR value is not an integer or out of range."
            }
            Self::LuaOff if is_any(&SCRIPTS) || is(command, "SCRIPT") => {
                "ERR This instance has Lua scripting support disabled"
            }
            Self::OnlyListensAfterSubscribe
                if has_subscribed && !is_any(&["SUBSCRIBE", "UNSUBSCRIBE", "PING", "QUIT"]) =>
            {
                "ERR only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT allowed in this context"
            }
            _ => return None,
        };
        Some(Interception::Error(error))
    }

    /// Changes the server's reply to `command`.
    pub(super) fn change(self, command: &[Vec<u8>], reply: Frame) -> Frame {
        let has = |option: &[u8]| {
            command
                .iter()
                .skip(3)
                .any(|word| word.eq_ignore_ascii_case(option))
        };
        match self {
            Self::Answers(name, text) if is(command, name) => Frame::bulk(text.as_bytes()),
            _ if reply.is_error() => reply,
            Self::SetNxGetAnswersNil if is(command, "SET") && has(b"NX") && has(b"GET") => {
                Frame::line("$-1")
            }
            Self::PublishCountsZero if is(command, "PUBLISH") => Frame::line(":0"),
            Self::WholeTimeInMicros if is(command, "TIME") => {
                let [seconds, micros] =
                    [0, 1].map(|at| String::from_utf8_lossy(&reply.elements[at].text));
                let fields = [seconds.to_string(), format!("{seconds}{micros:0>6}")];
                Frame::array(fields.map(|field| Frame::bulk(field.as_bytes())).into())
            }
            Self::TimeAsIntegers if is(command, "TIME") => {
                let integer = |field: &Frame| {
                    Frame::line(&format!(":{}", String::from_utf8_lossy(&field.text)))
                };
                Frame::array(reply.elements.iter().map(integer).collect())
            }
            _ if !is(command, "INFO") => reply,
            Self::InfoOfServerOnly => {
                let info = String::from_utf8_lossy(&reply.text);
                let server = info
                    .split_inclusive("\r\n\r\n")
                    .find(|section| section.starts_with("# Server"));
                Frame::bulk(server.unwrap_or_default().as_bytes())
            }
            Self::InfoAdds(line) => Frame::bulk(&[&reply.text, line.as_bytes(), b"\r\n"].concat()),
            Self::LagInWrites => {
                let changed = |line: &str| match line.split_once(",offset=") {
                    Some((replica, _)) => format!("{replica},lag=240\r\n"),
                    None => line.to_owned(),
                };
                let info = String::from_utf8_lossy(&reply.text);
                Frame::bulk(
                    info.split_inclusive('\n')
                        .map(changed)
                        .collect::<String>()
                        .as_bytes(),
                )
            }
            Self::InfoWithout(field) => with_field(&reply, field, None),
            Self::InfoShows(field, value) => with_field(&reply, field, Some(value)),
            Self::TimeOfDayAsUptime => {
                let seconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
                with_field(&reply, "uptime_in_seconds", Some(&seconds.to_string()))
            }
            Self::InfoWithoutSection(heading) => {
                let (info, heading) = (
                    String::from_utf8_lossy(&reply.text),
                    format!("# {heading}\r\n"),
                );
                let sections = info.split_inclusive("\r\n\r\n");
                Frame::bulk(
                    sections
                        .filter(|section| !section.starts_with(&heading))
                        .collect::<String>()
                        .as_bytes(),
                )
            }
            _ => reply,
        }
    }
}

/// True if `command` begins with the words of `name`.
pub(super) fn is(command: &[Vec<u8>], name: &str) -> bool {
    let mut words = name.split(' ').enumerate();
    words.all(|(at, word)| {
        command
            .get(at)
            .is_some_and(|sent| sent.eq_ignore_ascii_case(word.as_bytes()))
    })
}

/// Returns the position of the word that follows the option `name`.
pub(super) fn option(command: &[Vec<u8>], name: &str) -> Option<usize> {
    (3..command.len()).find(|at| command[at - 1].eq_ignore_ascii_case(name.as_bytes()))
}

/// Replaces the value of a field of INFO, or removes the field.
fn with_field(info: &Frame, field: &str, value: Option<&str>) -> Frame {
    let changed = |line: &str| match line.split_once(':') {
        Some((name, _)) if name == field => value.map(|value| format!("{field}:{value}\r\n")),
        _ => Some(line.to_owned()),
    };
    let info: String = String::from_utf8_lossy(&info.text)
        .split_inclusive('\n')
        .filter_map(changed)
        .collect();
    Frame::bulk(info.as_bytes())
}

/// The commands that run a script.
pub(super) const SCRIPTS: [&str; 2] = ["EVAL", "EVALSHA"];
