//! Runs another library in a child process, an agent, and sends it commands as lines.
//!
//! [`Agent::end`] asks the process to end. Dropping the agent, also by a panic, kills it.

use std::error::Error;
use std::process::Stdio;
use std::str::FromStr;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

/// The command that starts a peer: `NAME=COMMAND`, split at blanks.
pub(crate) struct Peer {
    name: String,
    program: String,
    arguments: Vec<String>,
}

impl Peer {
    /// The peer's name in the report.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}

impl FromStr for Peer {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let refused = || format!("{line:?} is not NAME=COMMAND");
        let (name, command) = line.split_once('=').ok_or_else(refused)?;
        let mut words = command.split_whitespace().map(str::to_owned);
        match words.next() {
            Some(program) if !name.is_empty() => Ok(Self {
                name: name.to_owned(),
                program,
                arguments: words.collect(),
            }),
            _ => Err(refused()),
        }
    }
}

/// A running peer.
pub(crate) struct Agent {
    name: String,
    library: String,
    child: Child,
    commands: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
    /// True if an answer is outstanding or the process has ended. A later line could then belong to
    /// an earlier command.
    has_failed: bool,
}

/// A peer's answer to `lock`.
#[derive(Debug)]
pub(crate) enum LockAnswer {
    /// The peer holds the lock with this token.
    Holds(String),
    Taken,
}

/// A peer's answer to `extend` or `unlock`.
#[derive(Debug)]
pub(crate) enum Outcome {
    Done,
    Failed(String),
}

impl Agent {
    /// Starts a peer on the servers at `urls`, and waits until it is ready.
    pub(crate) async fn start(peer: &Peer, urls: &[String]) -> Result<Self, Box<dyn Error>> {
        let mut child = Command::new(&peer.program)
            .args(&peer.arguments)
            .args(urls)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("cannot start {}: {error}", peer.program))?;
        let (Some(commands), Some(answers)) = (child.stdin.take(), child.stdout.take()) else {
            return Err("the agent has no pipes".into());
        };
        let mut agent = Self {
            name: peer.name.clone(),
            library: String::new(),
            child,
            commands,
            answers: BufReader::new(answers).lines(),
            has_failed: false,
        };
        let greeting = agent.read_answer("start").await?;
        match greeting.strip_prefix("ready ") {
            Some(library) => library.clone_into(&mut agent.library),
            None => {
                return Err(format!(
                    "the {} agent is not ready: it said {greeting:?}",
                    agent.name
                )
                .into());
            }
        }
        Ok(agent)
    }

    /// The peer's library and its version.
    pub(crate) fn library(&self) -> &str {
        &self.library
    }

    /// Makes one attempt to take a lock.
    pub(crate) async fn lock(
        &mut self,
        name: &str,
        expiry: Duration,
    ) -> Result<LockAnswer, Box<dyn Error>> {
        let command = format!("lock {name} {}", expiry.as_millis());
        let answer = self.ask(&command).await?;
        match answer.split_once(' ') {
            Some(("ok", token)) => Ok(LockAnswer::Holds(token.to_owned())),
            None if answer == "taken" => Ok(LockAnswer::Taken),
            _ => Err(self.unexpected(&command, &answer)),
        }
    }

    /// Extends the peer's lock to `expiry` from now.
    pub(crate) async fn extend(
        &mut self,
        name: &str,
        expiry: Duration,
    ) -> Result<Outcome, Box<dyn Error>> {
        self.tell(&format!("extend {name} {}", expiry.as_millis()))
            .await
    }

    /// Releases the peer's lock.
    pub(crate) async fn unlock(&mut self, name: &str) -> Result<Outcome, Box<dyn Error>> {
        self.tell(&format!("unlock {name}")).await
    }

    /// Asks the process to end, and kills it after a timeout.
    pub(crate) async fn end(mut self) {
        if self.has_failed {
            // The failure has been reported already.
            let _ = self.child.kill().await;
            return;
        }
        let went = async {
            self.commands.write_all(b"quit\n").await?;
            self.child.wait().await
        };
        if !matches!(timeout(END_DEADLINE, went).await, Ok(Ok(_))) {
            eprintln!(
                "redsync-interop: the {} agent does not end; killing it",
                self.name
            );
            let _ = self.child.kill().await;
        }
    }

    async fn tell(&mut self, command: &str) -> Result<Outcome, Box<dyn Error>> {
        let answer = self.ask(command).await?;
        match answer.split_once(' ') {
            None if answer == "ok" => Ok(Outcome::Done),
            Some(("failed", why)) => Ok(Outcome::Failed(why.to_owned())),
            _ => Err(self.unexpected(command, &answer)),
        }
    }

    /// Sends a line and returns the answer. Not cancel safe: the agent is unusable afterwards.
    async fn ask(&mut self, command: &str) -> Result<String, Box<dyn Error>> {
        if self.has_failed {
            return Err(format!("the {} agent has failed earlier", self.name).into());
        }
        self.has_failed = true;
        let sent = self
            .commands
            .write_all(format!("{command}\n").as_bytes())
            .await;
        sent.map_err(|error| {
            format!(
                "cannot send {command:?} to the {} agent: {error}",
                self.name
            )
        })?;
        self.read_answer(command).await
    }

    async fn read_answer(&mut self, command: &str) -> Result<String, Box<dyn Error>> {
        self.has_failed = true;
        let agent = &self.name;
        match timeout(REPLY_DEADLINE, self.answers.next_line()).await {
            Ok(Ok(Some(answer))) => {
                self.has_failed = false;
                Ok(answer)
            }
            Ok(Ok(None)) => {
                Err(format!("the {agent} agent ended instead of answering {command:?}").into())
            }
            Ok(Err(error)) => {
                Err(format!("the {agent} agent's answer to {command:?}: {error}").into())
            }
            Err(_) => {
                let message = format!(
                    "the {agent} agent did not answer {command:?} within {REPLY_DEADLINE:?}; killing it"
                );
                let _ = self.child.start_kill();
                Err(message.into())
            }
        }
    }

    fn unexpected(&self, command: &str, answer: &str) -> Box<dyn Error> {
        format!(
            "the {} agent answered {command:?} with {answer:?}",
            self.name
        )
        .into()
    }
}

const REPLY_DEADLINE: Duration = Duration::from_secs(10);
const END_DEADLINE: Duration = Duration::from_secs(3);
