//! Draws the library's random numbers: tokens, ids, jitter and a semaphore's slots.
//!
//! They come from the thread's cryptographic generator. The project's simulations replace it, so
//! that a seed replays exactly. That needs the feature `_seeded-random`, and a call of
//! `with_random_seed`.

use rand::distr::{Distribution, StandardUniform};
use rand::{Rng, RngExt};

/// Returns bytes that no other client draws.
pub(crate) fn unique_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    #[cfg(feature = "_seeded-random")]
    if seeded::draw(|generator| generator.fill_bytes(&mut bytes)).is_some() {
        return bytes;
    }

    rand::rng().fill_bytes(&mut bytes);
    crate::fork::salt(&mut bytes);
    bytes
}

/// Returns any integer of the type, or a float in `0.0..1.0`.
pub(crate) fn number<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    draw(|generator| generator.random())
}

/// Returns one of `items`, or `None` if there are none.
#[cfg(feature = "redis")]
pub(crate) fn choose<T>(mut items: Vec<T>) -> Option<T> {
    if items.is_empty() {
        return None;
    }
    let length = items.len();
    Some(items.swap_remove(draw(|generator| generator.random_range(0..length))))
}

/// Returns `amount` different numbers in `0..length`.
pub(crate) fn sample(length: usize, amount: usize) -> Vec<usize> {
    draw(|generator| rand::seq::index::sample(generator, length, amount)).into_vec()
}

fn draw<T>(value: impl Fn(&mut dyn Rng) -> T) -> T {
    #[cfg(feature = "_seeded-random")]
    if let Some(value) = seeded::draw(&value) {
        return value;
    }
    value(&mut rand::rng())
}

#[cfg(feature = "_seeded-random")]
pub use self::seeded::with_random_seed;

#[cfg(feature = "_seeded-random")]
mod seeded {
    use std::cell::RefCell;
    use std::mem::DropGuard;

    use rand::rngs::Xoshiro256PlusPlus;
    use rand::{Rng, SeedableRng};

    /// Calls `simulation`, during which this thread's random numbers follow from `seed`. Its tokens
    /// are predictable, so its clients must not share their servers with others.
    pub fn with_random_seed<T>(seed: u64, simulation: impl FnOnce() -> T) -> T {
        let outer = GENERATOR.replace(Some(Xoshiro256PlusPlus::seed_from_u64(seed)));
        let _restore = DropGuard::new(outer, |outer| GENERATOR.set(outer));
        simulation()
    }

    pub(super) fn draw<T>(value: impl FnOnce(&mut dyn Rng) -> T) -> Option<T> {
        GENERATOR.with_borrow_mut(|generator| Some(value(generator.as_mut()?)))
    }

    thread_local! {
        static GENERATOR: RefCell<Option<Xoshiro256PlusPlus>> = const { RefCell::new(None) };
    }
}

#[cfg(all(test, feature = "_seeded-random"))]
mod tests {
    use super::*;

    #[test]
    fn bytes_repeat_only_within_a_simulation() {
        let draw = || {
            (
                with_random_seed(1, unique_bytes::<20>),
                unique_bytes::<20>(),
            )
        };
        let (first, second) = (draw(), draw());

        assert_eq!(first.0, second.0);
        assert_ne!(first.1, second.1);
    }
}
