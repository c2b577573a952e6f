use super::*;

const REFRESH: Duration = Duration::from_secs(3);
const MS: Duration = Duration::from_millis(1);
const START: Instant = Instant::from_nanos(100_000_000_000);

/// A timetable for one node, whose waiters have these tickets, and their first requests.
fn waiting<const N: usize>(tickets: [u64; N]) -> (Timetable<u64>, [Asked<u64>; N]) {
    let mut timetable = Timetable::new(1);
    let asked = tickets.map(|ticket| {
        let token = Token::from_text(format!("token-{ticket}")).unwrap();
        timetable.join(
            ticket,
            &token,
            (Ticket::from_micros(ticket), START),
            REFRESH,
            START,
        )
    });
    (timetable, asked)
}

fn due(timetable: &mut Timetable<u64>, now: Instant) -> Vec<u64> {
    timetable
        .due_places(0, now)
        .into_iter()
        .map(|asked| asked.waiter)
        .collect()
}

fn holder(left: Duration) -> Holder {
    Holder::new(format!("{:040x}.0ms6emw7yr@web-1", 1), TimeLeft::For(left))
}

#[test]
fn places_are_renewed_together_and_one_request_at_a_time() {
    let (mut timetable, _) = waiting([1, 2]);
    assert_eq!(due(&mut timetable, START + REFRESH - MS), []);
    assert_eq!(due(&mut timetable, START + REFRESH), [1, 2]);

    timetable.freed(0, START + REFRESH);
    assert_eq!(due(&mut timetable, START + REFRESH), []);
    timetable.reopen(0);
    assert_eq!(due(&mut timetable, START + REFRESH), [1]);
}

#[test]
fn the_first_two_positions_ask_when_the_lease_ends_and_each_further_one_later() {
    for (position, after) in [(1, 3), (2, 3), (3, 23), (5, 63)] {
        let (mut timetable, [asked]) = waiting([1]);
        timetable.placed(0, &asked, Placed::Queued(position), None, START);
        timetable.answered(0, &holder(500 * MS), START);
        assert_eq!(timetable.next_look(START), Some(START + (500 + after) * MS));
    }
}

#[test]
fn the_first_waiter_polls_a_holder_of_another_library() {
    let (mut timetable, [_, first]) = waiting([2, 1]);
    timetable.placed(0, &first, Placed::Queued(1), None, START);
    timetable.answered(0, &Holder::new("dGhlaXJz", TimeLeft::Forever), START);
    assert_eq!(due(&mut timetable, START + FOREIGN_POLL_INTERVAL), [1]);
}

#[test]
fn an_answer_does_not_put_off_a_request_that_became_due_meanwhile() {
    let (mut timetable, [asked]) = waiting([1]);
    timetable.interrupted(0, START);
    timetable.placed(0, &asked, Placed::Queued(1), None, START);
    assert_eq!(due(&mut timetable, START), [1]);
}

#[test]
fn the_pause_after_a_failure_doubles_until_the_node_answers() {
    let (mut timetable, asked) = waiting([1]);
    let pause = |timetable: &mut Timetable<u64>| {
        timetable.failed(0, asked.iter(), START);
        timetable
            .next_look(START)
            .unwrap()
            .saturating_since(START)
            .as_millis()
    };
    assert_eq!(
        [(); 8].map(|()| pause(&mut timetable)),
        [20, 40, 80, 160, 320, 640, 1_000, 1_000]
    );
    timetable.answered(0, &holder(REFRESH), START);
    assert_eq!(pause(&mut timetable), 20);
}

#[test]
fn a_minority_is_yielded_after_a_window_that_doubles_if_that_was_in_vain() {
    let (mut timetable, [Asked { token, .. }]) = waiting([1]);
    for (window, in_vain) in [(10, true), (20, true), (40, false), (10, false)] {
        let at = timetable
            .schedule_yield(&token, Some(10 * MS), START)
            .unwrap();
        assert!((window..2 * window).contains(&at.saturating_since(START).as_millis()));
        assert!(timetable.due_yield(at - MS).is_none() && timetable.due_yield(at).is_some());
        timetable.yielded(&token, in_vain);
    }
    timetable.schedule_yield(&token, Some(10 * MS), START);
    timetable.schedule_yield(&token, None, START);
    assert!(timetable.due_yield(START + REFRESH).is_none());
}

