//! Nodes that are not usable Redis servers: other services, Sentinels, cluster members, and TLS on
//! the wrong port. The error names the kind of server and the remedy at once. Text from the server
//! is escaped.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::{Child, Command};
use std::thread;
use std::time::Instant;

use redsync::node::NodeFault;
use redsync::{Error, ErrorKind, Redsync, Remedy, Wait};
use redsync_testkit::{RedisServer, ms, secs, wait_until};

use crate::support::{
    DEADLINE, Held, assert_contains, client_for, default_client, soon, with_causes,
};

/// A server that sends fixed text to each client, before or after it reads a request, and then
/// closes or hangs.
struct OtherService {
    port: u16,
}

#[derive(Clone, Copy)]
struct Behaviour {
    reads_first: bool,
    closes: bool,
}

const ANSWERS: Behaviour = Behaviour {
    reads_first: true,
    closes: true,
};
const GREETS: Behaviour = Behaviour {
    reads_first: false,
    closes: false,
};
const HANGS: Behaviour = Behaviour {
    reads_first: true,
    closes: false,
};

impl OtherService {
    fn that_sends(words: impl Into<Vec<u8>>, behaviour: Behaviour) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (port, words) = (listener.local_addr().unwrap().port(), words.into());
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (Ok(mut stream), words) = (stream, words.clone()) else {
                    return;
                };
                thread::spawn(move || {
                    if behaviour.reads_first {
                        let _ = stream.read(&mut [0; 4096]);
                    }
                    let _ = stream.write_all(&words);
                    if !behaviour.closes {
                        // Until the client closes the connection.
                        let _ = stream.read_to_end(&mut Vec::new());
                    }
                });
            }
        });
        Self { port }
    }

    fn url(&self) -> String {
        format!("redis://:hunter2@127.0.0.1:{}", self.port)
    }
}

/// Returns the error of a call without a wait limit. The call must end long before the expiry.
async fn refused(redsync: &Redsync) -> Error {
    let (began, mutex) = (Instant::now(), redsync.mutex("name").expiry(secs(60)));
    let error = soon(mutex.lock()).await.unwrap_err();
    let took = began.elapsed();
    assert!(took < secs(5), "{took:?}: {error}");
    assert_eq!(error.kind(), ErrorKind::NoQuorum, "{error:?}");
    error
}

