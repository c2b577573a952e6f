//! The URLs that people have for other clients, in each place that names nodes.

use std::fs;

use crate::support::{Machine, finish};
use redsync_testkit::{RedisServer, servers};
use serde_json::{Value, json};

#[test]
fn each_source_of_nodes_takes_the_forms_of_other_clients() {
    let [secure, plain] = [
        RedisServer::builder().tls().start(),
        RedisServer::builder().password("a,b").start(),
    ];
    let others = servers(2);
    let sentinels = [0, 1].map(|_| {
        RedisServer::builder()
            .sentinel_of("127.0.0.1", others[0].port())
            .start()
    });
    let sentinels = sentinels.each_ref().map(RedisServer::address).join(",");
    let (socket, secure) = (
        others[1].dir().join("redis.sock"),
        format!("127.0.0.1:{}", secure.tls_port()),
    );
    let socket = socket.display();
    let (urls, shown): (Vec<String>, Vec<String>) = [
        (
            format!("rediss://{secure}/#insecure"),
            format!("rediss://{secure}"),
        ),
        (
            format!("redis-sentinel://{sentinels}#main"),
            format!("redis+sentinel://{sentinels}/main"),
        ),
        (format!("unix:{socket}"), format!("redis+unix://{socket}")),
        (
            format!("redis://{}?db=2&password=a,b", plain.address()),
            format!("redis://{}/2", plain.address()),
        ),
    ]
    .into_iter()
    .unzip();
    let machine = Machine::new();
    fs::write(
        machine.path("nodes"),
        format!("# nodes\n{}\n", urls.join(" # a note\n")),
    )
    .unwrap();
    let ls = || machine.command(["ls", "--json"]);

    for outcome in [
        finish(ls().args(urls.iter().flat_map(|url| ["--node", url]))),
        finish(ls().env("REDSYNC_NODES", urls.join(","))),
        finish(ls().env("REDSYNC_NODES", urls.join(" "))),
        finish(ls().env("REDSYNC_NODES_FILE", machine.path("nodes"))),
    ] {
        let listed: Value = serde_json::from_str(&outcome.stdout).unwrap_or_default();
        outcome.exits(0);
        assert_eq!(&listed["asked"], &json!(shown), "{outcome}");
    }
}

#[test]
fn a_word_alone_before_the_at_sign_is_a_password_and_is_not_shown() {
    let server = RedisServer::builder().password("hunter2").start();
    let machine = Machine::with_urls(&format!("redis://hunter2@{}", server.address()));
    for command in [&["run", "-v", "job", "echo", "ran"][..], &["doctor"]] {
        let outcome = machine.redsync(command);
        let has_worked = ["ran\n", "the node can keep locks\n"]
            .iter()
            .any(|end| outcome.stdout.ends_with(end));
        assert!(
            has_worked && !outcome.to_string().contains("hunter2"),
            "{outcome}"
        );
    }
}

#[test]
fn the_advice_for_several_hosts_in_one_node_option_works() {
    let servers = servers(2);
    let [one, two] = [0, 1].map(|at| servers[at].address());
    let machine = Machine::new();

    let said = machine
        .redsync(["ls", "--node", &format!("redis://{one},{two}")])
        .said();
    let (_, advice) = said.split_once("before each: ").expect(&said);
    let line = format!("ls {advice}")
        .replace("HOST1", &one)
        .replace("HOST2", &two);
    let followed = machine.redsync(line.split_whitespace());

    followed.exits(0);
}

#[test]
fn an_unknown_parameter_gets_the_list_of_all_that_redsync_takes() {
    let outcome = Machine::with_urls("redis://127.0.0.1:1?restart_gaurd=off").run_sh("job", "true");
    outcome.exits(64);
    outcome.stderr_has("replicas, restart_guard, tls");
}

#[test]
fn a_misplaced_url_hides_a_password_with_accents_and_quotes() {
    for password in ["SECRET'e\u{301}", "SECRETสำรองข้\"อ"] {
        let url = format!("redis://u:{password}@127.0.0.1:1");
        for option in ["--wait", "--expiry", "--slots"] {
            let outcome = Machine::new().redsync(["run", option, &url, "job", "true"]);
            outcome.exits(64);
            assert!(!outcome.stderr.contains("SECRET"), "{outcome}");
        }
    }
}
