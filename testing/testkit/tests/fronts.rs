//! Each quirk of a front does what it says. Otherwise the tests on imitated providers would prove
//! nothing.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use redsync_testkit::{Client, Front, Provider, Quirk, RedisServer, Reply, servers};

/// Returns the reply to `command` through a front with `quirk`, after the commands `before`.
fn reply(quirk: Quirk, before: &[&[&str]], command: &[&str]) -> String {
    let server = RedisServer::start();
    let front = Front::before(&server, &[quirk]);
    let mut client = Client::connect(front.address()).unwrap();
    for command in before {
        assert_eq!(patiently(&mut client, command).error(), None, "{command:?}");
    }
    patiently(&mut client, command).to_string()
}

fn patiently(client: &mut Client, command: &[&str]) -> Reply {
    client.send(command).unwrap();
    client.receive_within(DEADLINE).unwrap()
}

#[test]
fn each_quirk_changes_its_reply() {
    use Quirk::*;
    let script = |source| vec!["EVAL", source, "1", "scores"];
    let (info, lua_info) = (vec!["INFO"], script("return redis.call('INFO')"));
    let before: [&[&str]; 2] = [&["ZADD", "scores", "7", "ann"], &["SET", "taken", "ann"]];
    // The quirk, a command, a part of its reply, and a text that the reply lacks.
    for (quirk, command, has, lacks) in [
        (
            Refuses("CLUSTER MYID", "ERR no"),
            vec!["cluster", "myid"],
            "(error) ERR no",
            "disabled",
        ),
        (
            Refuses("CLUSTER MYID", "ERR no"),
            vec!["CLUSTER", "INFO"],
            "disabled",
            "ERR no",
        ),
        (InfoWithout("run_id"), info.clone(), "tcp_port:", "run_id"),
        (
            InfoWithout("run_id"),
            lua_info.clone(),
            "tcp_port:",
            "run_id",
        ),
        (
            InfoWithoutSection("Replication"),
            info.clone(),
            "# CPU",
            "role:",
        ),
        (
            InfoWithoutSection("Replication"),
            lua_info.clone(),
            "# CPU",
            "role:",
        ),
        (
            InfoShows("role", "none"),
            info.clone(),
            "role:none",
            "role:master",
        ),
        (
            InfoShows("role", "none"),
            lua_info,
            "role:none",
            "role:master",
        ),
        (
            TimeOfDayAsUptime,
            info,
            "uptime_in_seconds:",
            "uptime_in_seconds:0",
        ),
        (
            BarsInScripts("TIME"),
            script("return redis.call('time')"),
            "not allowed from script",
            "[",
        ),
        (
            BarsInScripts("TIME"),
            script("return type(redis.pcall('TIME').err)"),
            "string",
            "error",
        ),
        (
            DeclaredKeysOnly,
            script("return redis.call('EXISTS', KEYS[1], 'taken')"),
            "undeclared key",
            "integer",
        ),
        (
            DeclaredKeysOnly,
            script("return redis.call('ZCARD', KEYS[1])"),
            "(integer) 1",
            "error",
        ),
        (
            ScriptsNeedAKey,
            vec!["EVAL", "return 1", "0"],
            "without any input keys",
            "integer",
        ),
        (
            ScoresAsNumbers,
            script("return redis.call('ZSCORE', KEYS[1], 'ann')"),
            "(integer) 7",
            "\"",
        ),
        (
            ScoresAsNumbers,
            script("return redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')"),
            "(integer) 7",
            "\"7",
        ),
        (
            NoGlobalUnpack,
            script("return {type(unpack), table.unpack({7})}"),
            "\"nil\", (integer) 7",
            "function",
        ),
        (LuaOff, script("return 1"), "disabled", "integer"),
        (
            SetNxGetAnswersNil,
            vec!["SET", "taken", "bob", "NX", "GET"],
            "(nil)",
            "ann",
        ),
    ] {
        let reply = reply(quirk, &before, &command);
        assert!(
            reply.contains(has) && !reply.contains(lacks),
            "{quirk:?}, {command:?}: {reply}"
        );
    }
}

