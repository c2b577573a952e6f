//! A host name has two addresses, which may lead to different servers.

use std::sync::Arc;

use redsync::Redsync;
use redsync::redis::Credentials;
use redsync_testkit::{Front, Proxy, Quirk, RedisServer, ms, secs, servers, wait_until};
use tokio::time::{Instant, sleep};

use crate::support::network::{Condition, Network, simulate};
use crate::support::{
    DEADLINE, Held, assert_contains, assert_free, cluster, mutual_tls_config, tls_config,
};

#[test]
fn a_new_client_goes_on_if_the_first_address_closes_without_a_reply() {
    let servers = servers(3);
    simulate(async |network| {
        network.set(&servers[0], Condition::Closing);
        network.set(&servers[1], Condition::Closing);

        let locks = client(network, &servers, "");

        assert_locks_on(&locks, &servers[2]).await;
    });
}

#[test]
fn slow_credentials_do_not_keep_a_client_from_the_second_address() {
    let servers = servers(2);
    simulate(async |network| {
        network.set_localhost(&[&servers[0], &servers[1]]);
        network.set(&servers[0], Condition::Closing);
        let builder = network
            .builder()
            .urls("redis://localhost")
            .credentials(|_| async {
                sleep(secs(2)).await;
                Ok(Credentials::new("default", "any"))
            });

        assert_locks_on(&builder.build().unwrap(), &servers[1]).await;
    });
}

#[test]
fn a_client_goes_on_if_the_first_address_is_or_becomes_a_replica() {
    for query in ["", "?failover=on", "?failover=off"] {
        let servers = servers(2);
        simulate(async |network| {
            let old = client(network, &servers, query);
            assert_locks_on(&old, &servers[0]).await;

            servers[0].command(&["REPLICAOF", "127.0.0.1", &servers[1].port().to_string()]);

            _ = old.mutex("refused").try_lock().await;
            assert_locks_on(&old, &servers[1]).await;
            assert_locks_on(&client(network, &servers, query), &servers[1]).await;
        });
    }
}

#[test]
fn a_client_without_the_failover_guard_stays_with_a_replica_that_accepts_writes() {
    let primary = RedisServer::start();
    let writable = RedisServer::builder().config("replica-read-only", "no");
    let servers = [writable.replica_of(&primary).start(), RedisServer::start()];
    simulate(async |network| {
        assert_locks_on(&client(network, &servers, "?failover=off"), &servers[0]).await;
    });
}

#[test]
fn a_holder_keeps_its_lock_if_one_address_of_its_server_goes_bad() {
    for query in ["", "?failover=on"] {
        for condition in [Condition::Closing, Condition::Frozen, Condition::Refusing] {
            let server = RedisServer::start();
            let zone = Proxy::before(&server);
            simulate(async |network| {
                network.set_localhost_ports(&[server.port(), zone.port()]);
                let url = format!("redis://localhost{query}");
                assert_free(&network.client(&url).mutex("first")).await;
                if !query.is_empty() {
                    server.age_markers();
                }
                let locks = network.builder().urls(url).build().unwrap();
                let guard = locks.mutex("name").lock().await.unwrap();

                network.set(&server, condition);
                sleep(secs(30)).await;

                assert!(guard.is_valid(), "{query} {condition:?}");
                assert_free(&locks.mutex("other")).await;
            });
        }
    }
}

#[test]
fn past_a_silent_address_a_client_pauses_names_it_and_returns_when_it_answers() {
    for hidden in ["none", "INFO"] {
        let server = || match hidden {
            "INFO" => RedisServer::builder().user("default", "secret", "~* &* +@all -info"),
            _ => RedisServer::builder().password("secret"),
        };
        let servers = [server().start(), server().start()];
        simulate(async |network| {
            network.set_localhost(&[&servers[0], &servers[1]]);
            let pausing = || {
                network
                    .builder()
                    .urls("redis://:secret@localhost")
                    .build()
                    .unwrap()
            };
            let [holder, new] = [pausing(), pausing()];
            let _guard = holder.mutex("name").expiry(secs(600)).held().await;

            network.set(&servers[0], Condition::Frozen);
            let refused = new.mutex("name").lock_now().await.unwrap_err();
            let waiter = tokio::spawn(new.mutex("name").lock());
            sleep(secs(3)).await;
            network.heal();
            sleep(secs(30)).await;

            assert_contains(
                &refused,
                &[&format!("not answer at {}", servers[0].address())],
            );
            assert!(!waiter.is_finished());
            waiter.abort();
        });
    }
}

