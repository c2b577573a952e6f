//! Tests what follows from requests and replies, in whatever order they come.

mod fences;
mod release;

use super::*;
use crate::{Holder, Quarantine, TimeLeft};

type Extended = crate::Extended<Holder>;
type Released = crate::Released<Holder>;

fn at(millis: u64) -> Instant {
    Instant::default() + Duration::from_millis(millis)
}

fn term(millis: u64) -> LeaseTerm {
    let expiry = Duration::from_millis(millis);
    LeaseTerm {
        expiry,
        trusted: expiry,
    }
}

/// A token on no node.
fn over(nodes: usize) -> Leases {
    Leases::new(Quorum::of(nodes).unwrap())
}

/// A token whose first request, to acquire until `end`, the nodes `granted` have granted.
fn acquired(nodes: usize, granted: &[usize], end: u64) -> (Leases, RequestNumber) {
    let mut leases = over(nodes);
    let number = leases.acquire(term(end), at(0));
    granted
        .iter()
        .for_each(|&node| grant(&mut leases, node, number, None, at(0)));
    (leases, number)
}

/// A token that node 0 has queued at 1 ms, and the request that set its entry.
fn in_queue(nodes: usize) -> (Leases, RequestNumber) {
    let mut leases = over(nodes);
    let number = enter(&mut leases, 0, 0, 8000);
    leases.queued(0, number, at(1));
    (leases, number)
}

/// A waiter's token to which only node 0 of three has granted the lease, at 1 ms.
fn in_minority() -> Leases {
    let mut leases = over(3);
    let number = enter(&mut leases, 0, 0, 8000);
    grant(&mut leases, 0, number, None, at(1));
    leases
}

/// Asks all nodes to extend, whatever is known of them.
fn extend(leases: &mut Leases, sent: u64, trusted: u64, may_retake: bool) -> RequestNumber {
    let number = leases.next_request(term(trusted), at(sent));
    let kind = if may_retake {
        Kind::Retake
    } else {
        Kind::Extend
    };
    let nodes = 0..leases.nodes.len();
    nodes.for_each(|node| {
        leases
            .requests
            .add(node, number, kind, at(sent), term(trusted).trusted);
    });
    number
}

fn enter(leases: &mut Leases, node: usize, sent: u64, trusted: u64) -> RequestNumber {
    leases.enter(&[node], term(trusted), at(sent))
}

fn yields(leases: &mut Leases, node: usize, sent: u64, trusted: u64) -> RequestNumber {
    let (number, nodes) = leases.yield_minority(term(trusted), at(sent)).unwrap();
    assert_eq!(nodes, [node]);
    number
}

fn grant(
    leases: &mut Leases,
    node: usize,
    number: RequestNumber,
    fence: Option<Fence>,
    now: Instant,
) {
    leases
        .granted(node, number, fence, Quarantine::None, now)
        .unwrap();
}

/// Passes in a grant that node 0 pushed to the queue entry that request `number` set.
fn push(leases: &mut Leases, number: RequestNumber, now: u64) -> Push {
    leases.pushed(0, number, None, Some(Quarantine::None), at(now))
}

fn grant_unconfirmed(leases: &mut Leases, node: usize, number: RequestNumber) {
    leases
        .granted(node, number, None, Quarantine::Unknown, at(0))
        .unwrap_err();
}

#[test]
fn a_late_answer_does_not_override_a_newer_and_shorter_end() {
    let (mut leases, _) = acquired(1, &[0], 8000);
    let longer = extend(&mut leases, 0, 8000, false);
    let shorter = extend(&mut leases, 0, 100, false);
    leases.extended(0, shorter, &Extended::Extended(None), at(1));
    leases.extended(0, longer, &Extended::Extended(None), at(2));
    assert_eq!(leases.valid_until(), Some(at(100)));
}

#[test]
fn an_answer_is_worth_no_more_than_the_shortest_end_asked_for_since() {
    let (mut leases, acquire) = acquired(3, &[0, 1], 8000);
    let shorter = extend(&mut leases, 0, 100, false);
    leases.extended(0, shorter, &Extended::Extended(None), at(1));
    leases.extended(1, shorter, &Extended::Extended(None), at(1));
    // The third node's old reply arrives. It is unknown whether that node has applied the shorter
    // extension.
    grant(&mut leases, 2, acquire, None, at(2));
    let longer = extend(&mut leases, 1000, 8000, false);
    leases.extended(0, longer, &Extended::Extended(None), at(3));
    assert_eq!(leases.valid_until(), Some(at(100)));
}