#[test]
fn a_script_has_the_quirks_under_its_own_hash() {
    let source = "return type(unpack)";
    let hash = RedisServer::start().command(&["SCRIPT", "LOAD", source]);
    assert_eq!(
        reply(Quirk::NoGlobalUnpack, &[], &["SCRIPT", "LOAD", source]),
        hash.to_string()
    );
    for load in [["SCRIPT", "LOAD", source], ["EVAL", source, "0"]] {
        assert_eq!(
            reply(
                Quirk::NoGlobalUnpack,
                &[&load],
                &["EVALSHA", hash.text(), "0"]
            ),
            "\"nil\""
        );
    }
}

#[test]
fn a_front_closes_the_connection_at_a_command() {
    let server = RedisServer::start();
    let front = Front::before(&server, &[Quirk::ClosesAt("INFO")]);
    let mut client = Client::connect(front.address()).unwrap();
    assert_eq!(patiently(&mut client, &["PING"]).text(), "PONG");
    client.send(&["INFO"]).unwrap();
    assert_eq!(
        client.receive_within(DEADLINE).unwrap_err().kind(),
        ErrorKind::UnexpectedEof
    );
    assert_eq!(
        (front.command_count("info"), front.command_count("GET")),
        (1, 0)
    );
}

#[test]
fn a_subscriber_in_resp3_gets_uncounted_arrays_and_may_do_nothing_else() {
    let server = RedisServer::start();
    let quirks = [
        Quirk::MessagesAsArrays,
        Quirk::PublishCountsZero,
        Quirk::OnlyListensAfterSubscribe,
    ];
    let front = Front::before(&server, &quirks);
    let mut subscriber = TcpStream::connect(front.address()).unwrap();
    subscriber.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut exchange = |request: &str, end: &str| {
        subscriber.write_all(request.as_bytes()).unwrap();
        let mut received = Vec::new();
        while !received.ends_with(end.as_bytes()) {
            let mut byte = [0];
            subscriber.read_exact(&mut byte).unwrap();
            received.extend(byte);
        }
    };
    exchange(
        "*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n*2\r\n$9\r\nSUBSCRIBE\r\n$1\r\nc\r\n",
        ">3\r\n$9\r\nsubscribe",
    );

    let mut publisher = Client::connect(front.address()).unwrap();
    for command in [
        &["PUBLISH", "c", "m"],
        &["EVAL", "return redis.call('PUBLISH', 'c', 'm')", "0"],
    ] {
        assert_eq!(patiently(&mut publisher, command), Reply::Int(0));
        exchange("", "*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n");
    }
    exchange("*1\r\n$4\r\nTIME\r\n", "allowed in this context\r\n");
}

#[test]
fn shards_get_scripts_by_their_fourth_word_and_a_scan_covers_all() {
    let shards = servers(2);
    let front = Front::before_shards(&shards, &[]);
    let mut client = Client::connect(front.address()).unwrap();
    patiently(&mut client, &["SET", "a", ""]);
    patiently(
        &mut client,
        &["EVAL", "redis.call('SET', KEYS[1], '')", "1", "{a}:1"],
    );
    patiently(
        &mut client,
        &["EVAL", "redis.call('SET', ARGV[2], '')", "0", "b", "{a}:2"],
    );
    assert_eq!(
        [shards[0].keys(), shards[1].keys()],
        [vec!["{a}:2"], vec!["a", "{a}:1"]]
    );

    let first = patiently(&mut client, &["SCAN", "0"]);
    let second = patiently(&mut client, &["SCAN", first.array()[0].text()]);
    assert_eq!(
        [&first, &second].map(|reply| reply.array()[1].array().len()),
        [1, 2]
    );
    assert_eq!(second.array()[0].text(), "0");
}

#[test]
fn the_members_of_an_imitated_cluster_redirect_to_their_fronts() {
    let cluster = Provider::ElastiCacheCluster.start();
    let [first, second] = cluster.fronts() else {
        panic!("two members")
    };
    let reply = patiently(
        &mut Client::connect(first.address()).unwrap(),
        &["GET", "a"],
    );
    assert_eq!(
        reply,
        Reply::Error(format!("MOVED 15495 {}", second.address()))
    );
}

const DEADLINE: Duration = Duration::from_secs(20);
