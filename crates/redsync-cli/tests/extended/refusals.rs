//! Errors that waiting cannot cure: redsync exits at once, with advice and its own exit code, even
//! if it may wait.

use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::time::Duration;

use crate::support::{Machine, Outcome};
use redsync_testkit::{RedisServer, ms, secs, servers};
use serde_json::Value;

/// Far less than the expiry (1 min) and the wait (1 h) of these calls.
const AT_ONCE: Duration = secs(10);

/// Takes the lock with `run`, `lock` and `--try`. All must exit at once with this code. Returns the
/// error of `run`.
#[track_caller]
fn refused(machine: &Machine, code: i32) -> String {
    let options = "--wait 1h --expiry 60s job";
    let ran = machine.run_sh(options, "echo in");
    let locked = machine.redsync(["lock"].into_iter().chain(options.split(' ')));
    let tried = machine.run_sh("--try --expiry 60s job", "echo in");
    for outcome in [&ran, &locked, &tried] {
        outcome.exits(code);
        outcome.stdout_is("");
        assert!(outcome.net < AT_ONCE, "{outcome}");
        assert_eq!(outcome.said().lines().count(), 1, "{outcome}");
        assert!(
            !outcome.said().trim_end().contains(char::is_control),
            "{outcome}"
        );
    }
    ran.said()
}

fn url(server: &RedisServer, login: &str) -> String {
    format!("redis://{login}@{}", server.address())
}

#[test]
fn the_servers_own_words_come_before_the_advice() {
    let server = RedisServer::builder().password("right").start();
    let machine = Machine::with_urls(&format!("redis://{}", server.address()));

    let said = refused(&machine, 77);

    let (cause, advice) = said.split_once("; ").expect(&said);
    assert!(cause.contains("requires a password (NOAUTH "), "{said}");
    assert!(advice.starts_with("write it in the URL: "), "{said}");
    assert!(!advice.contains("NOAUTH"), "{said}");
}

#[test]
fn a_wrong_password_exits_with_77_at_once() {
    let server = RedisServer::builder().password("right").start();
    let machine = Machine::with_urls(&url(&server, ":wrong"));
    assert_eq!(
        refused(&machine, 77),
        format!(
            "redsync: no quorum to take lock \"job\": the only node denied access: redis://{}: wrong user or password \
             (WRONGPASS invalid username-password pair or user is disabled.); run `redsync doctor` with the same \
             REDSYNC_NODES\n",
            server.address()
        )
    );
    for command in [
        &["status", "job"][..],
        &[
            "unlock",
            "job 0123456789abcdef0123456789abcdef01234567@x:1 60000",
        ],
    ] {
        let outcome = machine.redsync(command);
        assert!(matches!(outcome.code, Some(77 | 64)), "{outcome}");
    }
    for (machine, code) in [
        (&machine, 77),
        (
            &Machine::with_urls("sqlite:///no/such/directory/locks.db"),
            73,
        ),
    ] {
        for command in [
            &["status", "job"][..],
            &["ls"],
            &["unlock", "--force", "--yes", "job"],
        ] {
            machine.redsync(command).exits(code);
        }
    }
}

#[test]
fn run_exits_with_77_only_if_a_majority_refuses_the_password() {
    let servers: Vec<RedisServer> = (0..3)
        .map(|_| RedisServer::builder().password("right").start())
        .collect();
    let urls = |wrong: usize| {
        let login = |at| if at < wrong { ":wrong" } else { ":right" };
        let urls: Vec<String> = servers
            .iter()
            .enumerate()
            .map(|(at, server)| url(server, login(at)))
            .collect();
        Machine::with_urls(&urls.join(","))
    };
    let said = refused(&urls(2), 77);
    assert!(
        said.contains("2 of 3 nodes failed, but 2 must answer"),
        "{said}"
    );
    urls(1).run_sh("--try job", "exit 4").exits(4);
}

#[test]
fn run_names_a_missing_permission_and_takes_no_lease() {
    let server = RedisServer::builder()
        .user("ann", "secret", "~job* &* +@all -del")
        .start();
    let machine = Machine::with_urls(&url(&server, "ann:secret"));
    assert_eq!(
        refused(&machine, 77),
        format!(
            "redsync: no quorum to take lock \"job\": the only node denied access: redis://{}: user ann lacks permissions to \
             take and release this lock (NOPERM); add: ACL SETUSER ann +del ~{{job}}:redsync:*\n",
            server.address()
        )
    );
    assert_eq!(server.keys(), [""; 0]);
    server.command(&["ACL", "SETUSER", "ann", "+del", "~{job}:redsync:*"]);
    let outcome = machine.run_sh("--try job", "exit 4");
    assert_eq!(
        (outcome.code, outcome.stderr.as_str()),
        (Some(4), ""),
        "what was named is enough: {outcome}"
    );
}

