//! Tests which counters count for a fence, and which a restart may have reset.

use super::*;

/// Grants a request on a node that restarted at 0.
fn grant_after_restart(
    leases: &mut Leases,
    node: usize,
    number: RequestNumber,
    fence: Option<Fence>,
    now: Instant,
) {
    let quarantine = Quarantine::since(now.saturating_since(at(0)), Duration::from_millis(8082));
    leases
        .granted(node, number, fence, quarantine, now)
        .unwrap();
}

fn fence(number: u64) -> Fence {
    Fence::new(number).unwrap()
}

fn fences(leases: &Leases, now: u64) -> Vec<u64> {
    leases.fences(at(now)).map(Fence::as_u64).collect()
}

#[test]
fn a_grant_that_does_not_count_is_no_vote_for_a_fence_though_it_is_extended() {
    let (mut leases, acquire) = acquired(3, &[], 8000);
    grant(&mut leases, 0, acquire, Some(fence(5)), at(1));
    grant_unconfirmed(&mut leases, 1, acquire);
    assert_eq!(fences(&leases, 2), [5]);
    let number = extend(&mut leases, 10, 8000, false);
    for node in 0..2 {
        leases.extended(node, number, &Extended::Extended(Some(fence(5))), at(11));
    }
    assert!(
        leases.end_on(1).is_some(),
        "it is a lease like the others from then on"
    );
    assert_eq!(
        fences(&leases, 11),
        [5],
        "but may have forgotten what it had counted"
    );
}

#[test]
fn a_lease_that_was_granted_in_doubt_never_counts_for_a_fence() {
    let mut leases = over(3);
    let early = enter(&mut leases, 0, 0, 8000);
    grant_unconfirmed(&mut leases, 0, early);
    let renewed = enter(&mut leases, 0, 9000, 8000);
    grant_after_restart(&mut leases, 0, renewed, Some(fence(5)), at(9001));
    assert!(leases.end_on(0).is_some(), "it is a lease");
    assert_eq!(fences(&leases, 9001), []);
    // The lease is yielded and granted again after the quarantine, so its counter counts.
    let yielded = yields(&mut leases, 0, 9010, 8000);
    grant_after_restart(&mut leases, 0, yielded, Some(fence(9)), at(9011));
    assert_eq!(fences(&leases, 9011), [9]);
}

#[test]
fn a_fence_is_raised_by_extending_and_gone_with_the_lease() {
    let (mut leases, acquire) = acquired(3, &[], 8000);
    grant(&mut leases, 0, acquire, Some(fence(5)), at(1));
    grant(&mut leases, 1, acquire, Some(fence(9)), at(1));
    let number = extend(&mut leases, 10, 8000, false);
    leases.extended(0, number, &Extended::Extended(Some(fence(9))), at(11));
    assert_eq!(fences(&leases, 11), [9, 9]);
    leases.extended(1, number, &Extended::NotHeld, at(12));
    assert_eq!(fences(&leases, 12), [9]);
}

#[test]
fn where_a_lease_has_run_out_its_counter_is_no_vote_for_a_fence() {
    let mut leases = over(3);
    let early = enter(&mut leases, 0, 0, 100);
    grant(&mut leases, 0, early, Some(fence(5)), at(1));
    let late = enter(&mut leases, 1, 50, 100);
    grant(&mut leases, 1, late, Some(fence(5)), at(51));
    assert_eq!(fences(&leases, 99), [5, 5]);
    // Another client may have the expired lease by now, with a larger fence.
    assert_eq!(fences(&leases, 100), [5]);
}

#[test]
fn doubt_survives_a_yield_that_was_never_sent_and_not_one_that_was_answered() {
    let mut leases = over(3);
    let early = enter(&mut leases, 0, 0, 8000);
    grant_unconfirmed(&mut leases, 0, early);
    let yielded = yields(&mut leases, 0, 100, 8000);
    leases.not_applied(0, yielded);
    let renewed = enter(&mut leases, 0, 9000, 8000);
    grant_after_restart(&mut leases, 0, renewed, Some(fence(5)), at(9001));
    assert_eq!(
        fences(&leases, 9001),
        [],
        "what it had counted then, it may have forgotten"
    );

    let yielded = yields(&mut leases, 0, 9100, 8000);
    grant_after_restart(&mut leases, 0, yielded, Some(fence(6)), at(9101));
    assert_eq!(fences(&leases, 9101), [6], "it was granted anew");
}