#[test]
fn a_corrected_ticket_changes_the_order() {
    let (mut timetable, [early, _]) = waiting([1, 2]);
    timetable.correct(&early.token, START, |_, _| Some(Ticket::from_micros(3)));
    timetable.freed(0, START);
    assert_eq!(due(&mut timetable, START), [1, 2]);
}

#[test]
fn nothing_is_due_for_a_waiter_that_has_left() {
    let (mut timetable, [Asked { token, .. }]) = waiting([1]);
    timetable.schedule_yield(&token, Some(MS), START);
    timetable.leave(&token, START);
    assert!(
        due(&mut timetable, START + REFRESH).is_empty()
            && timetable.due_yield(START + REFRESH).is_none()
    );
    assert_eq!(
        [START, START + LINGER].map(|now| timetable.next_look(now)),
        [Some(START + LINGER), None]
    );
    assert_eq!(timetable.forget(&token, START), Some(1));
}

#[test]
fn a_queue_entry_is_renewed_at_once_some_times_and_then_at_a_steady_pace() {
    let (mut schedule, refresh) = (EntrySchedule::default(), Duration::from_secs(1));
    let began = Instant::default() + Duration::from_secs(100);
    let (mut now, mut renewals) = (began, 0);
    while now < began + Duration::from_secs(10) {
        match schedule.take(now, refresh) {
            Ok(()) => renewals += 1,
            Err(later) => {
                assert!(later > now, "time goes on");
                now = later;
            }
        }
    }
    assert!((500..=540).contains(&renewals), "{renewals} in 10 s");
    now = now + Duration::from_secs(10);
    assert!(
        (0..MAX_RENEWAL_BURST).all(|_| schedule.take(now, refresh).is_ok()),
        "what was long ago is forgotten"
    );
    assert!(schedule.take(now, refresh).is_err());
}

#[test]
fn a_queue_entry_that_is_renewed_often_anyway_is_not_held_up() {
    let (mut schedule, refresh) = (EntrySchedule::default(), Duration::from_millis(8));
    let mut now = Instant::default();
    for _ in 0..1_000 {
        now = now + refresh / 2;
        assert!(schedule.take(now, refresh).is_ok());
    }
}

/// Returns the batches of two waiters in their first second, on a node that cannot push. The holder
/// arrived `lead` before them, and stays.
fn polls_behind_a_holder(lead: Duration) -> Vec<(Duration, usize)> {
    let holder = holder(REFRESH);
    let ticket = holder.since().unwrap() * 1_000 + lead.as_micros() as u64;
    let (mut timetable, asked) = waiting([ticket, ticket + 1]);
    let (mut batch, mut now, mut polls) = (asked.to_vec(), START, Vec::new());

    while now < START + 1_000 * MS {
        for asked in &batch {
            let placed = Placed::Queued(asked.waiter - ticket + 1);
            timetable.placed(0, asked, placed, Some(50 * MS), now);
        }
        timetable.answered(0, &holder, now);
        timetable.reopen(0);

        now = timetable.next_look(now).unwrap();
        batch = timetable.due_places(0, now);
        polls.push((now.saturating_since(START), batch.len()));
    }
    polls
}

#[test]
fn behind_a_new_holder_only_the_first_waiter_polls_quickly_and_not_for_long() {
    let polls = polls_behind_a_holder(Duration::ZERO);

    assert_eq!(polls[..2], [(MS, 1), (2 * MS, 1)]);
    let mut late = polls.windows(2).filter(|pair| pair[0].0 > 200 * MS);
    assert!(
        late.all(|pair| pair[1].0 - pair[0].0 == 50 * MS),
        "{polls:?}"
    );
}

#[test]
fn behind_a_long_holder_there_are_only_the_regular_polls() {
    assert_eq!(polls_behind_a_holder(200 * MS).len(), 20);
}
