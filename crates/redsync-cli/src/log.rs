//! Writes to stderr from a dedicated thread. Callers put their texts into a bounded queue, which
//! drops the oldest text when it is full.
//!
//! SAFETY RULE (protocol §11): while a lock is held or awaited, nothing waits for stderr. A pipe
//! that nobody reads, or a terminal after Ctrl-S, would otherwise stop the renewal. stderr itself
//! stays blocking, because other processes share that flag.

use std::collections::VecDeque;
use std::io;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

/// Writes `text` to stderr, or queues it if stderr is full.
pub(crate) fn write(text: String) {
    let mut queue = queue();
    if !queue.has_writer {
        queue.has_writer = thread::Builder::new().spawn(write_queued).is_ok();
    }
    if !queue.has_writer {
        // The thread cannot start. Drops the text rather than block.
        if has_room(Some(Duration::ZERO)) {
            write_all(&text);
        }
        return;
    }

    let was_idle = queue.is_idle();
    if queue.texts.len() == MAX_QUEUED {
        queue.texts.pop_front();
    }
    queue.texts.push_back(text);
    CHANGED.notify_all();

    if was_idle {
        drop(CHANGED.wait_timeout_while(queue, WRITER_HEAD_START, |queue| !queue.is_idle()));
    }
}

/// Returns true if all texts are written.
pub(crate) fn is_idle() -> bool {
    queue().is_idle()
}

/// Waits until all texts are written. Call this before the process ends.
pub(crate) fn flush() {
    drop(CHANGED.wait_while(queue(), |queue| !queue.is_idle()));
}

/// Like [`flush`], but gives up if stderr is still full after `timeout`.
pub(crate) fn flush_unless_full(mut timeout: Duration) {
    loop {
        drop(CHANGED.wait_timeout_while(queue(), timeout, |queue| !queue.is_idle()));
        if is_idle() || !has_room(Some(Duration::ZERO)) {
            return;
        }
        timeout = WRITER_HEAD_START;
    }
}

struct Queue {
    texts: VecDeque<String>,
    has_writer: bool,
    is_writing: bool,
}

impl Queue {
    fn is_idle(&self) -> bool {
        self.texts.is_empty() && !self.is_writing
    }
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue {
    texts: VecDeque::new(),
    has_writer: false,
    is_writing: false,
});
static CHANGED: Condvar = Condvar::new();

fn queue() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The main function of the writer thread.
fn write_queued() {
    // After `stty tostop`, the kernel would stop redsync for a write from the background.
    let _ = SigSet::from(Signal::SIGTTOU).thread_block();

    loop {
        let mut waiting = queue();
        waiting.is_writing = false;
        CHANGED.notify_all();

        let waiting = CHANGED.wait_while(waiting, |queue| queue.texts.is_empty());
        let mut waiting = waiting.unwrap_or_else(PoisonError::into_inner);
        let text = waiting.texts.pop_front().unwrap_or_default();
        waiting.is_writing = true;
        drop(waiting);

        write_all(&text);
    }
}

/// Writes `text` to stderr. Ignores errors, because there is no other place to report them.
fn write_all(text: &str) {
    let mut bytes = text.as_bytes();
    while !bytes.is_empty() {
        match rustix::io::write(io::stderr(), bytes) {
            Ok(length @ 1..) => bytes = &bytes[length..],
            Err(Errno::INTR) => {}
            // Another process has made the pipe non-blocking.
            Err(Errno::AGAIN) => _ = has_room(None),
            _ => return,
        }
    }
}

/// Returns true if stderr accepts a line, or fails, `within` that time.
fn has_room(within: Option<Duration>) -> bool {
    let within = within.map(|within| Timespec::try_from(within).unwrap_or_default());
    let stderr = io::stderr();
    let mut events = [PollFd::new(&stderr, PollFlags::OUT)];
    poll(&mut events, within.as_ref()) != Ok(0)
}

/// How long a caller lets an idle writer work, so that a line comes before the output that follows
/// it, such as the command's.
const WRITER_HEAD_START: Duration = Duration::from_millis(10);

/// Beyond this many texts, the oldest are dropped. The manual states this value.
const MAX_QUEUED: usize = 1_000;