#[test]
fn doubt_is_over_when_the_node_turns_out_to_have_forgotten_nothing() {
    let mut leases = over(3);
    let place = enter(&mut leases, 0, 10, 8000);
    leases.queued(0, place, at(11));
    assert_eq!(
        leases.pushed(0, place, Some(fence(5)), None, at(20)),
        Push::Unconfirmed
    );
    assert_eq!(leases.nodes[0].unconfirmed, Some((place, at(10))));

    let asked = enter(&mut leases, 0, 21, 8000);
    grant(&mut leases, 0, asked, Some(fence(5)), at(22));

    assert_eq!(leases.nodes[0].unconfirmed, None);
    assert_eq!(fences(&leases, 22), [5]);
}

#[test]
fn doubt_about_what_was_granted_after_a_yield_survives_its_answer() {
    for is_later in [false, true] {
        let mut leases = over(3);
        let early = enter(&mut leases, 0, 0, 8000);
        grant(&mut leases, 0, early, Some(fence(5)), at(1));
        let yielded = yields(&mut leases, 0, 100, 8000);
        let place = if is_later {
            enter(&mut leases, 0, 101, 8000)
        } else {
            yielded
        };
        // The node took the lease back and granted it to that entry. The push needs confirming, and
        // arrives first.
        assert_eq!(
            leases.pushed(0, place, Some(fence(6)), None, at(102)),
            Push::Unconfirmed
        );

        leases.queued(0, yielded, at(103));
        if is_later {
            leases.queued(0, place, at(104));
        }

        let renewed = enter(&mut leases, 0, 9000, 8000);
        grant_after_restart(&mut leases, 0, renewed, Some(fence(6)), at(9001));
        assert_eq!(
            fences(&leases, 9001),
            [],
            "what it had counted then, it may have forgotten"
        );
    }
}

#[test]
fn doubt_about_a_later_request_survives_the_answer_to_a_yield_and_to_an_earlier_one() {
    let mut leases = over(3);
    let early = enter(&mut leases, 0, 0, 8000);
    grant(&mut leases, 0, early, Some(fence(5)), at(1));
    let yielded = yields(&mut leases, 0, 100, 8000);
    let later = enter(&mut leases, 0, 101, 8000);
    grant_unconfirmed(&mut leases, 0, later);
    leases.queued(0, yielded, at(103));
    let renewed = enter(&mut leases, 0, 9000, 8000);
    grant_after_restart(&mut leases, 0, renewed, Some(fence(6)), at(9001));
    assert_eq!(fences(&leases, 9001), []);

    let (mut leases, first) = acquired(3, &[], 8000);
    let place = enter(&mut leases, 0, 1, 8000);
    assert_eq!(
        leases.pushed(0, place, Some(fence(6)), None, at(2)),
        Push::Unconfirmed
    );
    leases.refused(0, first, at(3));
    let renewed = enter(&mut leases, 0, 9000, 8000);
    grant_after_restart(&mut leases, 0, renewed, Some(fence(6)), at(9001));
    assert_eq!(fences(&leases, 9001), []);
}

#[test]
fn a_grant_in_doubt_outlives_the_late_answers_to_what_was_asked_before_it() {
    let (mut leases, first) = acquired(3, &[], 8000);
    let place = enter(&mut leases, 0, 1, 8000);
    let renewed = enter(&mut leases, 0, 2, 8000);
    // A node that may have lost leases grants to the renewed entry. The push arrives before the
    // replies.
    assert_eq!(
        leases.pushed(0, renewed, None, None, at(3)),
        Push::Unconfirmed
    );
    leases.refused(0, first, at(4));
    leases.queued(0, place, at(5));
    leases.queued(0, renewed, at(6));
    assert!(
        leases.is_granted_on(0),
        "it has to be given back, or it stands until it expires"
    );
}