#[test]
fn a_client_does_not_leave_an_address_that_it_has_used_for_an_unrelated_server() {
    let servers = servers(2);
    let unrelated = Front::before(&servers[1], &[Quirk::InfoShows("uptime_in_seconds", "900")]);
    for condition in [Condition::Closing, Condition::Frozen] {
        simulate(async |network| {
            network.set_localhost_ports(&[servers[0].port(), unrelated.port()]);
            let locks = network.client("redis://localhost");
            assert_locks_on(&locks, &servers[0]).await;

            network.set(&servers[0], condition);

            for _ in 0..10 {
                locks.mutex("name").try_lock().await.unwrap_err();
                sleep(secs(1)).await;
            }
        });
    }
}

#[test]
fn a_holder_does_not_leave_for_an_unrelated_server_if_both_hide_their_replication_id() {
    let zeros = "0000000000000000000000000000000000000000";
    for hidden in [
        Quirk::InfoWithout("master_replid"),
        Quirk::InfoShows("master_replid", zeros),
    ] {
        let servers = servers(2);
        let [own, unrelated] = [0, 1].map(|at| Front::before(&servers[at], &[hidden]));
        simulate(async |network| {
            network.set_localhost_ports(&[own.port(), unrelated.port()]);
            let locks = network.builder().urls("redis://localhost").build().unwrap();
            let _guard = locks.mutex("name").lock().await.unwrap();

            network.set_port(own.port(), Condition::Closing);
            network.set_one(0, Condition::Closing);
            sleep(secs(4)).await;

            assert_eq!(servers[1].get("name"), None, "{hidden:?}");
        });
    }
}

#[test]
fn no_client_leaves_its_address_for_a_server_that_has_only_started_since() {
    let servers = servers(2);
    let young = [Quirk::InfoShows("uptime_in_seconds", "0")];
    let unrelated = Front::before(&servers[1], &young);
    simulate(async |network| {
        network.set_localhost_ports(&[servers[0].port(), unrelated.port()]);
        let locks = network.builder().urls("redis://localhost").build().unwrap();
        let guard = locks.mutex("name").lock().await.unwrap();

        network.set(&servers[0], Condition::Closing);
        sleep(secs(8)).await;

        assert!(!guard.is_valid());
        let waiting = locks.mutex("name").wait(secs(30)).lock();
        waiting.await.unwrap_err();
        assert_eq!(servers[1].get("name"), None);
    });
}

#[test]
fn an_idle_client_chooses_anew_once_the_silent_address_has_closed() {
    let servers = servers(2);
    simulate(async |network| {
        network.set(&servers[0], Condition::Frozen);
        let locks = client(network, &servers, "");
        assert_locks_on(&locks, &servers[1]).await;
        sleep(secs(10)).await;

        network.set(&servers[0], Condition::Refusing);
        sleep(secs(10)).await;
        network.heal();

        assert_locks_on(&locks, &servers[0]).await;
    });
}

#[test]
fn a_new_client_gets_its_lock_past_a_silent_address_after_the_pause() {
    let servers = servers(2);
    simulate(async |network| {
        network.set_localhost(&[&servers[0], &servers[1]]);
        network.set(&servers[0], Condition::Frozen);
        let locks = network.builder().urls("redis://localhost").build().unwrap();
        let began = Instant::now();

        let _guard = locks.mutex("name").lock().await.unwrap();

        assert!((8..10).contains(&began.elapsed().as_secs()));
    });
}

