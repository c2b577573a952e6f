//! Tables of what a client makes of the servers that it meets.
//!
//! A row has steps, one second apart, and the result after the last. A step is a handshake with a server, or:
//! `flush`, which the server announces; `close`, the end of a connection; `wait`, for a minute; `discard`, of the
//! findings; `not-first`; `blind`, a handshake without `INFO`. A capital letter is a primary that has run for 500 s,
//! and a small one is the same process as a replica. The words after `+` are what else the handshake shows: see
//! `facts` and `findings`.

use super::*;
use crate::Uptime;
use crate::server::CommandCounts;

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
        ("A+nameless+ageless+silent blind", ""),
        ("A B+silent blind", "young witnessed"),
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

#[test]
fn a_server_that_hides_its_counts_or_has_reset_them_may_have_failed_over() {
    check(&[
        ("A+counts A+new-id", "Restart: young witnessed"),
        ("A A+counts+new-id", "Restart: young witnessed"),
        ("A+counts A+counts+new-id+reset", "Restart: young witnessed"),
        (
            "A+counts A+counts+new-id+same-calls",
            "Restart: young witnessed",
        ),
        (
            "A+counts A+counts+new-id+cluster",
            "Restart: young witnessed",
        ),
        (
            "A+counts A+counts+new-id+ageless",
            "Restart: young witnessed",
        ),
        (
            "A+counts+nameless A+counts+new-id+nameless",
            "Restart: young witnessed",
        ),
        ("off A+counts a+counts+new-id", "Restart: old witnessed"),
        (
            "A+counts+replicaof+reset A+counts+new-id+replicaof+reset",
            "old",
        ),
        ("A+counts A+counts+replicaof", "old"),
    ]);
}

#[test]
fn findings_can_be_corrected() {
    check(&[
        ("A+local+first not-first", "old local"),
        ("A discard A+dated+kept", "old kept promoted"),
        ("A discard B+new", "young"),
        ("b discard B", "Promotion: young just-promoted witnessed"),
    ]);
    assert!(play("A discard").describe().is_none());
    assert!(play("A+first").tracker.is_first() && !play("A").tracker.is_first());
}

#[test]
fn the_times_of_a_quarantine_count_from_the_first_evidence() {
    // The seconds since the start or takeover, the promotion, the promoted process's start, and the silence.
    for (steps, expected) in [
        ("A wait", [Some(560), None, None, None]),
        ("A B wait B", [Some(61), None, None, None]),
        (
            "A+dated wait A+dated",
            [Some(561), Some(161), Some(561), None],
        ),
        ("b B wait B+undated", [Some(61), Some(61), Some(562), None]),
        ("A+silent wait A+silent", [Some(561), None, None, Some(61)]),
        (
            "A+nameless+silent wait A+nameless+silent",
            [Some(561), None, None, Some(0)],
        ),
    ] {
        let run = play(steps).describe().unwrap();
        let silence = run.silent_address.map(|(_, ago)| ago);
        let times = [run.age, run.since_promotion, run.since_start, silence];
        assert_eq!(times.map(|it| Some(it?.as_secs())), expected, "{steps}");
    }
}

#[test]
fn the_uptime_counts_from_the_start_unless_the_server_has_taken_over() {
    for (steps, seconds) in [
        ("A wait", Some(560)),
        ("A+ageless", None),
        ("A A+ageless", None),
        ("A+ageless A", Some(501)),
        ("b wait", Some(0)),
        ("b B wait", Some(60)),
        ("b B wait B", Some(61)),
        // The second reading alone would make the server look younger.
        ("A A+2s-later", Some(501)),
        ("A+2s-later A", Some(501)),
        ("A+nameless A+nameless+2s-later", Some(499)),
        ("A+nameless A+nameless+3s-later", Some(0)),
        ("A+nameless+3s-later A+nameless", Some(0)),
        // A restart counts from the start, if that came after the connection had ended.
        ("A close wait B+30s-old", Some(30)),
        ("A wait close B+30s-old", Some(0)),
        ("A close wait B+30s-old+undated", Some(0)),
        ("A wait B+proxy", Some(0)),
    ] {
        let client = play(steps);
        let expected = seconds.map_or(Uptime::Unknown, |it| Uptime::AtLeast(SECOND * it));
        let uptime = client.tracker.run().unwrap().uptime(client.now);
        assert_eq!(uptime, expected, "{steps}");
    }
}

#[test]
fn the_number_of_a_run_grows_with_each_other_process_and_each_promotion() {
    for (steps, number) in [
        ("A", 0),
        ("A A", 0),
        ("A a", 0),
        ("A B B", 1),
        ("a A", 1),
        ("A b A", 2),
    ] {
        assert_eq!(play(steps).tracker.run().unwrap().number, number, "{steps}");
    }
}

#[test]
fn a_full_history_forgets_its_oldest_replica_and_keeps_its_primary() {
    let full = "A b c d e f g h i j k l m n o p";
    check(&[
        (
            &format!("{full} B"),
            "Promotion: young just-promoted witnessed",
        ),
        (
            &format!("{full} p p B"),
            "Promotion: young just-promoted witnessed",
        ),
        (
            &format!("{full} A A B"),
            "Promotion: young just-promoted witnessed",
        ),
        (&format!("{full} q B"), "Restart: young witnessed"),
        (
            &format!("{full} q C"),
            "Promotion: young just-promoted witnessed",
        ),
        (&format!("{full} q r s A"), "old"),
    ]);
}

