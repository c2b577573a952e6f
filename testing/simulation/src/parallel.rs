//! Runs many simulations at once. Each has one thread, and shares nothing with the others.

use std::panic::resume_unwind;
use std::thread;

/// Calls `run` for each of `inputs` on several threads, and returns the results in the same order.
pub fn in_parallel<T: Sync, R: Send>(inputs: &[T], run: impl Fn(&T) -> R + Sync) -> Vec<R> {
    thread::scope(|scope| {
        let threads: Vec<_> = inputs
            .chunks(inputs.len().div_ceil(THREADS).max(1))
            .map(|chunk| scope.spawn(|| chunk.iter().map(&run).collect::<Vec<R>>()))
            .collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}

/// More than a small machine has processors, because some simulations take much longer than others.
const THREADS: usize = 8;
