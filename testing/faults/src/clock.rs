//! The clock of a client whose process may be stopped. Its timers then fire when it continues.

use redsync::clock::{Clock, Instant, Sleep};
use redsync_simulation::SimulatedClock;

use crate::scenario::{Scenario, millis};

#[derive(Debug)]
pub(crate) struct ProcessClock {
    pub(crate) clock: SimulatedClock,
    pub(crate) scenario: Scenario,
    pub(crate) client: usize,
}

impl Clock for ProcessClock {
    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn wall_micros(&self) -> u64 {
        self.clock.wall_micros()
    }

    fn may_stand_still(&self) -> bool {
        self.clock.may_stand_still()
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        let due = deadline.as_nanos().div_ceil(1_000_000);
        let stopped = self.scenario.next_run(self.client, due) - due;
        self.clock.sleep_until(deadline + millis(stopped))
    }
}
