//! A machine that calls the job, and whose work may fail or crash.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redsync::Once;
use redsync_testkit::secs;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::support::calendar::Calendar;
use crate::support::jobs::Memory;
use crate::support::scripted::{Kind, Scripted};

pub(super) struct Machine {
    pub(super) index: usize,
    pub(super) calendar: Calendar,
    pub(super) nodes: Vec<Scripted>,
    pub(super) cadence: Cadence,
    pub(super) at_most_once: bool,
    pub(super) memory: Option<Memory>,
    pub(super) work: Arc<Mutex<Work>>,
    pub(super) crash: Notify,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Cadence {
    Schedule(&'static str),
    Period(Duration),
}

/// What the next runs do, and what the earlier ones have done.
#[derive(Clone, Default)]
pub(super) struct Work {
    pub(super) succeeds: bool,
    pub(super) crashes_once: bool,
    pub(super) starts: Vec<Start>,
    /// True if the run that has started last has succeeded.
    pub(super) has_succeeded: bool,
    /// True if the last run has failed or crashed, and no operator has called it off since.
    pub(super) is_failing: bool,
    /// True if a pause was given after the last run had ended.
    pub(super) is_silenced: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Start {
    /// The scheduled time, or with a period that of the call.
    pub(super) time: u64,
    pub(super) machine: usize,
    pub(super) cadence: Cadence,
}

impl Machine {
    /// Returns the job of a new process, and its links to the nodes.
    pub(super) fn start(&self) -> (Once, Vec<Scripted>) {
        let link = |node: &Scripted| Scripted::around(node.clone(), self.calendar.clone());
        let links: Vec<_> = self.nodes.iter().map(link).collect();
        let client = self.calendar.client(&links);
        let mut job = match self.cadence {
            Cadence::Schedule(schedule) => client.once_at("job", schedule),
            Cadence::Period(period) => client.once("job", period),
        };
        if self.at_most_once {
            job = job.at_most_once();
        }
        if let Some(memory) = &self.memory {
            job = job.memory(memory.clone());
        }
        (job.expiry(secs(8)), links)
    }

    pub(super) async fn work(&self, time: Duration) -> Result<(), &'static str> {
        {
            let mut work = self.work.lock().unwrap();
            work.has_succeeded = false;
            work.starts.push(Start {
                time: time.as_secs(),
                machine: self.index,
                cadence: self.cadence,
            });
        }
        sleep(WORK).await;

        let (crashes, succeeds) = {
            let mut work = self.work.lock().unwrap();
            let crashes = std::mem::take(&mut work.crashes_once);
            (work.is_failing, work.is_silenced) = (crashes || !work.succeeds, false);
            work.has_succeeded = !work.is_failing;
            (crashes, work.succeeds)
        };
        if crashes {
            self.crash.notify_one();
            pending::<()>().await;
        }
        if succeeds { Ok(()) } else { Err("it fails") }
    }

    /// Returns whether `process` has ended without an error, or `None` after a crash.
    pub(super) async fn unless_crashed(
        &self,
        links: &[Scripted],
        process: impl Future<Output = Result<(), redsync::Error>>,
    ) -> Option<bool> {
        let mut process = Box::pin(process);
        tokio::select! {
            biased;
            ended = &mut process => return Some(ended.is_ok()),
            () = self.crash.notified() => {}
        }
        // A dead process releases nothing, so its lock must expire.
        for link in links {
            link.refuses_connection(&[Kind::Release]);
        }
        None
    }
}

pub(super) const WORK: Duration = Duration::from_secs(4);
