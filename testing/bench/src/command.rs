//! The time of `redsync run` around a command that does nothing, beside flock(1).

use std::error::Error;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Instant;

use clap::Args;
use redsync_testkit::RedisServer;
use serde_json::json;

use crate::report::Report;
use crate::rounds::median;

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    redsync: RedsyncCommand,
    /// The number of measurements
    #[arg(long, default_value_t = 200)]
    times: usize,
}

/// The command `redsync`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RedsyncCommand {
    /// The command to measure [default: `redsync` beside this program]
    #[arg(long = "command", value_name = "PATH")]
    path: Option<PathBuf>,
}

/// Runs the measurement and prints a row for each command.
pub(crate) fn measure(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    report.begin(
        "command",
        "`redsync run x -- true` beside `flock FILE true`",
    )?;
    let server = RedisServer::start();
    let run = |nodes: &[String]| -> Result<Command, Box<dyn Error>> {
        let mut command = options.redsync.on(nodes)?;
        // The embedded store is below this directory, which goes with the server.
        command
            .env("XDG_STATE_HOME", server.dir())
            .args(["run", "x", "--", "true"]);
        Ok(command)
    };
    let mut flock = Command::new("flock");
    flock.arg(server.dir().join("flock")).arg("true");
    let mut commands = [
        ("embedded store", run(&[])?),
        ("one server", run(&[server.url()])?),
        ("flock", flock),
    ];
    let mut times = [const { Vec::new() }; 3];
    // The first turn only warms up.
    for turn in 0..=options.times {
        for ((_, command), times) in commands.iter_mut().zip(&mut times) {
            let begun = Instant::now();
            succeed(command)?;
            if turn > 0 {
                times.push(begun.elapsed().as_secs_f64() * 1e3);
            }
        }
    }
    let medians = times.map(|times| median(times.into_iter()));
    for ((name, _), millis) in commands.iter().zip(medians) {
        let ratio = millis / medians[2];
        report.row(&[
            ("contestant", json!(name)),
            ("median_ms", json!(millis)),
            ("time_ratio", json!(ratio)),
        ])?;
    }
    Ok(())
}

impl RedsyncCommand {
    /// The command with these nodes. Without nodes, it uses the embedded store.
    pub(crate) fn on(&self, nodes: &[String]) -> Result<Command, Box<dyn Error>> {
        let path = match &self.path {
            Some(path) => path.clone(),
            None => std::env::current_exe()?.with_file_name("redsync"),
        };
        if !path.exists() {
            return Err(format!(
                "there is no {}; build the package redsync-cli",
                path.display()
            )
            .into());
        }
        let mut command = Command::new(path);
        match nodes {
            [] => command
                .env_remove("REDSYNC_NODES")
                .env("REDSYNC_NODES_FILE", "none"),
            // Without the restart guard, because the servers have just started.
            _ => command
                .env("REDSYNC_NODES", nodes.join(","))
                .env("REDSYNC_RESTART_GUARD", "off"),
        };
        Ok(command)
    }
}

/// Runs a command that must succeed.
pub(crate) fn succeed(command: &mut Command) -> Result<Output, Box<dyn Error>> {
    let output = command.output()?;
    match output.status.success() {
        true => Ok(output),
        false => Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr)).into()),
    }
}