#[test]
fn a_server_shares_its_history_with_itself_and_its_former_primary() {
    for (later, expected) in [
        ("A+new-id", true),
        ("B", true),
        ("B+new-id+undated", true),
        ("B+new-id", false),
    ] {
        let [earlier, later] = ["A", later].map(|step| facts(Step(step), BEGIN));
        assert_eq!(later.shares_history_with(&earlier), expected, "{later:?}");
    }
}

#[test]
fn hidden_replication_ids_prove_no_shared_history() {
    for hidden in ["", "000"] {
        for (earlier, later, expected) in [
            ("A", "B", false),
            ("A", "A", true),
            ("A+nameless", "B+nameless", true),
        ] {
            let [earlier, later] = [earlier, later].map(|step| ServerFacts {
                replication_id: hidden.into(),
                ..facts(Step(step), BEGIN)
            });
            assert_eq!(later.shares_history_with(&earlier), expected, "{later:?}");
        }
    }
}

#[test]
fn events_name_each_cause() {
    use DataLoss::{Fallback, Flush, Promotion, Restart};
    let causes = [Fallback, Restart, Promotion, Flush];
    assert_eq!(
        causes.map(DataLoss::as_str),
        ["detour", "restart", "promotion", "flush"]
    );
    assert_eq!(causes.map(DataLoss::is_flush), [false, false, false, true]);
}

fn check(rows: &[(&str, &str)]) {
    for (steps, expected) in rows {
        assert_eq!(play(steps).in_words(), *expected, "{steps}");
    }
}

/// A tracker after its last step.
struct Client {
    tracker: ServerTracker,
    now: Instant,
    loss: Option<DataLoss>,
}

impl Client {
    fn describe(&self) -> Option<ServerRun> {
        self.tracker.describe(|| self.now)
    }

    fn in_words(&self) -> String {
        let run = self.describe().unwrap();
        let is_recent = |ago: Duration| ago < 50 * SECOND;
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
        self.loss.map_or_default(|loss| format!("{loss:?}: ")) + &words.join(" ")
    }
}

/// Plays the `steps`. If they begin with `off`, the client ignores roles.
fn play(steps: &str) -> Client {
    let (roles, steps) = match steps.strip_prefix("off ") {
        Some(steps) => (Roles::Ignored, steps),
        None => (Roles::Respected, steps),
    };
    let (mut tracker, mut now, mut loss) = (ServerTracker::new(roles), BEGIN - SECOND, None);
    for step in steps.split(' ').map(Step) {
        (now, loss) = (now + SECOND, None);
        match step.0 {
            "flush" => loss = Some(tracker.record_flush()),
            "close" => tracker.record_disconnect(now),
            "wait" => now = now + 59 * SECOND,
            "discard" => tracker.discard_findings(),
            "blind" => tracker.record_blind_handshake(),
            "not-first" => tracker.record_not_first(),
            _ if step.has("proxy") => tracker.record_reading(facts(step, now), now),
            _ => loss = tracker.record_handshake(facts(step, now), findings(step, now), now),
        }
    }
    Client { tracker, now, loss }
}

#[derive(Clone, Copy)]
struct Step<'a>(&'a str);

impl Step<'_> {
    fn has(self, word: &str) -> bool {
        self.0.split('+').any(|it| it == word)
    }
}

fn facts(step: Step<'_>, now: Instant) -> ServerFacts {
    let name = &step.0[..1];
    let start = BEGIN - 500 * SECOND;
    let starts = [
        ("ageless", None),
        ("new", Some(now)),
        ("30s-old", Some(now - 30 * SECOND)),
        ("2s-later", Some(start + 2 * SECOND)),
        ("3s-later", Some(start + 3 * SECOND)),
    ];
    let started = starts.iter().find(|(word, _)| step.has(word));
    let was_promoted = step.has("dated") || step.has("undated");
    let counts = CommandCounts {
        role_changes: [u64::from(step.has("replicaof")), 0, 0],
        flushes: u64::from(step.has("flushed")),
        info_calls: if step.has("same-calls") { BEGIN } else { now }.as_nanos(),
        last_reset: step.has("reset").then(String::new),
    };

    ServerFacts {
        run_id: if step.has("nameless") { "" } else { name }.to_uppercase(),
        replication_id: if step.has("new-id") { "2" } else { "1" }.into(),
        former_replication_id: if was_promoted { "1" } else { "000" }.into(),
        is_replica: name != name.to_uppercase(),
        is_cluster: step.has("cluster"),
        started: started.map_or(Some(start), |(_, started)| *started),
        command_counts: (step.has("counts") || step.has("hears")).then_some(counts),
    }
}

fn findings(step: Step<'_>, now: Instant) -> Findings {
    Findings {
        is_local: step.has("local"),
        is_first: step.has("first"),
        promotion: match (step.has("dated"), step.has("undated")) {
            (true, _) => Promotion::By(now - 100 * SECOND),
            (_, true) => Promotion::TimeUnknown,
            _ => Promotion::Never,
        },
        has_kept_data: step.has("kept"),
        announces_flushes: step.has("hears"),
        leaves_fallback: step.has("returns"),
        silence: step
            .has("silent")
            .then(|| (([10, 0, 0, 1], 6379).into(), now)),
    }
}

/// The time of the first step.
const BEGIN: Instant = Instant::from_nanos(1_000_000_000_000);

const SECOND: Duration = Duration::from_secs(1);
