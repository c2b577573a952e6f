//! Time, in ticks of a second, as clients and nodes see it.

use std::time::Duration;

use redsync_proto::{Drift, DriftFactor, Expiry, Instant, QuarantineLength};

/// One step of time.
pub(crate) const TICK: Duration = Duration::from_secs(1);
const TICK_MICROS: u64 = 1_000_000;

/// What nodes' clocks show at tick 0: far enough from zero for clocks that are wrong.
const EPOCH: u64 = 1_000 * TICK_MICROS;

/// How long nodes keep counters: longer than any world lasts.
pub(crate) const RETENTION: Duration = Duration::from_secs(1_000);

pub(crate) fn ticks(count: u8) -> Duration {
    TICK * u32::from(count)
}

/// A client's clock at `tick`.
pub(crate) fn instant(tick: u8) -> Instant {
    Instant::default() + ticks(tick)
}

/// The length of the library's quarantine for leases whose expiry and drift add up to `ticks`, which must be at
/// least 1.
pub(crate) fn quarantine_length(ticks: u8) -> QuarantineLength {
    QuarantineLength::of(expiry(ticks), drift(expiry(ticks)))
}

/// The expiry that lasts for `ticks` together with its [`drift`].
pub(crate) fn expiry(ticks: u8) -> Expiry {
    const LEAST_DRIFT: Duration = Duration::from_millis(2);
    Expiry::new(TICK * u32::from(ticks) - LEAST_DRIFT).expect("a tick is longer than the drift")
}

/// The drift with a factor of zero.
pub(crate) fn drift(expiry: Expiry) -> Drift {
    let factor = DriftFactor::new(0.0).expect("zero is in the range");
    Drift::of(expiry, factor).expect("the expiry is longer than its drift")
}

/// A node's clock at `tick`.
pub(crate) fn micros(tick: u8) -> u64 {
    EPOCH + u64::from(tick) * TICK_MICROS
}

/// The instant on clients' clocks when nodes' clocks show `micros`.
pub(crate) fn instant_at(micros: u64) -> Instant {
    Instant::default() + Duration::from_micros(micros - EPOCH)
}

/// A wall clock at `tick` that is `offset` ticks ahead.
pub(crate) fn wall_micros(tick: u8, offset: i8) -> u64 {
    micros(tick).saturating_add_signed(i64::from(offset) * TICK_MICROS.cast_signed())
}