async fn refused_by(url: &str) -> (String, Option<Remedy>) {
    let error = refused(&client_for([url.to_owned()])).await;
    let shown = format!("{}\n{error:?}\n{error:#?}", with_causes(&error));
    assert!(!shown.contains("hunter2"), "{shown}");
    (error.to_string(), error.remedy())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_the_kind_of_a_server_that_is_no_redis() {
    for (text_sent, behaviour, expected) in [
        (
            "HTTP/1.1 400 Bad Request\r\n\r\n",
            ANSWERS,
            "a web server answers there, not a Redis",
        ),
        (
            "<!DOCTYPE HTML>\n<html>",
            ANSWERS,
            "a web server answers there, not a Redis",
        ),
        (
            "SSH-2.0-OpenSSH_9.2p1\r\n",
            GREETS,
            "an SSH server answers there, not a Redis",
        ),
        ("ERROR\r\nERROR\r\n", HANGS, "may be memcached"),
        (
            "220 mail ESMTP \u{1b}[31m\r\n",
            GREETS,
            r#"is not a Redis server (it said "220 mail ESMTP \u{1b}[31m")"#,
        ),
    ] {
        let server = OtherService::that_sends(text_sent, behaviour);
        let (text, remedy) = refused_by(&server.url()).await;
        assert_contains(
            &text,
            &[
                expected,
                "name the host and port of a Redis or Valkey server",
                "127.0.0.1",
            ],
        );
        assert_eq!(remedy, Some(Remedy::Node), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_suggests_tls_for_a_server_that_closes_silently() {
    let server = OtherService::that_sends("", ANSWERS);
    let error = Redsync::connect([server.url()]).await.unwrap_err();
    assert_contains(
        &error,
        &["closed the connection without an answer", "rediss://"],
    );
    assert_eq!(
        error.remedy(),
        None,
        "a proxy may have lost its server for a moment"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_reports_a_silent_server() {
    let server = OtherService::that_sends("", HANGS);
    let redsync = client_for([server.url()]);
    let mutex = redsync.mutex("name").expiry(secs(5));
    let error = soon(mutex.lock()).await.unwrap_err();
    assert_contains(
        &error,
        &[
            "it accepts connections but sends nothing",
            "or not be a Redis",
        ],
    );
    assert_eq!(error.remedy(), None, "a hung server may recover");
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_escape_and_shorten_server_text_and_omit_the_password() {
    let long = "x".repeat(3_000_000);
    for text_sent in [
        "-WRONGPASS invalid 'hunter2' \u{1b}]0;owned\u{7}\u{9b}31m\r\n".to_owned(),
        "-ERR \u{1b}[2Junknown command HELLO, with args beginning with: 'AUTH' 'hunter2'\r\n"
            .to_owned(),
        "-ERR AUTH default HUNTER2 is not what I want\r\n".to_owned(),
        format!("-ERR {long}\r\n"),
        format!("-{long}\r\n"),
        "hunter2 \u{1b}[2J".to_owned(),
    ] {
        let server = OtherService::that_sends(text_sent.clone(), ANSWERS);
        let error = Redsync::connect([server.url()]).await.unwrap_err();
        let shown = format!("{}\n{error:?}\n{error:#?}", with_causes(&error));
        let begins = &text_sent[..text_sent.len().min(60)];
        assert!(
            !shown.to_lowercase().contains("hunter2"),
            "{begins}: {shown}"
        );
        let is_control = |letter: char| letter.is_control() && letter != '\n';
        assert!(!shown.contains(is_control), "{begins}: {shown:?}");
        assert!(
            shown.len() < 5 * NodeFault::MESSAGE_CHARS,
            "{begins}: {}",
            shown.len()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_outlasts_a_server_without_free_connections() {
    let server = RedisServer::builder().config("maxclients", "1").start();
    // This connection uses up the limit, once the server has noticed the end of the testkit's own.
    let mut first = None;
    wait_until("the server accepts one client", DEADLINE, || {
        let client = first.insert(redsync_testkit::Client::connect(server.address()).unwrap());
        client
            .ask(&["PING"])
            .is_ok_and(|reply| reply.error().is_none())
    });
    let redsync = client_for([server.url()]);

    let error = redsync
        .mutex("name")
        .wait(Wait::tries(1))
        .lock()
        .await
        .unwrap_err();

    assert_contains(
        &error,
        &[
            "has reached its client limit",
            "maxclients",
            "(ERR max number of clients reached)",
        ],
    );
    assert_eq!(error.remedy(), None);
    let waiting = tokio::spawn(async move { redsync.mutex("name").lock().await });
    drop(first);
    let guard = soon(waiting).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_missing_database() {
    let server = RedisServer::start();
    let (text, remedy) = refused_by(&format!("{}/99", server.url())).await;
    assert_contains(
        &text,
        &[
            "no database with the number in the URL",
            "(ERR DB index is out of range)",
        ],
    );
    assert_eq!(remedy, Some(Remedy::Node));
    assert!(!text.contains("Redis 6"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_password_ends_a_wait_at_once() {
    let servers: Vec<RedisServer> = (0..3)
        .map(|_| RedisServer::builder().password("right").start())
        .collect();
    let urls = |wrong: usize| {
        let password = move |at| if at < wrong { "wrong" } else { "right" };
        let url = |(at, server): (usize, &RedisServer)| {
            format!("redis://:{}@{}", password(at), server.address())
        };
        servers.iter().enumerate().map(url).collect::<Vec<_>>()
    };

    let error = refused(&client_for(urls(2))).await;
    assert_eq!(error.remedy(), Some(Remedy::Access), "{error}");
    assert_contains(
        &error,
        &["2 of 3 nodes failed", "wrong user or password (WRONGPASS"],
    );
    // A polling caller ends at once, too.
    let mutex = client_for(urls(3))
        .mutex("name")
        .wait(Wait::tries(32).retry_delay(ms(10)));
    let error = soon(mutex.lock()).await.unwrap_err();
    assert_eq!(error.remedy(), Some(Remedy::Access), "{error}");

    client_for(urls(1))
        .mutex("name")
        .lock()
        .await
        .expect("a wrong password on a minority has no effect")
        .unlock()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_ends_when_the_last_necessary_server_refuses() {
    let server = RedisServer::start();
    let redsync = client_for([server.url()]);
    let holder = redsync.mutex("name").expiry(secs(3)).held().await;
    let mutex = redsync.mutex("name").expiry(secs(60));
    let waiting = tokio::spawn(async move { mutex.lock().await });
    wait_until("the waiter is in the queue", DEADLINE, || {
        server.waiting("name") == 1
    });

    server.command(&["CONFIG", "SET", "requirepass", "new"]);
    let mut kit = redsync_testkit::Client::connect(server.address()).unwrap();
    kit.ask(&["AUTH", "new"]).unwrap();
    kit.ask(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"])
        .unwrap();
    kit.ask(&["CLIENT", "KILL", "TYPE", "pubsub", "SKIPME", "yes"])
        .unwrap();

    let error = soon(waiting).await.unwrap().unwrap_err();
    assert_contains(&error, &["the server requires a password", "NOAUTH"]);
    drop(holder);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_cluster_member_and_the_remedy() {
    let members: Vec<RedisServer> = (0..3)
        .map(|_| {
            RedisServer::builder()
                .config("cluster-enabled", "yes")
                .start()
        })
        .collect();
    let alone = refused_before_deadline(&client_for([members[0].url()])).await;
    assert_contains(
        &alone,
        &["member of a cluster", "CLUSTERDOWN", "redis+cluster://"],
    );
    assert_eq!(
        alone.remedy(),
        None,
        "a cluster may be down for a short time"
    );

    for (at, member) in members.iter().enumerate() {
        let slots: Vec<String> = (0..16384)
            .filter(|slot| slot % 3 == at)
            .map(|slot| slot.to_string())
            .collect();
        let words = ["CLUSTER", "ADDSLOTS"]
            .into_iter()
            .chain(slots.iter().map(String::as_str));
        member.command(&words.collect::<Vec<_>>());
        if at > 0 {
            member.command(&["CLUSTER", "SET-CONFIG-EPOCH", &(at + 1).to_string()]);
            member.command(&[
                "CLUSTER",
                "MEET",
                "127.0.0.1",
                &members[0].port().to_string(),
            ]);
        }
    }
    wait_until("the cluster is complete", secs(40), || {
        members.iter().all(|member| {
            let info = member.command(&["CLUSTER", "INFO"]);
            info.text().contains("cluster_state:ok")
                && info.text().contains("cluster_known_nodes:3")
        })
    });
    // With the restart guard on: these servers have just started, so their votes would not count
    // either.
    let urls = members.iter().map(RedisServer::url);
    let redsync = default_client(urls);
    let error = refused(&redsync).await;
    assert_contains(
        &error,
        &["member of a cluster", "MOVED", "redis+cluster://"],
    );
    for summary in ["cannot vote", "grant no lock for up to"] {
        assert!(!error.to_string().contains(summary), "{error}");
    }
    assert_eq!(error.remedy(), Some(Remedy::Node));
}

async fn refused_before_deadline(redsync: &Redsync) -> Error {
    let mutex = redsync.mutex("name").expiry(secs(1)).timeout_factor(0.5);
    soon(mutex.lock()).await.unwrap_err()
}

/// A Sentinel process that ends with the test.
struct Sentinel {
    process: Child,
    port: u16,
    _directory: tempfile::TempDir,
}

impl Sentinel {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        // The port was free a moment ago.
        let port = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let file = directory.path().join("sentinel.conf");
        std::fs::write(
            &file,
            format!("bind 127.0.0.1\nport {port}\nlogfile sentinel.log\n"),
        )
        .unwrap();
        let server =
            std::env::var_os("REDSYNC_TEST_REDIS_SERVER").unwrap_or_else(|| "redis-server".into());
        let process = Command::new(server)
            .arg(&file)
            .arg("--sentinel")
            .current_dir(directory.path())
            .spawn();
        let sentinel = Self {
            process: process.unwrap(),
            port,
            _directory: directory,
        };
        wait_until("the Sentinel listens", DEADLINE, || {
            redsync_testkit::Client::connect(("127.0.0.1", port)).is_ok()
        });
        sentinel
    }
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_sentinel() {
    let sentinel = Sentinel::start();
    let (text, remedy) = refused_by(&format!("redis://127.0.0.1:{}", sentinel.port)).await;
    assert_contains(
        &text,
        &[
            "this is a Sentinel",
            "write redis+sentinel://HOST:PORT/NAME",
            "SENTINEL masters",
        ],
    );
    assert_eq!(remedy, Some(Remedy::Node));
}

/// Returns the path of a file in `tests/connection/certificates`.
fn certificate(file: &str) -> String {
    format!(
        "{}/tests/connection/certificates/{file}",
        env!("CARGO_MANIFEST_DIR")
    )
}

/// Starts a server with this certificate, on these addresses.
fn server_with_certificate(file: &str, addresses: &str) -> RedisServer {
    RedisServer::builder()
        .tls()
        .config("tls-cert-file", certificate(&format!("{file}.pem")))
        .config("tls-key-file", certificate(&format!("{file}.key")))
        .config("bind", addresses)
        .start()
}

fn tls_url(host: &str, server: &RedisServer, parameters: &str) -> String {
    format!("rediss://{host}:{}{parameters}", server.tls_port())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_self_signed_certificate_in_the_ca_file_is_accepted() {
    let server = server_with_certificate("self_signed", "127.0.0.1");
    for host in ["localhost", "127.0.0.1"] {
        let url = tls_url(
            host,
            &server,
            &format!("?ca={}", certificate("self_signed.pem")),
        );
        client_for([url])
            .mutex("name")
            .held()
            .await
            .unlock()
            .await
            .unwrap();
    }
    // The file may contain several certificates.
    let directory = tempfile::tempdir().unwrap();
    let both = directory.path().join("both.pem");
    let read = |file| std::fs::read_to_string(certificate(file)).unwrap();
    std::fs::write(&both, read("twin.pem") + &read("self_signed.pem")).unwrap();
    let url = tls_url("localhost", &server, &format!("?ca={}", both.display()));
    client_for([url])
        .mutex("name")
        .held()
        .await
        .unlock()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "needs Linux: the address 127.0.0.2"
)]
async fn other_self_signed_certificates_and_other_hosts_are_refused() {
    let server = server_with_certificate("self_signed", "127.0.0.1 127.0.0.2");
    let twin = tls_url(
        "localhost",
        &server,
        &format!("?ca={}", certificate("twin.pem")),
    );
    let (text, remedy) = refused_by(&twin).await;
    assert_contains(&text, &["certificate", "ca=FILE"]);
    assert_eq!(remedy, Some(Remedy::Node), "{text}");

    let without = tls_url("localhost", &server, "");
    let (text, _) = refused_by(&without).await;
    assert_contains(&text, &["certificate", "ca=FILE"]);

    let elsewhere = tls_url(
        "127.0.0.2",
        &server,
        &format!("?ca={}", certificate("self_signed.pem")),
    );
    let (text, remedy) = refused_by(&elsewhere).await;
    assert_contains(&text, &["127.0.0.2", "subjectAltName"]);
    assert_eq!(remedy, Some(Remedy::Node), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_certificate_of_version_1_is_sent_to_the_server() {
    let server = RedisServer::builder()
        .tls_mutual()
        .config("tls-ca-cert-file", certificate("self_signed.pem"))
        .start();
    let ca = server.dir().join("ca.pem");
    let with = |name: &str, key: &str| {
        let (cert, key) = (
            certificate(&format!("{name}.pem")),
            certificate(&format!("{key}.key")),
        );
        tls_url(
            "localhost",
            &server,
            &format!("?ca={}&cert={cert}&key={key}", ca.display()),
        )
    };

    client_for([with("version_1", "version_1")])
        .mutex("name")
        .held()
        .await
        .unlock()
        .await
        .unwrap();

    let (text, remedy) = refused_by(&with("twin", "twin")).await;
    assert_contains(
        &text,
        &["the server does not accept the client certificate"],
    );
    assert_eq!(remedy, Some(Remedy::Access));
    let error = Redsync::connect([with("twin", "self_signed")])
        .await
        .unwrap_err();
    assert_contains(
        &error,
        &["twin.pem", "self_signed.key", "do not belong together"],
    );
    assert_eq!(error.kind(), ErrorKind::Invalid);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_mix_up_of_tls_and_plain_ports() {
    let server = RedisServer::builder().tls().start();
    let plain = format!("redis://127.0.0.1:{}", server.tls_port());
    let (text, remedy) = refused_by(&plain).await;
    assert_contains(&text, &["the server speaks TLS", "rediss://"]);
    assert_eq!(remedy, Some(Remedy::Node));

    let secured = server
        .tls_url()
        .replace(&server.tls_port().to_string(), &server.port().to_string());
    let (text, remedy) = refused_by(&secured).await;
    assert_contains(&text, &["the server does not speak TLS", "redis://"]);
    assert_eq!(remedy, Some(Remedy::Node));
    for text_sent in [
        "HTTP/1.1 400 Bad Request\r\n\r\n",
        "SSH-2.0-OpenSSH_9.2p1\r\n",
    ] {
        let url = OtherService::that_sends(text_sent, ANSWERS)
            .url()
            .replace("redis://", "rediss://");
        let (text, remedy) = refused_by(&url).await;
        assert_contains(&text, &["not a Redis"]);
        assert_eq!(remedy, Some(Remedy::Node), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_client_certificate_ends_a_wait_at_once() {
    let server = RedisServer::builder().tls_mutual().start();
    let url = server.tls_url();
    let (without, _) = url.split_once("&cert=").unwrap();
    let (text, remedy) = refused_by(without).await;
    assert_contains(&text, &["give it a client certificate: cert=FILE&key=FILE"]);
    assert_eq!(remedy, Some(Remedy::Access));
}