#[test]
fn a_new_client_that_would_pause_waits_for_a_first_address_that_answers_within_2_s() {
    let servers = servers(2);
    simulate(async |network| {
        network.set_localhost(&[&servers[0], &servers[1]]);
        network.set(&servers[0], Condition::Frozen);
        let locks = network.builder().urls("redis://localhost").build().unwrap();
        let answering = async {
            sleep(ms(1_900)).await;
            network.heal();
        };

        tokio::join!(assert_locks_on(&locks, &servers[0]), answering);
    });
}

#[test]
fn a_first_address_that_closes_after_a_silence_counts_as_silent() {
    let servers = servers(2);
    simulate(async |network| {
        network.set_localhost(&[&servers[0], &servers[1]]);
        network.set(&servers[0], Condition::Frozen);
        let locks = network.builder().urls("redis://localhost").build().unwrap();
        let closing = async {
            sleep(ms(900)).await;
            network.set(&servers[0], Condition::Closing);
        };

        let (tried, ()) = tokio::join!(locks.mutex("name").try_lock(), closing);

        assert_contains(&tried.unwrap_err(), &["does not answer"]);
    });
}

#[test]
fn the_wait_for_a_first_address_leaves_a_distant_second_one_its_time() {
    let servers = servers(2);
    // A former replica needs further requests.
    servers[1].command(&["REPLICAOF", "127.0.0.1", &servers[0].port().to_string()]);
    servers[1].command(&["REPLICAOF", "NO", "ONE"]);
    simulate(async |network| {
        network.set_localhost(&[&servers[0], &servers[1]]);
        network.set(&servers[0], Condition::Frozen);
        network.set(&servers[1], Condition::RoundTrip(ms(550)));
        let locks = network.builder().urls("redis://localhost").build().unwrap();

        let inspected = locks.inspect("name").await.unwrap();

        assert!(inspected.nodes()[0].silent_address().is_some());
    });
}

#[test]
fn a_client_that_would_not_pause_leaves_a_silent_address_after_half_a_second() {
    let server = RedisServer::start();
    let zone = Proxy::before(&server);
    simulate(async |network| {
        network.set_localhost_ports(&[server.port(), zone.port()]);
        let knows_the_server = network.builder().urls("redis://localhost").build().unwrap();
        assert_free(&knows_the_server.mutex("name")).await;
        network.set_open(&server, Condition::Closing);
        network.set_new(&server, Condition::Frozen);
        sleep(ms(10)).await;

        for locks in [knows_the_server, network.client("redis://localhost")] {
            let began = Instant::now();
            let guard = locks.mutex("name").lock().await.unwrap();
            assert!(began.elapsed() < secs(1), "{:?}", began.elapsed());
            guard.unlock().await.unwrap();
        }
    });
}

#[test]
fn a_new_client_waits_longer_only_for_the_first_of_its_addresses() {
    for first in [Condition::Frozen, Condition::Closing] {
        let servers = servers(3);
        simulate(async |network| {
            network.set_localhost(&[&servers[0], &servers[1], &servers[2]]);
            network.set(&servers[0], first);
            network.set(&servers[1], Condition::Frozen);
            network.set(&servers[2], Condition::RoundTrip(ms(200)));
            let locks = network.builder().urls("redis://localhost").build().unwrap();

            let _guard = locks.mutex("name").wait(secs(30)).lock().await.unwrap();

            assert!(servers[2].get("name").is_some());
        });
    }
}

#[test]
fn without_info_the_pause_ends_once_the_silent_address_answers() {
    let server = RedisServer::builder().user("default", "secret", "~* &* +@all -info");
    let server = server.start();
    let zone = Proxy::before(&server);
    simulate(async |network| {
        network.set_localhost_ports(&[server.port(), zone.port()]);
        network.set(&server, Condition::Frozen);
        let locks = network.builder().urls("redis://:secret@localhost").build();
        let mutex = locks.unwrap().mutex("name").expiry(secs(30));
        assert_contains(&mutex.lock_now().await.unwrap_err(), &["not answer at"]);

        network.heal();
        sleep(secs(1)).await;

        assert_free(&mutex).await;
    });
}

