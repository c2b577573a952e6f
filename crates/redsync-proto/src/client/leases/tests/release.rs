//! Tests which nodes must get a release, and how often, until none has the token.

use super::*;

#[test]
fn what_stood_again_while_it_was_released_is_released_again() {
    let (mut leases, _) = acquired(1, &[0], 8000);
    let number = extend(&mut leases, 1000, 8000, true);
    assert_eq!(leases.release(false, at(1)), [0]);
    leases.extended(0, number, &Extended::Retaken, at(1));
    leases.released(0, &Released::NotHeld);
    assert_eq!(leases.holders(), [0]);
}

#[test]
fn not_held_is_not_certain_where_the_answer_to_acquiring_was_never_seen() {
    let (mut leases, _) = acquired(3, &[0, 1], 8000);
    let number = extend(&mut leases, 1000, 8000, false);
    leases.extended(2, number, &Extended::NotHeld, at(1));
    assert_eq!(
        leases.holders(),
        [0, 1, 2],
        "the request may still arrive there"
    );
}

#[test]
fn a_refusal_that_may_have_overtaken_the_grant_spares_no_release() {
    let (mut leases, acquire) = acquired(3, &[0, 1], 8000);
    let number = extend(&mut leases, 1, 8000, false);
    grant(&mut leases, 2, acquire, None, at(2));
    for node in [1, 2] {
        leases.extended(node, number, &Extended::NotHeld, at(3));
    }
    assert_eq!(leases.release(false, at(4)), [0, 2]);
}

#[test]
fn a_refusal_that_may_have_overtaken_a_retake_spares_no_release() {
    let (mut leases, acquire) = acquired(3, &[0, 1], 8000);
    leases.refused(2, acquire, at(0));
    let (retake, _) = leases.extend(crate::IfFree::Retake, term(8000), at(1));
    let number = extend(&mut leases, 2, 8000, false);
    leases.extended(2, retake, &Extended::Retaken, at(3));
    leases.extended(2, number, &Extended::NotHeld, at(3));
    assert_eq!(leases.release(false, at(4)), [0, 1, 2]);
}

#[test]
fn what_may_be_taken_again_is_released_until_that_is_answered() {
    let (mut leases, _) = acquired(1, &[0], 8000);
    let number = extend(&mut leases, 1000, 8000, true);
    leases.give_back(at(1000));
    assert_eq!(leases.release(false, at(1)), [0]);
    leases.released(0, &Released::NotHeld);
    assert!(leases.is_open(), "the late request may take it again");
    leases.extended(0, number, &Extended::Retaken, at(1));
    assert_eq!(leases.holders(), [0]);
    assert_eq!(leases.release(false, at(1)), [0]);
    leases.released(0, &Released::Released);
    assert!(!leases.is_open());
}

#[test]
fn what_expired_before_it_was_given_back_was_lost() {
    let (mut leases, _) = acquired(1, &[0], 8000);
    leases.give_back(at(8000));
    assert!(leases.is_past(at(8000)));
    let (mut leases, _) = acquired(1, &[0], 8000);
    leases.give_back(at(7999));
    assert!(!leases.is_past(at(8000)), "it was given back in time");
}

#[test]
fn an_answer_that_was_under_way_during_the_release_is_out_of_date() {
    let (mut leases, acquire) = acquired(1, &[], 8000);
    assert_eq!(leases.release(false, at(1)), [0]);
    leases.released(0, &Released::Released);
    grant(&mut leases, 0, acquire, None, at(1));
    assert!(!leases.is_open());
}

#[test]
fn a_node_is_asked_to_release_by_one_at_a_time() {
    let (mut leases, _) = acquired(2, &[0, 1], 8000);
    assert_eq!(leases.release(false, at(3)).len(), 2);
    assert_eq!(leases.release(false, at(3)).len(), 0);
    leases.release_lost(1);
    assert_eq!(leases.release(false, at(3)).len(), 1);
}

#[test]
fn a_queue_entry_is_released_but_not_extended() {
    let (mut leases, number) = in_queue(3);
    assert_eq!(leases.holders(), Vec::<usize>::new());
    assert_eq!(leases.release(false, at(12)), [0]);
    leases.released(0, &Released::Left);
    assert!(!leases.is_open());
    assert_eq!(
        push(&mut leases, number, 2),
        Push::Unwanted,
        "what was under way meanwhile"
    );
}

#[test]
fn a_queue_entry_that_was_told_of_while_it_was_released_is_released_again() {
    let (mut leases, _) = in_queue(3);
    let renewed = enter(&mut leases, 0, 10, 8000);
    leases.give_back(at(11));
    assert_eq!(leases.release(false, at(12)), [0]);
    // It may have been applied after the release, whose reply comes last.
    leases.queued(0, renewed, at(12));
    leases.released(0, &Released::Left);
    assert!(leases.is_open());
}

