//! Tables of what a client makes of the servers that it meets.
//!
//! A step is a server, `flush`, or `-` for a server that refuses INFO. A capital letter is a primary, and a small
//! one the same process as a replica. The words after `+` are what else its handshake shows.

use super::super::history::ServerHistory;
use super::*;

#[test]
fn the_first_server_has_lost_nothing_that_the_client_knows_of() {
    check(&[
        ("A", "old"),
        ("A+new", "young"),
        ("A+ageless", ""),
        ("A+local", "old local"),
        ("A+new+local+first", "local first"),
        ("A+new+kept", "young kept"),
        ("A+dated", "old promoted"),
        ("A+undated", "old"),
        ("A A", "old"),
        ("A - A", "old"),
    ]);
}

#[test]
fn another_server_has_lost_the_leases() {
    check(&[
        ("A B+new", "Restart: young witnessed"),
        ("A B", "Restart: young witnessed"),
        ("A B+ageless", "Restart: young witnessed"),
        ("A B+new+kept", "Restart: young kept witnessed"),
        (
            "A+local+first B+new+local+first",
            "Restart: young local witnessed",
        ),
        ("A B+dated", "Promotion: young promoted witnessed"),
        ("A B+undated", "Promotion: young just-promoted witnessed"),
        ("A B+returns", "Fallback: young witnessed"),
        ("A B B", "young witnessed"),
        ("A B A", "Restart: young witnessed"),
        ("A - B", "Restart: young witnessed"),
        ("A A+returns", "old"),
    ]);
}

#[test]
fn a_replica_counts_only_if_it_becomes_the_primary() {
    check(&[
        ("b", "just-promoted"),
        ("A b", "just-promoted"),
        ("b A", "old"),
        ("A b A", "old"),
        ("A b c A", "old"),
        ("b B", "Promotion: young just-promoted witnessed"),
        ("A b B", "Promotion: young just-promoted witnessed"),
        ("b A B", "Promotion: young just-promoted witnessed"),
        ("b c B", "Promotion: young just-promoted witnessed"),
        ("b - B", "Promotion: young just-promoted witnessed"),
        ("A a A", "Promotion: young just-promoted witnessed"),
        ("b B+dated", "Promotion: young promoted witnessed"),
        ("A b C", "Restart: young witnessed"),
        ("b B B", "young just-promoted witnessed"),
    ]);
}

#[test]
fn with_failover_off_only_the_start_counts() {
    check(&[
        ("off b", "old"),
        ("off b B", "Promotion: old witnessed"),
        ("off A B", "Restart: old witnessed"),
        ("off A B+new", "Restart: young witnessed"),
        ("off A B+ageless", "Restart: young witnessed"),
    ]);
}

#[test]
fn a_new_replication_id_is_a_failover_unless_the_server_has_kept_its_role() {
    check(&[
        ("A A+new-id", "Restart: young witnessed"),
        ("A+counts A+counts+new-id", "old"),
        (
            "A+counts A+counts+new-id+replicaof",
            "Restart: young witnessed",
        ),
        (
            "A+counts A+counts+new-id+dated",
            "Promotion: young promoted witnessed",
        ),
    ]);
}

#[test]
fn without_a_run_id_the_start_tells_one_server_from_another() {
    check(&[
        ("A+nameless B+nameless", "old"),
        ("A+nameless B+nameless+new", "Restart: young witnessed"),
        ("A+nameless+ageless B+nameless+ageless", ""),
        ("A B+nameless", "Restart: young witnessed"),
        ("A+nameless B", "Restart: young witnessed"),
    ]);
}

#[test]
fn a_later_handshake_never_starts_or_prolongs_a_quarantine() {
    check(&[
        ("A A+dated", "old"),
        ("A+undated A+dated", "old"),
        ("A+dated A+undated", "old promoted"),
        ("b B+undated B+dated", "young promoted witnessed"),
        ("A+local+first A+local", "local first"),
        ("A+local A+local+first", "old local"),
        ("A A+kept", "old"),
    ]);
}

#[test]
fn a_flush_is_a_loss_if_it_is_announced_or_was_missed() {
    check(&[
        ("A flush", "Flush: old"),
        ("A+hears A+hears", "old"),
        ("A+hears A+hears+flushed", "Flush: old"),
        ("A+hears flush A+hears+flushed", "old"),
        ("A+hears+flushed A+hears+flushed", "old"),
        ("A+hears+flushed", "old"),
        ("A+counts A+hears+flushed", "old"),
        ("A+hears A+counts+flushed", "old"),
        ("A+hears B+hears+flushed", "Restart: young witnessed"),
    ]);
}

#[test]
fn a_silent_address_counts_only_on_the_way_to_an_unknown_server() {
    check(&[
        ("A+silent", "old silent"),
        ("A A+silent", "old"),
        ("A+silent A+silent", "old silent"),
        ("A+silent A", "old"),
        ("A B+silent", "Restart: young witnessed silent"),
        ("A+nameless A+nameless+silent", "old silent"),
        ("A+nameless+silent A+nameless", "old"),
    ]);
}

