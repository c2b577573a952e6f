//! The Lua scripts for failovers, on a real server, decide as the protocol's rules do. The model
//! runs those rules.

use std::time::Duration;

use redsync_proto::failover::{Epoch, Incarnation};
use redsync_testkit::RedisServer;

const MARKER_SCRIPT: &str =
    include_str!("../../../crates/redsync/src/node/redis/dialect/scripts/marker.lua");
const DISPLACE_SCRIPT: &str =
    include_str!("../../../crates/redsync/src/node/redis/dialect/scripts/displace.lua");

/// What may happen to a primary between two runs of the marker's script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Nothing,
    /// It is promoted by this command, although it is a primary.
    Elect(&'static str),
    /// It is a replica for a moment. The counters of these commands are reset afterwards.
    DemoteUnnoticed,
    ResetCounters,
    /// It keeps its keys.
    Restart,
}

const EVENTS: [Event; 6] = [
    Event::Nothing,
    Event::Elect("SLAVEOF"),
    Event::Elect("REPLICAOF"),
    Event::DemoteUnnoticed,
    Event::ResetCounters,
    Event::Restart,
];

/// The events before the script's first run. They give it different counters to record.
const PRELUDES: [&[Event]; 4] = [
    &[],
    &[Event::Elect("SLAVEOF")],
    &[Event::Elect("REPLICAOF")],
    &[
        Event::ResetCounters,
        Event::Elect("SLAVEOF"),
        Event::Elect("REPLICAOF"),
    ],
];

#[test]
fn the_script_starts_a_new_epoch_exactly_if_the_rule_says_so() {
    let is_redis_6 = RedisServer::start()
        .info("server")
        .contains("redis_version:6.");
    let is_reset = |event: &Event| matches!(event, Event::ResetCounters | Event::DemoteUnnoticed);
    let pairs = EVENTS
        .into_iter()
        .flat_map(|first| EVENTS.map(|second| [first, second]));
    let (mut continued, mut ended) = (0, 0);

    for pair in pairs {
        // Redis 6 does not count resets, so a later event can hide one.
        if is_redis_6 && pair.iter().any(is_reset) && pair[1] != Event::Nothing {
            continue;
        }
        for prelude in PRELUDES {
            // The script tells two resets apart only by their durations, which may be equal.
            if prelude.iter().any(is_reset) && pair.iter().any(is_reset) {
                continue;
            }
            if check_epoch(prelude, pair) {
                continued += 1;
            } else {
                ended += 1;
            }
        }
    }

    assert!(continued >= 6 && ended >= 6, "{continued}, {ended}");
}

/// Runs the script on a new server before and after `events`, and compares it with the rule. Returns
/// true if the epoch has continued.
fn check_epoch(prelude: &[Event], events: [Event; 2]) -> bool {
    let server = RedisServer::builder().persistent().start();
    let mut present = Incarnation {
        run: 0,
        history: 0,
        elections: 0,
        resets: 0,
    };
    for event in prelude {
        apply(*event, &server, &mut present);
    }
    let (marked, stamp) = (present, stamp_of(&server));

    for event in events {
        apply(event, &server, &mut present);
    }

    let continues = stamp_of(&server) == stamp;
    assert_eq!(
        continues,
        marked.continues_in(&present),
        "{prelude:?}, the script, {events:?}"
    );
    continues
}

#[test]
fn the_script_ends_another_lease_only_while_the_epoch_is_contested() {
    let (server, cut_off) = (RedisServer::start(), Duration::from_secs(10_000));
    for age in [0, 9_000, 10_000, 20_000].map(Duration::from_secs) {
        let now = Duration::from_secs(server.command(&["TIME"]).array()[0].text().parse().unwrap());
        server.set(
            "marker",
            &format!("run:history:0 {}", now.saturating_sub(age).as_micros()),
            None,
        );
        server.set("name", "waiter", None);
        let displace = |token| {
            let pause = cut_off.as_micros().to_string();
            server
                .command(&[
                    "EVAL",
                    DISPLACE_SCRIPT,
                    "2",
                    "name",
                    "marker",
                    token,
                    &pause,
                ])
                .int()
                == 1
        };

        assert!(!displace("another token"));
        assert_eq!(
            displace("waiter"),
            Epoch { age, cut_off }.contested().is_some(),
            "after {age:?}"
        );
    }
}

/// Lets `event` happen on the server, and in the rule's terms.
fn apply(event: Event, server: &RedisServer, present: &mut Incarnation<u32>) {
    let succeed = |command: &[&str]| drop(server.command(command));
    match event {
        Event::Nothing => {}
        Event::Elect(command) => {
            succeed(&[command, "NO", "ONE"]);
            present.elections += 1;
        }
        Event::DemoteUnnoticed => {
            succeed(&["REPLICAOF", "127.0.0.1", &server.port().to_string()]);
            succeed(&["REPLICAOF", "NO", "ONE"]);
            present.history += 1;
            apply(Event::ResetCounters, server, present);
        }
        Event::ResetCounters => {
            succeed(&["CONFIG", "RESETSTAT"]);
            (present.elections, present.resets) = (0, present.resets + 1);
        }
        Event::Restart => {
            server.restart();
            *present = Incarnation {
                run: present.run + 1,
                elections: 0,
                resets: 0,
                ..*present
            };
        }
    }
}

/// Runs the script, and returns the start of the epoch.
fn stamp_of(server: &RedisServer) -> String {
    let reply = server.command(&["EVAL", MARKER_SCRIPT, "2", "marker", "counters", "1"]);
    reply.array()[0]
        .text()
        .rsplit(' ')
        .next()
        .unwrap()
        .to_owned()
}
