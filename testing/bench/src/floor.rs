//! The baseline of a handover: one client publishes, and the push wakes another client's task.

use std::error::Error;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use redis::aio::MultiplexedConnection;
use tokio::sync::mpsc;

use crate::rounds::histogram;

/// The time of each round, in nanoseconds.
pub(crate) struct Floor {
    rounds: Vec<u64>,
    /// The same times, including the pause before each round.
    with_pauses: Vec<u64>,
}

impl Floor {
    pub(crate) fn times(&self) -> Histogram<u64> {
        let mut times = histogram();
        self.rounds
            .iter()
            .for_each(|&took| times.saturating_record(took));
        times
    }

    /// The 99th percentile of the time for `many` consecutive rounds, divided by the mean. It shows
    /// how steady this machine is without any lock. `None` if there were too few rounds.
    pub(crate) fn evenness(&self, many: usize) -> Option<f64> {
        if self.rounds.len() < many * LEAST_RUNS {
            return None;
        }
        let mut runs: Vec<u64> = self
            .with_pauses
            .windows(many)
            .map(|run| run.iter().sum())
            .collect();
        runs.sort_unstable();
        let mean = self.with_pauses.iter().sum::<u64>() as f64 / self.with_pauses.len() as f64
            * many as f64;
        runs.get(runs.len() * 99 / 100)
            .map(|&late| late as f64 / mean)
    }
}

/// Measures `rounds` rounds, with a pause before each. A round begins before PUBLISH is sent to
/// every server. It ends when the subscriber's task has the message of a majority. The pause lets
/// the machine fall asleep, as during a real hold.
pub(crate) async fn publish_to_push(
    urls: &[String],
    rounds: usize,
    pause: Duration,
) -> Result<Floor, Box<dyn Error>> {
    let (push, mut pushed) = mpsc::unbounded_channel::<u64>();
    let (mut subscribers, mut publishers) = (Vec::new(), Vec::new());
    for url in urls {
        let push = push.clone();
        let mut subscriber = connect(url, move |info: redis::PushInfo| {
            if info.kind == redis::PushKind::Message {
                let _ = push.send(round_of(&info).unwrap_or(u64::MAX));
            }
            Ok::<(), redis::aio::SendError>(())
        })
        .await?;
        subscriber.subscribe("floor").await?;
        subscribers.push(subscriber);
        publishers.push(
            connect(
                url,
                |_: redis::PushInfo| Ok::<(), redis::aio::SendError>(()),
            )
            .await?,
        );
    }
    let (round_done, mut rounds_done) = mpsc::unbounded_channel::<Instant>();
    let majority = urls.len() / 2 + 1;
    // A separate task, like that of a waiter.
    let listener = tokio::spawn(async move {
        let (mut round, mut received) = (0, 0);
        while let Some(of) = pushed.recv().await {
            // Ignores late messages of earlier rounds.
            if of == round {
                received += 1;
            }
            if received == majority {
                (round, received) = (round + 1, 0);
                if round_done.send(Instant::now()).is_err() {
                    return;
                }
            }
        }
    });
    let (mut times, mut with_pauses) = (Vec::with_capacity(rounds), Vec::with_capacity(rounds));
    for round in 0..rounds {
        let paused = Instant::now();
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        let begun = Instant::now();
        let mut publish = redis::cmd("PUBLISH");
        publish
            .arg("floor")
            .arg(format!("{round:020}@0123456789abcdef01234567@bench:12345"));
        let answers = publishers.iter().map(|publisher| {
            let (mut connection, publish) = (publisher.clone(), publish.clone());
            async move { connection.send_packed_command(&publish).await }
        });
        let (answers, at) =
            tokio::join!(futures_util::future::join_all(answers), rounds_done.recv());
        answers.into_iter().collect::<Result<Vec<_>, _>>()?;
        let at = at.ok_or("the subscriber is gone")?;
        let since =
            |earlier| u64::try_from(at.duration_since(earlier).as_nanos()).unwrap_or(u64::MAX);
        times.push(since(begun));
        with_pauses.push(since(paused));
    }
    drop(subscribers);
    listener.abort();
    // Lets the connections close before the next measurement. They report no event.
    tokio::time::sleep(Duration::from_millis(5)).await;
    Ok(Floor {
        rounds: times,
        with_pauses,
    })
}

/// The round's number, at the beginning of a message.
fn round_of(info: &redis::PushInfo) -> Option<u64> {
    match info.data.last()? {
        redis::Value::BulkString(payload) => {
            std::str::from_utf8(payload.get(..20)?).ok()?.parse().ok()
        }
        _ => None,
    }
}

async fn connect(
    url: &str,
    pushes: impl redis::aio::AsyncPushSender,
) -> redis::RedisResult<MultiplexedConnection> {
    let client = redis::Client::open(format!("{url}?protocol=resp3"))?;
    let tcp = client
        .get_connection_info()
        .tcp_settings()
        .clone()
        .set_nodelay(true);
    let info = client.get_connection_info().clone().set_tcp_settings(tcp);
    let config = redis::AsyncConnectionConfig::new()
        .set_response_timeout(None)
        .set_push_sender(pushes);
    redis::Client::open(info)?
        .get_multiplexed_async_connection_with_config(&config)
        .await
}

/// With fewer runs than this, a 99th percentile means nothing.
const LEAST_RUNS: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    /// Rounds without pauses.
    fn floor(rounds: Vec<u64>) -> Floor {
        Floor {
            with_pauses: rounds.clone(),
            rounds,
        }
    }

    #[test]
    fn one_slow_round_raises_the_evenness_of_all_runs_that_contain_it() {
        let even = floor(vec![100; 1_000]);
        assert_eq!(even.evenness(10), Some(1.0));
        let mut rounds = vec![100; 1_000];
        rounds[500] = 2_000;
        let share = floor(rounds.clone()).evenness(10).unwrap();
        assert!(
            (2.8..2.9).contains(&share),
            "10 of 991 runs, each 2,900 instead of 1,019: {share}"
        );
        assert_eq!(floor(rounds).evenness(1_000), None);
    }
}