#[test]
fn a_client_without_info_pauses_past_an_address_that_it_has_used_and_that_closes() {
    let server = || RedisServer::builder().user("default", "secret", "~* &* +@all -info");
    let servers = [server().start(), server().start()];
    simulate(async |network| {
        network.set_localhost(&[&servers[0], &servers[1]]);
        let locks = network
            .builder()
            .urls("redis://:secret@localhost")
            .build()
            .unwrap();
        assert_free(&locks.mutex("name")).await;

        network.set(&servers[0], Condition::Closing);
        sleep(ms(10)).await;

        let refused = locks.mutex("name").lock_now().await.unwrap_err();
        assert_contains(&refused, &["grants no lock"]);
    });
}

#[test]
fn the_failover_guard_passes_no_silent_address_to_another_server() {
    let servers = servers(2);
    simulate(async |network| {
        let [old, new] = [(); 2].map(|()| client(network, &servers, "?failover=on"));
        assert_locks_on(&old, &servers[0]).await;

        network.set(&servers[0], Condition::Frozen);

        for locks in [&old, &new, &old, &new] {
            locks.mutex("name").try_lock().await.unwrap_err();
        }
    });
}

#[test]
fn a_client_returns_to_a_silent_address_but_does_not_dial_while_it_is_idle() {
    let servers = servers(2);
    simulate(async |network| {
        network.set(&servers[0], Condition::Frozen);
        let locks = client(network, &servers, "");
        assert_locks_on(&locks, &servers[1]).await;
        sleep(secs(10)).await;

        let dials = network.dials();
        sleep(secs(60)).await;
        assert_eq!(network.dials(), dials);

        network.heal();
        assert_free(&locks.mutex("wakes it")).await;
        sleep(secs(1)).await;
        assert_locks_on(&locks, &servers[0]).await;
    });
}

#[test]
fn a_holder_and_a_waiter_that_have_passed_an_address_never_hold_on_two_servers() {
    use Condition::{Closing, Frozen, Refusing};
    for (at_holder, at_waiter) in [(Closing, Refusing), (Refusing, Closing), (Frozen, Refusing)] {
        let servers = servers(2);
        simulate(async |network| {
            network.set_localhost(&[&servers[0], &servers[1]]);
            let mutex = || {
                let locks = network.builder().urls("redis://localhost").build();
                locks.unwrap().mutex("name")
            };
            network.set(&servers[0], at_holder);
            let guard = mutex().lock().await.unwrap();
            network.set(&servers[0], at_waiter);
            let waiter = tokio::spawn(mutex().wait(secs(60)).lock());
            sleep(secs(2)).await;

            network.heal();
            sleep(secs(30)).await;

            if matches!(at_holder, Frozen) {
                assert!(!guard.is_valid());
            } else {
                assert!(guard.is_valid() && !waiter.is_finished(), "{at_holder:?}");
                assert_eq!(servers[0].get("name"), None, "{at_holder:?}");
            }
            waiter.abort();
        });
    }
}

#[test]
fn a_holder_that_returns_from_an_unrelated_server_keeps_new_callers_out_while_it_stops() {
    let servers = servers(2);
    simulate(async |network| {
        network.set_localhost(&[&servers[0], &servers[1]]);
        network.set(&servers[0], Condition::Frozen);
        let locks = network.builder().urls("redis://localhost").build().unwrap();
        let guard = locks.mutex("name").lock().await.unwrap();

        network.heal();
        sleep(secs(4)).await;

        assert!(!guard.is_valid());
        assert_eq!(
            servers[0].get("name").as_deref(),
            Some(guard.token().as_str())
        );
    });
}

#[test]
fn a_holder_returns_to_an_address_that_has_closed_after_a_tls_handshake() {
    let servers = [RedisServer::builder().tls().start(), RedisServer::start()];
    simulate(async |network| {
        network.set_localhost(&[&servers[0], &servers[1]]);
        for server in &servers {
            network.end_tls(server, tls_config(&servers[0]));
        }
        network.set(&servers[0], Condition::Closing);
        let locks = network.builder().urls("rediss://localhost?tls=insecure");
        let guard = locks.build().unwrap().mutex("name").lock().await.unwrap();
        assert!(servers[1].get("name").is_some());

        network.heal();
        sleep(secs(4)).await;

        assert!(!guard.is_valid() && servers[0].get("name").is_some());
    });
}