#[test]
fn an_older_and_shorter_request_may_be_applied_after_a_newer_and_longer_one() {
    let (mut leases, _) = acquired(1, &[0], 8000);
    let shorter = extend(&mut leases, 10, 100, false);
    let longer = extend(&mut leases, 20, 8000, false);
    leases.extended(0, longer, &Extended::Extended(None), at(30));
    assert_eq!(
        leases.valid_until(),
        Some(at(120)),
        "the shorter may be applied any time after the longer was sent"
    );
    leases.extended(0, shorter, &Extended::Extended(None), at(40));
    let newer = extend(&mut leases, 50, 8000, false);
    leases.extended(0, newer, &Extended::Extended(None), at(60));
    assert_eq!(leases.valid_until(), Some(at(8050)), "all are answered");
}

#[test]
fn an_older_and_shorter_request_bounds_a_newer_one_though_its_answer_comes_first() {
    let (mut leases, _) = acquired(1, &[0], 8000);
    let shorter = extend(&mut leases, 10, 100, false);
    let longer = extend(&mut leases, 20, 8000, false);
    leases.extended(0, shorter, &Extended::Extended(None), at(30));
    leases.extended(0, longer, &Extended::Extended(None), at(31));
    assert_eq!(
        leases.valid_until(),
        Some(at(120)),
        "the node may have applied the shorter last"
    );
}

#[test]
fn extensions_that_the_caller_drops_do_not_pile_up() {
    let (mut leases, _) = acquired(3, &[0, 1, 2], 8000);
    for sent in 0..1000 {
        extend(&mut leases, sent, 8000, false);
    }
    let number = extend(&mut leases, 1000, 8000, false);
    (0..3).for_each(|node| leases.extended(node, number, &Extended::Extended(None), at(1001)));
    assert_eq!(leases.valid_until(), Some(at(9000)));
    assert!((0..3).all(|node| leases.requests.unanswered(node).count() < 20));
}

#[test]
fn a_lost_request_that_is_shorter_bounds_all_that_come_after() {
    let (mut leases, _) = acquired(1, &[0], 8000);
    extend(&mut leases, 10, 100, false);
    for sent in [20, 60, 90] {
        let longer = extend(&mut leases, sent, 8000, false);
        leases.extended(0, longer, &Extended::Extended(None), at(sent + 1));
        assert_eq!(leases.valid_until(), Some(at(sent + 100)));
    }
}

#[test]
fn a_dropped_request_bounds_later_ones_although_all_requests_after_it_are_answered() {
    let (mut leases, _) = acquired(1, &[0], 8000);
    extend(&mut leases, 10, 100, false);
    let answered: Vec<RequestNumber> = (20..40)
        .map(|sent| extend(&mut leases, sent, 8000, false))
        .collect();
    answered
        .iter()
        .for_each(|&number| leases.extended(0, number, &Extended::Extended(None), at(50)));

    let last = extend(&mut leases, 60, 8000, false);
    leases.extended(0, last, &Extended::Extended(None), at(61));

    assert_eq!(
        leases.valid_until(),
        Some(at(160)),
        "the node may apply the short one last"
    );
}

#[test]
fn a_lost_request_of_the_same_length_costs_nothing() {
    let (mut leases, _) = acquired(1, &[0], 8000);
    extend(&mut leases, 1000, 8000, false);
    let number = extend(&mut leases, 2000, 8000, false);
    leases.extended(0, number, &Extended::Extended(None), at(2001));
    assert_eq!(leases.valid_until(), Some(at(10_000)));
}

#[test]
fn longer_ends_count_as_they_are_answered() {
    let (mut leases, _) = acquired(3, &[0, 1, 2], 8000);
    let mut last = 8000;
    for _ in 0..20 {
        last += 1000;
        let number = extend(&mut leases, last - 8000, 8000, false);
        leases.extended(0, number, &Extended::Extended(None), at(0));
        leases.extended(2, number, &Extended::Extended(None), at(0));
        assert_eq!(leases.valid_until(), Some(at(last)));
    }
}

#[test]
fn a_grant_in_doubt_counts_for_nothing_and_is_released() {
    let (mut leases, acquire) = acquired(3, &[0], 8000);
    grant_unconfirmed(&mut leases, 1, acquire);
    assert_eq!(leases.valid_until(), None);
    assert_eq!(
        leases.holders(),
        [0, 1, 2],
        "what was granted is to be released"
    );
    assert_eq!(leases.release(false, at(2)), [0, 1, 2]);
}