#[test]
fn a_release_that_overtakes_a_yield_finds_the_lease_and_the_queue_entry_comes_later() {
    let mut leases = in_minority();
    yields(&mut leases, 0, 10, 8000);
    leases.give_back(at(11));
    assert_eq!(leases.release(false, at(12)), [0]);
    leases.released(0, &Released::Released);
    assert!(
        leases.is_open(),
        "what the yield brings has to be released, too"
    );
}

#[test]
fn a_queue_entry_that_is_being_renewed_may_bring_a_lease_where_an_extension_found_none() {
    let (mut leases, acquire) = acquired(3, &[], 8000);
    (0..3).for_each(|node| grant(&mut leases, node, acquire, None, at(1)));
    let renewed = enter(&mut leases, 0, 10, 8000);
    let number = extend(&mut leases, 20, 8000, false);
    leases.extended(0, number, &Extended::NotHeld, at(21));
    assert!(leases.is_open());
    leases.give_back(at(30));
    assert!(
        leases.release(false, at(30)).contains(&0),
        "what {renewed:?} brings is released"
    );
}

#[test]
fn a_grant_that_was_told_of_may_have_come_after_an_extension_found_none() {
    let (mut leases, entered) = in_queue(3);
    let number = extend(&mut leases, 20, 8000, false);
    // The node applied the extension first, but that reply arrives last.
    assert_eq!(push(&mut leases, entered, 21), Push::Counts);
    let another = Holder::new("other", TimeLeft::Unknown);
    leases.extended(0, number, &Extended::HeldByAnother(another), at(22));
    assert_eq!(leases.end_on(0), None);
    assert!(leases.is_open(), "it is released in the end");
}

#[test]
fn a_lease_that_is_told_of_while_it_is_given_back_is_gone_with_that() {
    let (mut leases, number) = in_queue(1);
    leases.give_back(at(2));
    assert_eq!(
        push(&mut leases, number, 3),
        Push::Unwanted,
        "no release is in flight yet"
    );
    leases.release(false, at(3));
    assert_eq!(push(&mut leases, number, 3), Push::EndsWithRelease);

    let mut unheard = leases.clone();
    unheard.release_lost(0);
    assert!(
        unheard.is_granted_on(0) && unheard.is_to_be_released(),
        "the release was lost"
    );
    leases.released(0, &Released::Released);
    assert!(!leases.is_open());
    assert_eq!(
        push(&mut leases, number, 3),
        Push::Unwanted,
        "no release is in flight any more"
    );
}

#[test]
fn a_lease_that_a_request_brings_which_its_release_may_have_overtaken_is_to_be_given_back() {
    let (mut leases, number) = in_queue(1);
    let renewal = enter(&mut leases, 0, 2, 8000);
    leases.give_back(at(3));
    leases.release(false, at(3));
    assert_eq!(
        push(&mut leases, number, 3),
        Push::Unwanted,
        "a place is being asked for"
    );
    leases.queued(0, renewal, at(4));
    assert_eq!(
        push(&mut leases, number, 3),
        Push::Unwanted,
        "it was when the release was sent"
    );
}

#[test]
fn what_says_too_late_that_nothing_was_there_does_not_keep_a_lease_from_being_given_back() {
    for may_retake in [false, true] {
        let (mut leases, entered) = in_queue(3);
        let extending = extend(&mut leases, 2, 8000, may_retake);
        leases.give_back(at(3));
        leases.release(false, at(3));
        assert_eq!(push(&mut leases, entered, 3), Push::EndsWithRelease);
        // The node applied the extension, then handed the lease over. The extension's reply arrives
        // last.
        let another = Holder::new("other", TimeLeft::Unknown);
        leases.extended(0, extending, &Extended::HeldByAnother(another), at(4));
        assert!(leases.is_open(), "the release is under way");

        leases.release_lost(0);

        assert!(leases.is_to_be_released(), "it was lost");
    }
}

#[test]
fn a_release_is_repeated_while_a_put_back_may_follow_it() {
    let (mut leases, _) = acquired(1, &[0], 8000);
    let (number, _) = leases.extend(crate::IfFree::Leave, term(8000), at(1));
    assert!(leases.put_back(0, number, at(1)));

    leases.release(false, at(2));
    leases.released::<Holder>(0, &Released::NotHeld);

    assert!(leases.is_to_be_released());
}

#[test]
fn only_a_holder_puts_its_lease_back() {
    for is_released in [false, true] {
        let (mut leases, _) = acquired(1, &[0], 8000);
        let (number, _) = leases.extend(crate::IfFree::Leave, term(8000), at(1));
        if is_released {
            leases.release(false, at(2));
        }
        assert!(!leases.put_back(0, number, at(if is_released { 3 } else { 8000 })));
    }
}