#[test]
fn a_client_does_not_go_on_after_either_side_has_refused_a_certificate() {
    let servers = [(); 2].map(|()| RedisServer::builder().tls().start());
    let [first, second] = &servers;
    for (config, cause) in [
        (tls_config(first), "invalid peer certificate"),
        (mutual_tls_config(second), "client certificate"),
    ] {
        simulate(async |network| {
            network.set_localhost(&[first, second]);
            network.end_tls(first, config);
            network.end_tls(second, tls_config(second));

            let tried = network
                .client(&second.tls_url())
                .mutex("name")
                .try_lock()
                .await;

            assert_contains(&tried.unwrap_err(), &[cause]);
        });
    }
}

#[test]
fn a_refused_certificate_is_named_by_its_address_if_the_name_has_several() {
    let [bad, good, closing] = [(); 3].map(|()| RedisServer::builder().tls().start());
    for config in [tls_config(&bad), mutual_tls_config(&good)] {
        for addresses in [&[&bad, &good][..], &[&closing, &bad], &[&bad]] {
            simulate(async |network| {
                network.set_localhost(addresses);
                network.end_tls(&bad, Arc::clone(&config));
                network.end_tls(&good, tls_config(&good));
                network.end_tls(&closing, tls_config(&good));
                network.set(&closing, Condition::Closing);
                let mutex = network.client(&good.tls_url()).mutex("name");

                let error = mutex.try_lock().await.unwrap_err().to_string();

                let is_named = error.contains(&format!("(at {})", bad.address()));
                assert_eq!(is_named, addresses.len() > 1, "{error}");
            });
        }
    }
}

#[test]
fn a_holder_goes_on_to_its_server_past_an_address_that_refuses_its_certificate() {
    let [first, second] = [(); 2].map(|()| RedisServer::builder().tls().start());
    simulate(async |network| {
        network.set_localhost(&[&second]);
        network.end_tls(&first, tls_config(&first));
        network.end_tls(&second, tls_config(&second));
        let mutex = network.client(&second.tls_url()).mutex("name");
        let guard = mutex.lock().await.unwrap();

        network.set_localhost(&[&first, &second]);
        network.set_open(&second, Condition::Closing);
        sleep(secs(60)).await;

        guard.unlock().await.unwrap();
    });
}

#[test]
fn the_name_of_sentinels_leads_past_one_that_refuses_a_certificate() {
    let (refusing, primary) = (RedisServer::builder().tls().start(), RedisServer::start());
    let sentinel = RedisServer::builder().sentinel_of("127.0.0.1", primary.port());
    let sentinel = sentinel.start();
    simulate(async |network| {
        network.set_localhost(&[&refusing, &sentinel]);
        network.end_tls(&refusing, mutual_tls_config(&refusing));
        for server in [&sentinel, &primary] {
            network.end_tls(server, tls_config(&refusing));
        }

        let locks = network.client("rediss+sentinel://localhost/main?tls=insecure");

        assert_free(&locks.mutex("name")).await;
    });
}

#[test]
fn a_holder_that_has_redialled_past_a_silent_address_loses_its_lock_if_another_server_answers_there()
 {
    let servers = servers(2);
    simulate(async |network| {
        network.set_localhost(&[&servers[0], &servers[1]]);
        network.set(&servers[0], Condition::Refusing);
        let locks = network.builder().urls("redis://localhost").build().unwrap();
        let guard = locks.mutex("name").lock().await.unwrap();
        network.set(&servers[0], Condition::Frozen);
        network.set_open(&servers[1], Condition::Closing);
        sleep(secs(10)).await;
        assert!(guard.is_valid());

        network.heal();
        sleep(secs(4)).await;

        assert!(!guard.is_valid());
    });
}