#[test]
fn a_last_request_of_who_handed_the_token_on_may_still_be_applied() {
    let mut leases = over(1);
    leases.presume(Some(Duration::from_secs(1)), term(10_000), at(0));
    let number = extend(&mut leases, 0, 10_000, false);
    leases.extended(0, number, &Extended::Extended(None), at(1));
    assert_eq!(leases.valid_until(), Some(at(1000)));
}

#[test]
fn an_old_refusal_does_not_undo_a_newer_grant() {
    let (mut leases, acquire) = acquired(3, &[0, 1], 8000);
    let number = extend(&mut leases, 1000, 8000, true);
    leases.extended(2, number, &Extended::Retaken, at(1));
    leases.refused(2, acquire, at(2));
    assert_eq!(leases.holders(), [0, 1, 2]);
}

#[test]
fn what_is_over_stays_over() {
    let (mut leases, _) = acquired(1, &[0], 8000);
    let number = extend(&mut leases, 7000, 13_000, false);
    assert!(leases.is_past(at(8000)));
    leases.extended(0, number, &Extended::Extended(None), at(8001));
    assert!(leases.is_past(at(8002)));
    let another = Extended::HeldByAnother(Holder::new("other", TimeLeft::Unknown));
    leases.extended(0, number, &another, at(8003));
    assert!(leases.is_past(at(0)), "even if time went back");
}

#[test]
fn a_grant_that_is_told_counts_from_when_the_queue_entry_was_last_asked_for() {
    let (mut leases, _) = in_queue(1);
    let second = enter(&mut leases, 0, 2500, 8000);
    leases.queued(0, second, at(2501));
    assert_eq!(push(&mut leases, second, 5000), Push::Counts);
    assert_eq!(
        leases.valid_until(),
        Some(at(2500 + 8000)),
        "not from when it was heard of"
    );
}

#[test]
fn a_push_for_a_queue_entry_counts_although_its_renewal_was_never_applied() {
    let (mut leases, place) = in_queue(1);
    let renewal = enter(&mut leases, 0, 100, 8000);
    leases.not_applied(0, renewal);

    let push = push(&mut leases, place, 200);

    assert_eq!((push, leases.valid_until()), (Push::Counts, Some(at(8000))));
}

#[test]
fn a_grant_to_a_queue_entry_whose_renewal_is_under_way_counts_from_before_that() {
    let (mut leases, first) = in_queue(1);
    let second = enter(&mut leases, 0, 2500, 8000);
    assert_eq!(push(&mut leases, first, 2501), Push::Counts);
    assert_eq!(leases.valid_until(), Some(at(8000)));
    grant(&mut leases, 0, second, None, at(2502));
    assert_eq!(leases.valid_until(), Some(at(2500 + 8000)));
}

#[test]
fn a_grant_that_is_told_before_the_queue_entry_was_confirmed_stands() {
    let mut leases = over(1);
    let number = enter(&mut leases, 0, 0, 8000);
    assert_eq!(push(&mut leases, number, 1), Push::Counts);
    // The node sent this reply before the grant, but it arrives after the push.
    leases.queued(0, number, at(2));
    assert_eq!(leases.valid_until(), Some(at(8000)));
}

#[test]
fn only_a_request_that_is_sent_after_a_grant_can_show_that_its_lease_is_gone() {
    let mut leases = over(1);
    let first = enter(&mut leases, 0, 0, 8000);
    let second = enter(&mut leases, 0, 1, 8000);

    // The node applied the second request, then the first, and then granted the lease.
    push(&mut leases, first, 2);
    leases.queued(0, second, at(3));
    assert_eq!(leases.valid_until(), Some(at(8000)));

    let third = enter(&mut leases, 0, 4, 8000);
    leases.queued(0, third, at(5));
    assert_eq!(leases.valid_until(), None);
}

#[test]
fn a_grant_to_a_queue_entry_that_was_renewed_since_without_having_the_lease_is_over() {
    let mut leases = over(1);
    let first = enter(&mut leases, 0, 0, 8000);
    let second = enter(&mut leases, 0, 9000, 8000);
    leases.queued(0, second, at(9001));
    // A delayed push for the first request, whose lease has expired.
    assert_eq!(push(&mut leases, first, 9002), Push::Stale);
    assert_eq!(leases.valid_until(), None);
}

#[test]
fn a_grant_from_before_a_yield_is_stale_though_the_yield_is_not_answered_yet() {
    let mut leases = over(3);
    let entered = enter(&mut leases, 0, 0, 8000);
    assert_eq!(push(&mut leases, entered, 1), Push::Counts);
    assert_eq!(leases.minority(at(2)), [0]);
    let yielded = yields(&mut leases, 0, 2, 8000);
    assert_eq!(push(&mut leases, entered, 3), Push::Stale);
    assert_eq!(leases.end_on(0), None);
    leases.queued(0, yielded, at(4));
    assert_eq!(
        push(&mut leases, yielded, 5),
        Push::Counts,
        "granted anew, after it"
    );
    assert_eq!(leases.end_on(0), Some(at(2 + 8000)));
}

