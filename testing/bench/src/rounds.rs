//! Contestants that take turns on the same servers, and the medians of their rounds. A *contestant*
//! is a lock implementation under test, and a *round* is one timed run of it. A *pair* is one lock
//! and its unlock. Speed is in pairs per second, and CPU time is per pair.

use std::error::Error;
use std::time::{Duration, Instant};

use clap::Args;
use hdrhistogram::Histogram;
use redsync_testkit::RedisServer;
use serde_json::{Value, json};

use crate::contestant::Contestant;
use crate::load::{Load, Round, cpu_time_of};
use crate::report::Report;

/// The length of a measurement.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Rounds {
    /// Rounds of each contestant; the contestants take turns
    #[arg(long, default_value_t = 9)]
    pub(crate) rounds: usize,
    /// Length of a round in milliseconds
    #[arg(long, default_value_t = 700)]
    pub(crate) millis: u64,
}

/// The contestants, and the servers that all of them use.
#[derive(Clone, Copy)]
pub(crate) struct Contest<'a> {
    pub(crate) servers: &'a [RedisServer],
    pub(crate) contestants: &'a [&'a Contestant],
}

impl Rounds {
    /// Runs all contestants in turns. Reports the medians of each after `cells`, with its ratio to
    /// the last contestant, which is the baseline. If rslock takes part, each row also has the
    /// ratio to rslock.
    pub(crate) async fn compare(
        self,
        report: &mut Report,
        cells: &[(&'static str, Value)],
        Contest {
            servers,
            contestants,
        }: Contest<'_>,
        tasks: usize,
        names: usize,
    ) -> Result<(), Box<dyn Error>> {
        let length = Duration::from_millis(self.millis);
        let mut figures = vec![Vec::new(); contestants.len()];
        let mut server_us = figures.iter().map(|_| Vec::new()).collect::<Vec<_>>();
        // The first round only warms up.
        for round in 0..=self.rounds {
            // Each round goes on to other names.
            let first = round * (names / tasks / (self.rounds + 1));
            for (number, contestant) in contestants.iter().enumerate() {
                let (begun, spent) = (Instant::now(), cpu_time_of(servers)?);
                let figure = contestant
                    .round(Load {
                        tasks,
                        names,
                        length,
                        first,
                    })
                    .await?;
                let (took, used) = (begun.elapsed(), cpu_time_of(servers)?.saturating_sub(spent));
                if round > 0 {
                    let pairs = figure.pairs_per_second * took.as_secs_f64();
                    server_us[number].push(used.as_secs_f64() * 1e6 / pairs);
                    figures[number].push(figure);
                }
            }
        }
        let Some(baseline) = figures.last() else {
            return Ok(());
        };
        let rslock = contestants
            .iter()
            .position(|contestant| contestant.is_rslock())
            .map(|at| &figures[at]);
        for ((contestant, figures), server_us) in contestants.iter().zip(&figures).zip(&server_us) {
            let of = |figure: fn(&Round) -> f64| median(figures.iter().map(figure));
            // The median of the ratios within each round. A round's contestants run back to back,
            // so a temporary slowdown of the machine tends to affect both sides of a ratio.
            let ratio = |other: &[Round], figure: fn(&Round) -> f64| {
                median(
                    figures
                        .iter()
                        .zip(other)
                        .map(|(ours, theirs)| figure(ours) / figure(theirs)),
                )
            };
            let mut row = cells.to_vec();
            row.extend([
                ("contestant", json!(contestant.name())),
                (
                    "pairs_per_second",
                    json!(of(|round| round.pairs_per_second)),
                ),
                ("p50_us", json!(of(|round| round.p50_us))),
                ("p99_us", json!(of(|round| round.p99_us))),
                ("cpu_us", json!(of(|round| round.cpu_us))),
                ("server_us", json!(median(server_us.iter().copied()))),
                (
                    "speed_ratio",
                    json!(ratio(baseline, |round| round.pairs_per_second)),
                ),
                ("cpu_ratio", json!(ratio(baseline, |round| round.cpu_us))),
                (
                    "failed",
                    json!(figures.iter().map(|round| round.failed).sum::<usize>()),
                ),
            ]);
            if let Some(rslock) = rslock {
                row.push((
                    "speed_to_rslock",
                    json!(ratio(rslock, |round| round.pairs_per_second)),
                ));
                row.push(("cpu_to_rslock", json!(ratio(rslock, |round| round.cpu_us))));
            }
            report.row(&row)?;
        }
        Ok(())
    }
}

/// Creates a histogram from 100 ns to 100 s with three digits.
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(100, 100_000_000_000, 3)
        .unwrap_or_else(|error| unreachable!("fixed bounds: {error}"))
}

pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => 0.0,
        odd if odd % 2 == 1 => values[odd / 2],
        even => f64::midpoint(values[even / 2 - 1], values[even / 2]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_an_even_number_is_the_mean_of_the_middle_two() {
        assert_eq!(median([9.0, 1.0, 2.0].into_iter()), 2.0);
        assert_eq!(median([4.0, 1.0, 2.0, 9.0].into_iter()), 3.0);
    }
}