#[test]
fn a_holder_that_has_followed_its_server_keeps_its_lock_if_the_first_address_returns_with_another()
{
    let servers = servers(2);
    let [first, second] = [(); 2].map(|()| Proxy::before(&servers[0]));
    simulate(async |network| {
        network.set_localhost_ports(&[first.port(), second.port()]);
        let locks = network.builder().urls("redis://localhost").build().unwrap();
        let guard = locks.mutex("name").lock().await.unwrap();
        network.set_port(first.port(), Condition::Closing);
        network.set_one(0, Condition::Closing);
        sleep(secs(4)).await;
        // It must remember that across a further dial.
        second.reset();
        sleep(secs(4)).await;

        first.lead_to(&servers[1]);
        network.heal();
        sleep(secs(30)).await;

        assert!(guard.is_valid());
        assert_eq!(
            servers[1].get("name").as_deref(),
            Some(guard.token().as_str())
        );
    });
}

#[test]
fn a_holder_that_has_followed_a_successor_loses_its_lock_if_a_primary_returns_without_it() {
    for has_restarted in [true, false] {
        let (old, empty) = (RedisServer::start(), RedisServer::start());
        let successor = RedisServer::builder().replica_of(&old).start();
        let first = Proxy::before(&old);
        old.command(&["SET", "linked", "yes"]);
        wait_until("it replicates", DEADLINE, || {
            successor.get("linked").is_some()
        });
        simulate(async |network| {
            network.set_localhost_ports(&[first.port(), successor.port()]);
            let locks = network.builder().urls("redis://localhost").build().unwrap();
            let guard = locks.mutex("name").lock().await.unwrap();
            successor.command(&["REPLICAOF", "NO", "ONE"]);
            network.set_port(first.port(), Condition::Closing);
            network.set_one(0, Condition::Closing);
            sleep(secs(10)).await;
            assert!(guard.is_valid());

            if has_restarted {
                first.lead_to(&empty);
            } else {
                // No key expires in simulated time.
                old.command(&["DEL", "name"]);
            }
            network.heal();
            sleep(secs(5)).await;

            assert!(!guard.is_valid(), "{has_restarted}");
        });
    }
}

#[test]
fn a_holder_keeps_its_lock_when_it_returns_to_another_address_of_its_server() {
    let server = RedisServer::start();
    let zone = Proxy::before(&server);
    simulate(async |network| {
        network.set_localhost_ports(&[server.port(), zone.port()]);
        network.set(&server, Condition::Frozen);
        let locks = network.builder().urls("redis://localhost").build().unwrap();
        let guard = locks.mutex("name").lock().await.unwrap();

        network.heal();
        sleep(secs(30)).await;

        assert!(guard.is_valid());
    });
}

#[test]
fn a_client_goes_on_past_a_replica_that_is_loading_but_not_past_a_primary() {
    for (role, goes_on) in [("replica", true), ("slave", true), ("master", false)] {
        let servers = servers(2);
        simulate(async |network| {
            let hello: &str = format!("%1\r\n$4\r\nrole\r\n+{role}\r\n").leak();
            let mut handshakes = 0;
            network.intercept(move |words| {
                handshakes += usize::from(words[0] == "HELLO");
                match (handshakes, words[0]) {
                    (1, "HELLO") => Some(hello),
                    (1, _) => Some("-LOADING Redis is loading the dataset in memory\r\n"),
                    _ => None,
                }
            });

            _ = client(network, &servers, "").mutex("name").try_lock().await;

            assert_eq!(servers[1].command_count("hello") > 0, goes_on, "{role}");
        });
    }
}

#[test]
fn a_ninth_address_is_tried() {
    let server = RedisServer::start();
    simulate(async |network| {
        let mut ports = Vec::from_iter(1..=8);
        ports
            .iter()
            .for_each(|port| network.set_port(*port, Condition::Refusing));
        ports.push(server.port());
        network.set_localhost_ports(&ports);

        assert_locks_on(&network.client("redis://localhost"), &server).await;
    });
}

