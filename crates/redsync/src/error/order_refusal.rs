//! Defines why an order for a job is refused.

use std::fmt;

/// Why a retry, a skip or a pause of a job was refused. Nothing has changed.
///
/// `?` turns it into [`Error::OrderRefused`](crate::Error::OrderRefused):
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), redsync::Error> {
/// # let redsync = redsync::Redsync::connect(["memory:"]).await?;
/// use redsync::{Error, OrderRefusal, Ordered, Redsync};
///
/// async fn skip_invoices(redsync: &Redsync) -> Result<Ordered, Error> {
///     Ok(redsync.skip_job("lock:invoices").await??)
/// }
///
/// let skipped = skip_invoices(&redsync).await;
/// assert!(matches!(skipped, Err(Error::OrderRefused(OrderRefusal::UnknownJob))));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OrderRefusal {
    /// The nodes know no job of this name.
    UnknownJob,
    /// The job has a period, and so no scheduled time to skip.
    NoSchedule,
    /// The job's lock is held, so its run may yet succeed.
    Running,
    /// The job's last run has succeeded, and is on record.
    Succeeded,
    /// No job with a schedule has this name, and the nodes refuse the scan that would find one with a period.
    CannotScan,
}

impl fmt::Display for OrderRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnknownJob => "there is no such job",
            Self::NoSchedule => "the job has no scheduled times",
            Self::Running => "the job is running",
            Self::Succeeded => "the job's last run has succeeded",
            Self::CannotScan => "the nodes refuse SCAN, which it takes to find a job with a period",
        })
    }
}

impl std::error::Error for OrderRefusal {}
