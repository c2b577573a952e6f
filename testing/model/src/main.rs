//! Checks redsync's protocol, and that the checker notices each broken rule.

use std::process::ExitCode;
use std::time::Instant;

use clap::{Parser, Subcommand};
use redsync_model::{Checked, Rule, check, configurations, hunt};

/// Checks redsync's protocol, and that the checker notices each broken rule.
#[derive(Parser)]
struct Arguments {
    /// Check only the worlds that take some seconds, and all mutants.
    #[arg(long)]
    quick: bool,
    /// The number of threads.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// The seed for worlds that are searched at random.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(subcommand)]
    what: Option<Selection>,
}

#[derive(Subcommand)]
enum Selection {
    /// The same as --quick.
    Ci,
    /// Break each rule in turn, or one rule, and show how the checker notices.
    Mutants {
        /// The mutant's name.
        name: Option<String>,
    },
    /// Check one world.
    Only {
        /// The world's name.
        name: String,
    },
}

fn main() -> ExitCode {
    let Arguments {
        quick,
        threads,
        seed,
        what,
    } = Arguments::parse();
    let run = Run {
        threads,
        seed,
        is_quick: quick || matches!(what, Some(Selection::Ci)),
    };
    let holds = match what {
        Some(Selection::Mutants { name }) => run.mutants(name.as_deref(), true),
        Some(Selection::Only { name }) => run.configurations(&[&name]),
        None | Some(Selection::Ci) => {
            let holds = run.configurations(&configurations(run.is_quick));
            (!run.is_quick || run.mutants(None, false)) && holds
        }
    };
    if holds {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

struct Run {
    threads: usize,
    seed: u64,
    is_quick: bool,
}

impl Run {
    /// Checks the worlds of these names. True if everything holds.
    fn configurations(&self, names: &[&str]) -> bool {
        let began = Instant::now();
        println!(
            "{:<20} {:>10} {:>6} {:>11} {:>8}  what",
            "configuration", "states", "depth", "properties", "seconds"
        );
        let mut holds = true;
        for name in names {
            let Some(checked) = check(name, self.threads, self.seed) else {
                println!("{name}: there is no such configuration");
                return false;
            };
            holds &= checked.holds();
            tell(&checked);
        }
        let verdict = if holds {
            "everything holds"
        } else {
            "NOT EVERYTHING HOLDS"
        };
        println!("{verdict}, in {:.1} s", began.elapsed().as_secs_f64());
        holds
    }

    /// Breaks rules. True if the checker notices each time.
    fn mutants(&self, name: Option<&str>, shows_traces: bool) -> bool {
        let began = Instant::now();
        let rules = Rule::ALL
            .iter()
            .copied()
            .filter(|rule| name.is_none_or(|name| name == rule.mutant()));
        let rules: Vec<Rule> = rules.collect();
        let mut caught = 0;
        for rule in &rules {
            let checked = hunt(*rule, self.threads);
            let (kept, broken) = rule.words();
            let Some((property, steps)) = checked.broken.first() else {
                println!(
                    "{:<28} SURVIVES in {}: {broken}",
                    rule.mutant(),
                    checked.name
                );
                continue;
            };
            caught += 1;
            let seconds = checked.took.as_secs_f64();
            println!(
                "{:<28} caught in {} by '{property}', after {} steps, in {seconds:.1} s",
                rule.mutant(),
                checked.name,
                steps.len()
            );
            if shows_traces {
                println!("  the rule:    {kept}\n  the mutant:  {broken}");
                for (number, step) in steps.iter().enumerate() {
                    println!("  {:>3}. {step}", number + 1);
                }
                println!();
            }
        }
        println!(
            "{caught} of {} mutants caught, in {:.1} s",
            rules.len(),
            began.elapsed().as_secs_f64()
        );
        caught == rules.len() && caught > 0
    }
}

fn tell(checked: &Checked) {
    println!(
        "{:<20} {:>10} {:>6} {:>11} {:>8.1}  {}",
        checked.name,
        checked.states,
        checked.depth,
        checked.properties,
        checked.took.as_secs_f64(),
        checked.words
    );
    for (property, steps) in &checked.broken {
        println!("  BROKEN: {property}");
        for (number, step) in steps.iter().enumerate() {
            println!("  {:>3}. {step}", number + 1);
        }
    }
    for property in &checked.unseen {
        println!("  NEVER HAPPENS: {property}");
    }
}
