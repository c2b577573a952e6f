//! The driver of the interop tests: redsync with Go's redsync, redis-py and node-redlock on the
//! same locks.
//!
//! Run `redsync-interop go=CMD python=CMD node=CMD`, with the lines that `scripts/interop-install`
//! prints. Without arguments, it reads these lines from stdin. It runs each peer on one node and on
//! three, and prints a line for each claim. The exit status is 0 if all claims hold, 1 if one
//! fails, and 2 for bad arguments.
//!
//! | file | idea |
//! |---|---|
//! | `main` | arguments and matrix |
//! | `report` | prints and counts the results |
//! | `claims` | the claims about mixed fleets |
//! | `contention` | the claim under load: never two holders |
//! | `agent` | a peer's process and its protocol |

mod agent;
mod claims;
mod contention;
mod report;
mod verdict;

use std::process::ExitCode;
use std::{env, io};

use agent::Peer;
use claims::Fleet;
use report::Report;

#[tokio::main]
async fn main() -> ExitCode {
    let peers = match peers() {
        Ok(peers) => peers,
        Err(reason) => {
            eprintln!("redsync-interop: {reason}");
            eprintln!(
                "usage: redsync-interop NAME=COMMAND..., the lines that scripts/interop-install prints"
            );
            return ExitCode::from(2);
        }
    };
    let mut report = Report::default();
    for peer in &peers {
        for nodes in FLEETS {
            report.open(peer.name(), nodes);
            match Fleet::start(peer, nodes).await {
                Ok(fleet) => {
                    println!("     {}: {}", report.place, fleet.library());
                    fleet.check(&mut report).await;
                }
                Err(failure) => report.claim("the fleet starts", Err(failure)),
            }
        }
    }
    println!("{} passed, {} failed", report.passed, report.failed);
    match report.failed {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

/// Parses the peers from the arguments, or else from stdin.
fn peers() -> Result<Vec<Peer>, String> {
    let mut lines: Vec<String> = env::args().skip(1).collect();
    if lines.is_empty() {
        lines = io::stdin()
            .lines()
            .collect::<Result<_, _>>()
            .map_err(|error| format!("cannot read stdin: {error}"))?;
    }
    let peers: Vec<Peer> = lines
        .iter()
        .map(|line| line.parse())
        .collect::<Result<_, _>>()?;
    match peers.is_empty() {
        true => Err("no peer is named".to_owned()),
        false => Ok(peers),
    }
}

const FLEETS: [usize; 2] = [1, 3];