#[test]
fn a_url_to_another_kind_of_server_exits_with_78() {
    let server = RedisServer::builder().tls().start();
    let web = server_that_sends("HTTP/1.1 400 Bad Request\r\n\r\n");
    let odd = server_that_sends("220 \u{1b}[31mmail\u{7} ESMTP\r\n");
    let plain_as_tls = server
        .tls_url()
        .replace(&server.tls_port().to_string(), &server.port().to_string());
    for (urls, expected) in [
        (
            format!("{}/99", server.url()),
            "the server has no database with the number in the URL",
        ),
        (
            format!("redis://127.0.0.1:{web}"),
            "a web server answers there, not a Redis server; name the host and port",
        ),
        (
            format!("redis://127.0.0.1:{odd}"),
            r#"it said "220 \u{1b}[31mmail\u{7} ESMTP""#,
        ),
        (
            format!("redis://127.0.0.1:{}", server.tls_port()),
            "the server speaks TLS: write rediss://",
        ),
        (
            plain_as_tls,
            "the server does not speak TLS: write redis://",
        ),
    ] {
        let said = refused(&Machine::with_urls(&urls), 78);
        assert!(said.contains(expected), "{said}");
    }
}

/// Starts a server that sends this text to every client. Returns its port.
fn server_that_sends(words: &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { return };
            std::thread::spawn(move || {
                let _ = stream.write_all(words.as_bytes());
                // Waits for the client to close, because an earlier close could lose the text.
                let _ = std::io::copy(&mut stream, &mut std::io::sink());
            });
        }
    });
    port
}

#[test]
fn an_unusable_store_exits_with_73_at_once() {
    let machine = Machine::new();
    fs::write(
        machine.path("junk.db"),
        "this is no database, but a text of some length".repeat(100),
    )
    .unwrap();
    let path = |name: &str| format!("sqlite://{}", machine.path(name).display());
    for (url, expected) in [
        (path("missing/locks.db"), "there is no directory "),
        (path("junk.db"), "is some other file, not a lock store"),
    ] {
        let said = refused(&Machine::with_urls(&url), 73);
        assert!(said.contains(expected), "{said}");
    }

    fs::write(machine.path("file"), "").unwrap();
    let mut command = machine.command(["run", "job", "--", "true"]);
    let outcome = crate::support::finish(
        command
            .env("XDG_STATE_HOME", machine.path("file"))
            .env_remove("REDSYNC_NODES"),
    );
    outcome.exits(73);
    outcome.stderr_has("cannot create ");
}

#[test]
fn an_unreachable_node_exits_with_69_after_one_expiry() {
    let machine = Machine::with_urls("redis://127.0.0.1:1");
    let outcome = machine.run_sh("--expiry 1s job", "true");
    outcome.exits(69);
    assert!(outcome.took > ms(900), "{outcome}");
}

#[test]
fn json_errors_name_the_remedy() {
    let mut servers = servers(1);
    servers.push(RedisServer::builder().password("right").start());
    servers.push(RedisServer::builder().password("right").start());
    let machine = Machine::with_nodes([&servers[0]]);
    let urls = [
        servers[0].url(),
        url(&servers[1], ":wrong"),
        url(&servers[2], ":wrong"),
    ]
    .join(",");
    let mut command = machine.command(["run", "--json", "--expiry", "60s", "job", "--", "true"]);
    let outcome: Outcome = crate::support::finish(command.env("REDSYNC_NODES", urls));
    outcome.exits(77);
    let said: Value = serde_json::from_str(outcome.stderr.lines().last().unwrap()).unwrap();
    assert_eq!(
        (&said["error"], &said["remedy"]),
        (&"no_quorum".into(), &"access".into()),
        "{outcome}"
    );
    assert_eq!(said["nodes"][0]["remedy"], "access", "{outcome}");
}

#[test]
fn run_refuses_a_url_with_a_hash_and_hides_its_password() {
    for url in [
        "redis://ann:12#hunter2@db.example",
        "redis+unix:///run/a#hunter2",
        "rediss://db.example/#hunter2",
    ] {
        let outcome = Machine::with_urls(url).run_sh("--try job", "true");
        outcome.exits(64);
        let scheme = url.split("://").next().unwrap();
        assert_eq!(
            outcome.said(),
            format!(
                "redsync: invalid node URL \"{scheme}://…\": it contains a #; write %23 for one in \
                 a user, password or path\n"
            )
        );
    }
}

#[test]
fn redsync_escapes_and_shortens_foreign_values() {
    let server = RedisServer::start();
    let hostile = format!("x@\u{1b}[31mred\u{7}\nsecond{}", "y".repeat(100_000));
    server.command(&["SET", "job", &hostile]);
    let machine = Machine::with_nodes([&server]);
    let status = machine.redsync(["status", "job"]);
    let refusal = machine.run_sh("--try job", "true");

    for outcome in [&status, &refusal] {
        let said = outcome.stdout.clone() + &outcome.stderr;
        let is_control = |letter: char| letter.is_control() && letter != '\n';
        assert!(
            !said.contains(is_control) && said.len() < 2_000,
            "{}",
            &said[..said.len().min(3_000)]
        );
    }
    status.stdout_has(r"\u{1b}[31mred\u{7}\nsecondyyy");
    refusal.stderr_has("seems to be no lock");
    refusal.stderr_lacks("31mred");
}

#[test]
fn text_of_another_kind_gets_a_hint() {
    let machine = Machine::with_urls("redis://127.0.0.1:1");
    let two = machine.redsync(["status", "--node", "redis://a:19303,redis://b:19302", "job"]);
    two.exits(64);
    two.says("it contains more than one URL; name each node separately");
    let name = machine.redsync(["unlock", "job"]);
    name.exits(64);
    name.says("run `redsync unlock --force NAME`");
}