#[test]
fn a_holder_at_a_dead_server_looks_its_name_up_twice_a_second() {
    for lookups in [Condition::HEALTHY, Condition::Refusing] {
        let server = RedisServer::start();
        simulate(async |network| {
            network.set_localhost(&[&server]);
            let locks = network.builder().urls("redis://localhost").build().unwrap();
            let _guard = locks.mutex("name").held().await;
            let before = network.lookups();

            network.set_lookups(lookups);
            network.set(&server, Condition::Refusing);
            sleep(secs(4)).await;

            assert!((4..=9).contains(&(network.lookups() - before)));
        });
    }
}

#[test]
fn doctor_names_a_silent_address() {
    let servers = servers(2);
    simulate(async |network| {
        network.set_localhost(&[&servers[0], &servers[1]]);
        network.set(&servers[0], Condition::Frozen);
        let node = redsync::redis::RedisNode::open("redis://localhost").unwrap();
        let expiry = redsync::node::Expiry::new(secs(8)).unwrap();

        let findings = node.examine(expiry, None, false).await.unwrap().findings;

        let silent = findings.iter().find(|it| it.kind == "silent_address");
        assert_contains(&silent.unwrap().message, &[&servers[0].address()]);
    });
}

#[test]
fn a_new_client_starts_at_the_first_address_once_that_works() {
    let servers = servers(2);
    simulate(async |network| {
        network.set(&servers[0], Condition::Closing);
        let old = client(network, &servers, "");
        assert_locks_on(&old, &servers[1]).await;

        network.heal();
        network.set_open(&servers[1], Condition::Closing);
        sleep(ms(10)).await;

        assert_locks_on(&client(network, &servers, ""), &servers[0]).await;
        assert_locks_on(&old, &servers[0]).await;
    });
}

#[test]
fn the_error_is_that_of_the_first_address_if_the_second_is_no_better() {
    let primary = RedisServer::start();
    let servers = [RedisServer::builder().replica_of(&primary).start(), primary];
    for second in [Condition::Refusing, Condition::Frozen, Condition::Silent] {
        for (first, cause) in [
            (Condition::HEALTHY, "replica"),
            (Condition::Closing, "closed"),
        ] {
            simulate(async |network| {
                network.set(&servers[0], first);
                network.set(&servers[1], second);
                let (locks, began) = (client(network, &servers, ""), Instant::now());

                let error = locks.mutex("name").timeout_factor(0.25).try_lock().await;

                assert_contains(&error.unwrap_err(), &[cause]);
                assert!(began.elapsed() < secs(4), "{:?}", began.elapsed());
            });
        }
    }
}

#[test]
fn the_name_of_sentinels_or_of_a_cluster_leads_past_a_server_that_is_frozen_or_closes() {
    let (useless, primary, member) = (RedisServer::start(), RedisServer::start(), cluster());
    member.command(&["CONFIG", "SET", "cluster-announce-ip", "127.0.0.1"]);
    let sentinel = RedisServer::builder().sentinel_of("127.0.0.1", primary.port());
    let sentinel = sentinel.start();
    for (url, second) in [
        ("redis+sentinel://localhost/main", &sentinel),
        ("redis+cluster://localhost", &member),
    ] {
        for condition in [Condition::Frozen, Condition::Closing] {
            simulate(async |network| {
                network.set_localhost(&[&useless, second]);
                network.set(&useless, condition);

                assert_free(&network.client(url).mutex("name")).await;
            });
        }
    }
}

#[test]
fn a_holder_keeps_its_lock_if_the_first_address_leads_to_the_demoted_primary() {
    let old = RedisServer::start();
    let new = RedisServer::builder().replica_of(&old).start();
    let servers = [old, new];
    simulate(async |network| {
        assert_free(&client(network, &servers, "?failover=on").mutex("first")).await;
        servers[0].age_markers();
        let locks = network
            .builder()
            .urls("redis://localhost?failover=on")
            .build()
            .unwrap();
        let guard = locks.mutex("name").lock().await.unwrap();

        wait_until("the replica has the lock", DEADLINE, || {
            servers[1].get("name").is_some()
        });
        servers[1].command(&["REPLICAOF", "NO", "ONE"]);
        servers[0].command(&["REPLICAOF", "127.0.0.1", &servers[1].port().to_string()]);
        network.set_open(&servers[0], Condition::Closing);
        sleep(secs(10)).await;

        assert!(guard.is_valid());
    });
}

