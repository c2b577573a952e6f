//! Three candidates for one office. The leader of each term stops working, and the next one takes
//! over.
//!
//! ```sh
//! cargo run --example leader                              # in memory
//! cargo run --example leader -- redis://10.0.0.1          # on a server
//! ```

use std::time::Duration;

use redsync::Redsync;
use redsync::inspect::LeaderState;
use tokio::task::JoinSet;
use tokio::time::sleep;

#[tokio::main]
pub(crate) async fn main() -> Result<(), redsync::Error> {
    let url = std::env::args().nth(1).filter(|word| word.contains("://"));
    let redsync = Redsync::connect([url.unwrap_or_else(|| "memory:".into())]).await?;

    let mut candidates = JoinSet::new();
    for number in 1..=3 {
        let election = redsync
            .election("lock:scheduler")
            .owner(format!("10.0.0.{number}:8080"));
        candidates.spawn(async move {
            let work = election.lead(|leadership| async move {
                println!("10.0.0.{number} leads in term {}", leadership.term());
                // The work of a real leader has no end.
                sleep(Duration::from_millis(200)).await;
            });
            work.await
        });
    }

    // Any process can ask who leads, without being a candidate.
    let mut observer = redsync
        .election("lock:scheduler")
        .observe()
        .every(Duration::from_millis(50));
    loop {
        tokio::select! {
            state = observer.next() => match state? {
                LeaderState::Led(leader) => println!("requests go to {leader}"),
                LeaderState::Vacant => println!("no candidate leads"),
                _ => println!("it is not clear who leads"),
            },
            ended = candidates.join_next() => match ended {
                Some(ended) => ended.expect("a candidate does not panic")?,
                None => return Ok(()),
            },
        }
    }
}
