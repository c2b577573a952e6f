use super::ProbedLease::{Another, Extended, Unchanged, Unknown};
use super::*;

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

const LEFT_WITHIN: Option<Duration> = Some(seconds(3));

#[test]
fn a_marker_ends_with_a_restart_a_promotion_or_an_election_but_not_with_a_reset() {
    let marked = Incarnation {
        run: 1,
        history: 1,
        elections: 1,
        resets: 0,
    };
    assert!(marked.continues_in(&marked));
    assert!(marked.continues_in(&Incarnation {
        elections: 0,
        resets: 1,
        ..marked
    }));
    for present in [
        Incarnation { run: 2, ..marked },
        Incarnation {
            history: 2,
            ..marked
        },
        Incarnation {
            elections: 2,
            ..marked
        },
        Incarnation {
            resets: 1,
            ..marked
        },
    ] {
        assert!(!marked.continues_in(&present), "{present:?}");
    }
}

#[test]
fn a_successor_is_another_server_that_had_the_same_history() {
    let former = Incarnation {
        run: 1,
        history: 5,
        elections: 0,
        resets: 0,
    };
    let follows =
        [(2, 5), (1, 5), (2, 6)].map(|(run, history)| former.is_succeeded_by(&run, &history));
    assert_eq!(follows, [true, false, false]);
}

#[test]
fn the_time_of_rivals_is_no_uptime() {
    let at = |age| Epoch {
        age: seconds(age),
        cut_off: seconds(5),
    };
    assert_eq!(at(4).uptime(), Uptime::Contested(seconds(1)));
    assert_eq!(
        (at(5).contested(), at(5).uptime()),
        (None, Uptime::AtLeast(Duration::ZERO))
    );
    assert_eq!(at(60).uptime(), Uptime::AtLeast(seconds(55)));
    let rivals = [None, Some(seconds(9)), Some(seconds(2))].map(|former| at(1).rivals_for(former));
    assert_eq!(rivals, [4, 4, 2].map(seconds));
}

#[test]
fn a_lease_must_end_after_the_last_rival() {
    assert!(outlasts_rivals(seconds(3), seconds(2)));
    assert!(
        !outlasts_rivals(seconds(2), seconds(2))
            && !outlasts_rivals(Duration::ZERO, Duration::ZERO)
    );
}

#[test]
fn a_former_primary_is_harmless_if_it_has_the_lease_or_is_a_replica() {
    let mut former = FormerPrimary::default();
    let rivals = |former: FormerPrimary| {
        [Extended, Unchanged, Unknown, Another].map(|it| former.rivals_for(it, None))
    };
    let none = Some(Duration::ZERO);
    assert_eq!(rivals(former), [none, None, None, None]);
    former.record_demotion();
    assert_eq!(rivals(former), [none, none, none, None]);
}

#[test]
fn a_desertion_counts_after_the_takeover_and_once_sentinels_have_sent_the_clients_away() {
    let mut former = FormerPrimary::default();
    former.record_desertion();
    former.record_successor();
    assert_eq!(former.rivals_for(Unknown, LEFT_WITHIN), None);
    former.grow_older(seconds(1));
    former.record_successor();
    former.record_desertion();
    assert_eq!(former.rivals_for(Unknown, LEFT_WITHIN), Some(seconds(2)));
    assert_eq!(
        former.rivals_for(Unknown, None),
        None,
        "there are no sentinels"
    );
}

#[test]
fn only_a_later_sight_undoes_a_replacement_and_a_demotion() {
    let mut former = FormerPrimary::default();
    former.record_successor();
    former.record_desertion();
    former.record_demotion();
    former.grow_older(seconds(2));
    let replaced = former;
    former.record_sight(seconds(3));
    assert_eq!(former, replaced);
    former.record_sight(seconds(1));
    assert_eq!(former, FormerPrimary::seen(seconds(1)));
}

#[test]
fn a_gap_of_an_expiry_may_hide_another_primary_and_a_pause_does_not_erase_it() {
    let (mut former, expiry) = (FormerPrimary::seen(seconds(7)), seconds(8));
    former.record_quarantine(Duration::ZERO);
    former.grow_older(seconds(7));
    assert!(former.is_only_rival(Duration::ZERO, expiry));
    former.grow_older(seconds(1));
    assert!(
        former.is_only_rival(seconds(1), expiry) && !former.is_only_rival(Duration::ZERO, expiry)
    );
    former.record_quarantine(Duration::ZERO);
    assert!(!former.is_only_rival(seconds(1), expiry));
}

#[test]
fn only_a_lease_that_never_reached_the_new_primary_was_left_behind() {
    assert!(
        Progress::Unknown.was_left_behind(Extended) && Progress::Unknown.was_left_behind(Unchanged)
    );
    assert!(
        !Progress::Unknown.was_left_behind(Unknown) && !Progress::Unknown.was_left_behind(Another)
    );
    assert!(
        !Progress::Arrived.was_left_behind(Extended) && !Progress::Ended.was_left_behind(Extended)
    );
}

#[test]
fn a_client_carries_a_lease_that_it_had_until_it_ends() {
    assert!(
        Progress::Unknown.may_carry(Unchanged, Unknown)
            && Progress::Unknown.may_carry(Unknown, Extended)
    );
    assert!(
        Progress::Carried.may_carry(Unknown, Unknown)
            && !Progress::Unknown.may_carry(Unknown, Unknown)
    );
    assert!(!Progress::Carried.may_carry(Another, Extended));
    assert!(
        !Progress::Ended
            .then(Progress::Carried)
            .may_carry(Unchanged, Extended)
    );
}