#[test]
fn a_lease_counts_for_nothing_as_long_as_a_yield_is_unanswered() {
    let mut leases = in_minority();
    yields(&mut leases, 0, 10, 8000);
    // The yield is lost with its connection, and may still be applied. A new `enter` finds that the
    // lease still exists.
    let again = enter(&mut leases, 0, 20, 8000);
    grant(&mut leases, 0, again, None, at(21));
    assert_eq!((leases.end_on(0), leases.is_yielding()), (None, true));
}

#[test]
fn what_was_asked_before_a_yield_was_answered_may_have_been_granted_before_it() {
    let mut leases = in_minority();
    let yielded = yields(&mut leases, 0, 10, 8000);
    // This request uses another connection. It reaches the node before the yield, but its reply
    // arrives last.
    let overtaking = enter(&mut leases, 0, 20, 8000);
    leases.queued(0, yielded, at(30));
    grant(&mut leases, 0, overtaking, None, at(31));
    assert_eq!(leases.end_on(0), None);
    let later = enter(&mut leases, 0, 40, 8000);
    grant(&mut leases, 0, later, None, at(41));
    assert_eq!(leases.end_on(0), Some(at(40 + 8000)));
}

#[test]
fn what_is_granted_to_the_yield_itself_counts() {
    let mut leases = in_minority();
    let yielded = yields(&mut leases, 0, 10, 8000);
    grant(&mut leases, 0, yielded, None, at(11));
    assert_eq!(
        (leases.end_on(0), leases.is_yielding()),
        (Some(at(10 + 8000)), false)
    );
}

#[test]
fn a_majority_is_never_yielded() {
    let mut leases = over(3);
    for node in 0..2 {
        let number = enter(&mut leases, node, 0, 8000);
        assert_eq!(
            leases.minority(at(1)),
            if node == 0 { vec![] } else { vec![0] }
        );
        grant(&mut leases, node, number, None, at(1));
    }
    assert_eq!(leases.minority(at(2)), Vec::<usize>::new());
    leases.give_back(at(3));
    assert_eq!(
        leases.minority(at(4)),
        Vec::<usize>::new(),
        "what is given back is released, not yielded"
    );
}

#[test]
fn minorities_of_different_ages_do_not_make_a_lock_that_was_lost_before_it_was_had() {
    let mut leases = over(3);
    let early = enter(&mut leases, 0, 0, 100);
    grant(&mut leases, 0, early, None, at(1));
    let late = enter(&mut leases, 1, 200, 100);
    grant(&mut leases, 1, late, None, at(201));
    assert!(
        !leases.is_past(at(202)),
        "there was never a majority at one time"
    );
    let again = enter(&mut leases, 0, 210, 100);
    grant(&mut leases, 0, again, None, at(211));
    assert_eq!(leases.valid_until(), Some(at(300)));
}

#[test]
fn a_lease_that_is_being_yielded_is_not_yielded_again() {
    let mut leases = in_minority();
    let renewed = enter(&mut leases, 0, 10, 8000);
    yields(&mut leases, 0, 20, 8000);
    // An earlier request is answered meanwhile. The node could apply two yields in reverse order,
    // and the reply to the later one would report a lease that the earlier one has passed to
    // another waiter.
    grant(&mut leases, 0, renewed, None, at(21));
    assert_eq!(leases.minority(at(22)), Vec::<usize>::new());
}

#[test]
fn a_queue_entry_that_comes_of_a_yield_is_known_though_the_lease_was_told_of_meanwhile() {
    let mut leases = in_minority();
    let renewed = enter(&mut leases, 0, 10, 8000);
    let yielded = yields(&mut leases, 0, 20, 8000);
    grant(&mut leases, 0, renewed, None, at(21));
    leases.queued(0, yielded, at(22));
    assert!(!leases.is_granted_on(0), "it is in the queue there");
}

#[test]
fn a_late_queued_does_not_revoke_a_lease_that_an_overtaken_request_has_got() {
    let mut leases = over(1);
    let (older, newer) = (
        enter(&mut leases, 0, 0, 1_000),
        enter(&mut leases, 0, 1, 1_000),
    );

    grant(&mut leases, 0, older, None, at(2));
    leases.queued(0, newer, at(3));

    assert_eq!(leases.standing(at(3)), Standing::Held);
}
