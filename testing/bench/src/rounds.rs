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
use crate::cores::pin_servers;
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

/// The names of the columns for a ratio of speed and one of CPU time, each with its quartiles.
pub(crate) type RatioColumns = [[&'static str; 3]; 2];

const TO_BASELINE: RatioColumns = [
    ["speed_ratio", "speed_ratio_q1", "speed_ratio_q3"],
    ["cpu_ratio", "cpu_ratio_q1", "cpu_ratio_q3"],
];
pub(crate) const TO_RSLOCK: RatioColumns = [
    [
        "speed_to_rslock",
        "speed_to_rslock_q1",
        "speed_to_rslock_q3",
    ],
    ["cpu_to_rslock", "cpu_to_rslock_q1", "cpu_to_rslock_q3"],
];
pub(crate) const TO_GO: RatioColumns = [
    ["speed_to_go", "speed_to_go_q1", "speed_to_go_q3"],
    ["cpu_to_go", "cpu_to_go_q1", "cpu_to_go_q3"],
];

impl Rounds {
    /// Runs all contestants in turns. Reports the medians of each after `cells`, with its ratio to
    /// the last contestant, which is the baseline. If rslock or Go's redsync takes part, each row
    /// also has the ratio to it. Each ratio is followed by its quartiles.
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
        pin_servers(servers)?;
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
        let rival = contestants
            .iter()
            .zip(&figures)
            .find_map(|(contestant, figures)| Some((figures, contestant.rival_columns()?)));
        for ((contestant, figures), server_us) in contestants.iter().zip(&figures).zip(&server_us) {
            let of = |figure: fn(&Round) -> f64| median(figures.iter().map(figure));
            // The ratios within each round. A round's contestants run back to back, so a temporary
            // slowdown of the machine tends to affect both sides of a ratio.
            let ratios = |other: &[Round], [speed, cpu]: RatioColumns| {
                let of = |figure: fn(&Round) -> f64| {
                    let rounds = figures.iter().zip(other);
                    Quartiles::of(rounds.map(|(ours, theirs)| figure(ours) / figure(theirs)))
                };
                let speed = of(|round| round.pairs_per_second).cells(speed);
                speed.into_iter().chain(of(|round| round.cpu_us).cells(cpu))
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
            ]);
            row.extend(ratios(baseline, TO_BASELINE));
            let failed: usize = figures.iter().map(|round| round.failed).sum();
            row.push(("failed", json!(failed)));
            if let Some((rival, columns)) = rival {
                row.extend(ratios(rival, columns));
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
    Quartiles::of(values).median
}

/// The middle half of some values lies between `lower` and `upper`.
#[derive(Debug, Default, PartialEq)]
struct Quartiles {
    lower: f64,
    median: f64,
    upper: f64,
}

impl Quartiles {
    /// A quartile that falls between two values is interpolated. Without values, all are zero.
    fn of(values: impl Iterator<Item = f64>) -> Self {
        let mut values: Vec<f64> = values.collect();
        values.sort_by(f64::total_cmp);
        let Some(last) = values.len().checked_sub(1) else {
            return Self::default();
        };

        let quartile = |number: usize| {
            let (at, quarters) = (last * number / 4, last * number % 4);
            match quarters {
                0 => values[at],
                _ => values[at] + (values[at + 1] - values[at]) * quarters as f64 / 4.0,
            }
        };
        Self {
            lower: quartile(1),
            median: quartile(2),
            upper: quartile(3),
        }
    }

    fn cells(self, [median, lower, upper]: [&'static str; 3]) -> [(&'static str, Value); 3] {
        [
            (median, json!(self.median)),
            (lower, json!(self.lower)),
            (upper, json!(self.upper)),
        ]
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

    #[test]
    fn quartiles_between_two_values_are_interpolated() {
        let quartiles = |values: &[f64]| {
            let found = Quartiles::of(values.iter().copied());
            [found.lower, found.median, found.upper]
        };

        assert_eq!(quartiles(&[5.0, 1.0, 4.0, 2.0, 3.0]), [2.0, 3.0, 4.0]);
        assert_eq!(quartiles(&[8.0, 0.0]), [2.0, 4.0, 6.0]);
        assert_eq!(quartiles(&[7.0]), [7.0; 3]);
    }
}