#[test]
fn a_second_address_that_knows_nothing_does_not_beat_the_first() {
    let (primary, member) = (RedisServer::start(), cluster());
    member.command(&["CONFIG", "SET", "cluster-announce-ip", "127.0.0.1"]);
    let without_slots = RedisServer::builder()
        .config("cluster-enabled", "yes")
        .start();
    let sentinel = RedisServer::builder()
        .sentinel_of("127.0.0.1", primary.port())
        .start();
    for (url, first) in [
        ("redis+sentinel://localhost/main?failover=off", &sentinel),
        ("redis+cluster://localhost?failover=off", &member),
    ] {
        for condition in [Condition::Frozen, Condition::Closing] {
            simulate(async |network| {
                network.set_localhost(&[first, &without_slots]);
                network.set(first, condition);
                let mutex = network.client(url).mutex("name");
                let call = match condition {
                    Condition::Frozen => tokio::spawn(mutex.lock_now()),
                    _ => tokio::spawn(mutex.lock()),
                };

                sleep(ms(300)).await;
                network.heal();

                call.await.unwrap().unwrap().unlock().await.unwrap();
            });
        }
    }
}

#[test]
fn a_waiter_waits_for_the_first_address_if_the_second_has_another_password() {
    let servers = [
        RedisServer::start(),
        RedisServer::builder().password("other").start(),
    ];
    simulate(async |network| {
        network.set(&servers[0], Condition::Closing);
        let tried = client(network, &servers, "").mutex("name").try_lock().await;
        assert_contains(&tried.unwrap_err(), &["closed", "requires a password"]);
        let waiter = tokio::spawn(client(network, &servers, "").mutex("name").lock());

        sleep(secs(2)).await;
        network.heal();

        waiter.await.unwrap().unwrap().unlock().await.unwrap();
    });
}

#[test]
fn a_client_goes_on_past_a_replica_of_the_name_that_a_cluster_announces() {
    let (member, other) = (cluster(), RedisServer::start());
    let replica = RedisServer::builder().replica_of(&other).start();
    // Redis 6 cannot announce a name.
    member.accepts(&[
        "CONFIG",
        "SET",
        "cluster-announce-hostname",
        "localhost",
        "cluster-preferred-endpoint-type",
        "hostname",
    ]);
    simulate(async |network| {
        network.set_localhost(&[&replica, &member]);

        assert_locks_on(
            &network.client(&format!("redis+cluster://{}", member.address())),
            &member,
        )
        .await;
    });
}

/// Returns a client of a name with one address for each of `servers`.
fn client(network: &Network, servers: &[RedisServer], query: &str) -> Redsync {
    network.set_localhost(&servers.iter().collect::<Vec<_>>());
    network.client(&format!("redis://localhost{query}"))
}

async fn assert_locks_on(locks: &Redsync, server: &RedisServer) {
    let guard = locks.mutex("free").lock_now().await.unwrap();
    assert_eq!(server.get("free").as_deref(), Some(guard.token().as_str()));
    guard.unlock().await.unwrap();
}

#[test]
fn doctor_reports_a_name_that_leads_to_two_primaries_but_not_to_a_replica() {
    let (first, second) = (RedisServer::start(), RedisServer::start());
    let replica = RedisServer::builder().replica_of(&first).start();
    simulate(async |network| {
        for (other, is_reported) in [(&second, true), (&replica, false), (&first, false)] {
            network.set_localhost(&[&first, other]);
            let node = redsync::redis::RedisNode::open("redis://localhost").unwrap();
            let expiry = redsync::node::Expiry::new(secs(8)).unwrap();

            let findings = node.examine(expiry, None, false).await.unwrap().findings;

            let is_found = findings.iter().any(|it| it.kind == "several_primaries");
            assert_eq!(is_found, is_reported, "{findings:?}");
        }
    });
}