#[test]
fn only_a_handshake_starts_a_quarantine() {
    check(&[
        ("A B+proxy", "old"),
        ("A b+proxy", "old"),
        ("A B+proxy B", "Restart: young witnessed"),
        ("A B+proxy A", "Restart: young witnessed"),
    ]);
}

/// Describes the `loss` at the last step, and the `run` after it.
fn describe(loss: Option<String>, run: ServerRun) -> String {
    let is_recent = |ago: Duration| ago < Duration::from_secs(50);
    let words = [
        (run.age.is_some_and(is_recent), "young"),
        (run.age.is_some_and(|age| !is_recent(age)), "old"),
        (run.is_local, "local"),
        (run.is_first, "first"),
        (run.has_kept_data, "kept"),
        (run.since_promotion.is_some_and(is_recent), "just-promoted"),
        (
            run.since_promotion.is_some_and(|ago| !is_recent(ago)),
            "promoted",
        ),
        (run.is_witnessed, "witnessed"),
        (run.silent_address.is_some(), "silent"),
    ];
    let words = words.iter().filter(|(applies, _)| *applies);
    let words: Vec<&str> = words.map(|(_, word)| *word).collect();
    loss.map_or_default(|loss| format!("{loss}: ")) + &words.join(" ")
}

#[derive(Default)]
struct Client(Mutex<Option<Forgetting>>);

impl Watcher for Client {
    fn forgot(self: Arc<Self>, _: usize, cause: Forgetting) {
        *self.0.lock() = Some(cause);
    }

    fn has_lease_on(&self, _: usize) -> bool {
        false
    }

    fn lacks_quorum(&self, _: PauseRule) -> bool {
        false
    }
}

fn check(rows: &[(&str, &str)]) {
    let found: Vec<_> = rows.iter().map(|(steps, _)| play(steps)).collect();
    let wrong = rows.iter().zip(&found).filter(|(row, it)| row.1 != *it);
    assert_eq!(wrong.collect::<Vec<_>>(), []);
}

fn play(steps: &str) -> String {
    let (failover, steps) = match steps.strip_prefix("off ") {
        Some(steps) => (Failover::Off, steps),
        None => (Failover::Never, steps),
    };
    let (watch, history) = (ServerWatch::new(failover), ServerHistory::default());
    let client = Arc::new(Client::default());
    watch.add(&Watch {
        prefix: String::new(),
        mode: PauseMode::Default,
        presence: Weak::new(),
        watcher: Some((Arc::<Client>::downgrade(&client), 0)),
    });

    for (number, step) in steps.split(' ').enumerate() {
        *client.0.lock() = None;
        let has = |word| step.split('+').any(|it| it == word);
        if step == "flush" {
            watch.flushed();
        } else if step == "-" {
            history.record(None);
        } else if has("proxy") {
            history.record_again(info(step, number));
        } else {
            let evidence = Evidence {
                is_local: has("local"),
                first: if has("first") { First::Yes } else { First::No },
                promotion: match (has("dated"), has("undated")) {
                    (true, _) => Promotion::By(TimerInstant::now() - Duration::from_secs(100)),
                    (_, true) => Promotion::Undated,
                    _ => Promotion::Never,
                },
                has_kept_data: has("kept"),
                hears_flushes: has("hears"),
                ends_detour: has("returns"),
                ..Evidence::default()
            };
            watch.record(history.record(Some(info(step, number))).unwrap(), evidence);
        }
    }
    let loss = client
        .0
        .lock()
        .map(|it| format!("{it:?}").replace("Detour", "Fallback"));
    describe(loss, watch.run().unwrap())
}

fn info(step: &str, number: usize) -> ServerInfo {
    let has = |word| step.split('+').any(|it| it == word);
    let name = &step[..1];
    let lines = [
        (!has("nameless"), format!("run_id:{}", name.to_uppercase())),
        (has("new"), "uptime_in_seconds:0".into()),
        (!has("ageless"), "uptime_in_seconds:500".into()),
        (name != name.to_uppercase(), "role:slave".into()),
        (has("new-id"), "master_replid:2".into()),
        (true, "master_replid:1".into()),
        (has("dated") || has("undated"), "master_replid2:1".into()),
        (
            has("counts") || has("hears"),
            format!("cmdstat_info:calls={}", number + 1),
        ),
        (has("replicaof"), "cmdstat_replicaof:calls=2".into()),
        (has("flushed"), "cmdstat_flushall:calls=1".into()),
    ];
    let lines = lines.into_iter().filter(|(applies, _)| *applies);
    let text: String = lines.map(|(_, line)| line + "\n").collect();

    let sections = [text.clone(), text.clone(), String::new()];
    let info = ServerInfo::read(&sections, TimerInstant::now()).unwrap();
    let mut info = info.with_command_stats(&text);
    if has("silent") {
        info.record_silence(([10, 0, 0, 1], 6379).into());
    }
    info
}
