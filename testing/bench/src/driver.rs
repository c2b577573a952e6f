//! Programs in `testing/bench/peers`, which measure libraries of other languages.

use std::error::Error;
use std::process::Command;

use serde_json::Value;

use crate::load::{Load, Round};

/// A program with a library's name as its last argument. It appends the load and the servers.
#[derive(Clone, Debug)]
pub(crate) struct Driver {
    program: Vec<String>,
    addresses: Vec<String>,
}

impl Driver {
    pub(crate) fn new(program: &[&str], addresses: &[String]) -> Self {
        let program = program.iter().map(|&word| word.to_owned()).collect();
        Self {
            program,
            addresses: addresses.to_vec(),
        }
    }

    /// Blocks the thread until the program ends. Nothing else runs meanwhile.
    pub(crate) fn round(&self, load: Load) -> Result<Round, Box<dyn Error>> {
        // A library that hangs must not stop the benchmark.
        let output = Command::new("timeout")
            .arg((load.length * 3).as_secs().max(20).to_string())
            .args(&self.program)
            .args([
                load.tasks.to_string(),
                load.length.as_secs_f64().to_string(),
                load.names.to_string(),
            ])
            .args(&self.addresses)
            .output()?;
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            return Err(format!("{}: {}: {message}", self.program.join(" "), output.status).into());
        }
        let figures: Value = serde_json::from_slice(&output.stdout)?;
        let figure = |key: &str| {
            figures[key]
                .as_f64()
                .ok_or_else(|| format!("no {key} in {figures}"))
        };
        Ok(Round {
            pairs_per_second: figure("pairs")? / figure("seconds")?,
            p50_us: figure("p50_us")?,
            p99_us: figure("p99_us")?,
            cpu_us: figure("cpu_us")?,
            // The program ends at the first failure.
            failed: 0,
        })
    }
}
