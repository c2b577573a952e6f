//! Tests the connection over a pipe in memory, with the test as the server.

use std::sync::mpsc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use super::*;

fn command(name: &str, arguments: &[&str]) -> Command {
    arguments.iter().fold(Command::new(name), Command::arg)
}

/// The other end of a connection.
struct Server {
    stream: DuplexStream,
    pushes: mpsc::Receiver<Vec<Value>>,
    driver: tokio::task::JoinHandle<()>,
}

impl Server {
    /// A connection whose pipe holds `room` bytes.
    fn start(room: usize) -> (Arc<Multiplexer>, Self) {
        let (client, stream) = duplex(room);
        let (pushed, pushes) = mpsc::channel();
        let (wire, driver) = Multiplexer::new(
            Box::new(client),
            Box::new(move |push| _ = pushed.send(push.to_vec())),
        );
        (
            wire,
            Self {
                stream,
                pushes,
                driver: tokio::spawn(driver),
            },
        )
    }

    /// Returns the names of the next commands, and their first arguments.
    async fn read(&mut self, many: usize) -> Vec<String> {
        let (mut decoder, mut bytes, mut commands) = (Decoder::default(), Vec::new(), Vec::new());
        let word = |part: &Value| match part {
            Value::Text(text) => String::from_utf8_lossy(text).into_owned(),
            other => panic!("{other:?}"),
        };
        while commands.len() < many {
            let (used, message) = decoder.next(&bytes).unwrap();
            bytes.drain(..used);
            match message {
                Some(Message::Reply(Value::Array(parts))) => {
                    commands.push(parts.iter().take(2).map(word).collect::<Vec<_>>().join(" "));
                }
                None => _ = self.stream.read_buf(&mut bytes).await.unwrap(),
                other => panic!("{other:?}"),
            }
        }
        assert!(bytes.is_empty(), "more than was asked for");
        commands
    }

    async fn say(&mut self, text: &str) {
        self.stream.write_all(text.as_bytes()).await.unwrap();
    }
}

fn text(text: &str) -> Value {
    Value::Text(text.into())
}

#[tokio::test]
async fn replies_reach_their_callers_in_any_order_and_pushes_reach_none() {
    let (wire, mut server) = Server::start(4096);
    let (first, second) = (
        wire.send(&command("GET", &["a"])),
        wire.send(&command("GET", &["b"])),
    );
    let subscribed = wire.send(&command("SUBSCRIBE", &["c"]));
    assert_eq!(server.read(3).await, ["GET a", "GET b", "SUBSCRIBE c"]);
    server
        .say("$1\r\n1\r\n>2\r\n+message\r\n+m\r\n$1\r\n2\r\n>3\r\n+subscribe\r\n+c\r\n:1\r\n")
        .await;
    assert_eq!(subscribed.await.unwrap(), Value::Int(1));
    assert_eq!(second.await.unwrap(), text("2"));
    assert_eq!(first.await.unwrap(), text("1"));
    assert_eq!(
        server.pushes.try_iter().collect::<Vec<_>>(),
        [[text("message"), text("m")]]
    );
}

#[tokio::test]
async fn an_unasked_confirmation_answers_no_other_request() {
    let (wire, mut server) = Server::start(4096);
    let reply = wire.send(&command("GET", &["a"]));
    server.read(1).await;
    server
        .say(">3\r\n+subscribe\r\n+c\r\n:1\r\n$1\r\n1\r\n")
        .await;
    assert_eq!(reply.await.unwrap(), text("1"));
}

#[tokio::test]
async fn the_reply_of_a_caller_that_has_gone_reaches_nobody_else() {
    let (wire, mut server) = Server::start(4096);
    drop(wire.send(&command("GET", &["a"])));
    let second = wire.send(&command("GET", &["b"]));
    server.read(2).await;
    server.say("$1\r\n1\r\n$1\r\n2\r\n").await;
    assert_eq!(second.await.unwrap(), text("2"));
}

#[tokio::test(start_paused = true)]
async fn held_requests_are_written_if_another_thread_has_sent_one_meanwhile() {
    let (wire, mut server) = Server::start(4096);
    let get = |key: &str| wire.send(&command("GET", &[key]));
    let _busy = ["busy"; FEW_CALLERS + 1].map(get);
    server.read(FEW_CALLERS + 1).await;

    let sending = pin!(async {
        let held = get("held");
        let other = std::thread::scope(|scope| scope.spawn(|| get("other")).join());
        (held, other.unwrap())
    });
    let _replies = wire.in_one_write(sending).await;

    let read = tokio::time::timeout(Duration::from_secs(1), server.read(2)).await;
    assert_eq!(read.unwrap(), ["GET held", "GET other"]);
}

/// SAFETY RULE: the client knows of each request whether the server can have applied it.
#[tokio::test]
async fn a_request_that_did_not_leave_as_a_whole_was_not_sent() {
    // The second request does not fit into the pipe.
    let (wire, mut server) = Server::start(64);
    let whole = wire.send(&command("GET", &["a"]));
    let partial = wire.send(&command("GET", &[&"b".repeat(100)]));
    let mut begun = [0; 20];
    server.stream.read_exact(&mut begun).await.unwrap();
    drop(server.stream);
    assert!(whole.await.unwrap_err().is_sent);
    assert!(!partial.await.unwrap_err().is_sent);
    server.driver.await.unwrap();
    assert!(
        !wire
            .send(&command("GET", &["c"]))
            .await
            .unwrap_err()
            .is_sent
    );
}

#[tokio::test]
async fn callers_fail_at_once_when_the_driver_s_runtime_ends() {
    let (wire, server) = Server::start(4096);
    let reply = wire.send(&command("GET", &["a"]));
    tokio::task::yield_now().await;
    server.driver.abort();
    assert!(reply.await.unwrap_err().is_sent);
}

fn begin(needs_source: bool) -> Command {
    command(if needs_source { "EVAL" } else { "EVALSHA" }, &["batch"])
}

#[tokio::test]
async fn requests_about_one_lock_keep_their_order_and_others_may_overtake_a_batch() {
    let (wire, mut server) = Server::start(4096);
    let alone: Vec<_> = (0..FEW_CALLERS)
        .map(|_| wire.send(&command("PING", &[])))
        .collect();
    server.read(FEW_CALLERS).await;
    let batch = |name: &'static str| {
        wire.send_in_batch(
            name,
            begin,
            |keys, arguments| (keys.arg(name), arguments),
            None,
        )
        .unwrap()
        .0
    };
    let (first, second) = (batch("a"), batch("b"));
    let other = wire.send(&command("SET", &["c"]));
    let same = wire.send(&command("SET", &["b"]));
    assert_eq!(server.read(3).await, ["SET c", "EVALSHA batch", "SET b"]);
    server.say(&"+PONG\r\n".repeat(FEW_CALLERS)).await;
    server.say("+c\r\n*2\r\n:1\r\n$-1\r\n+b\r\n").await;
    assert_eq!(
        (first.await.unwrap(), second.await.unwrap()),
        (Value::Int(1), Value::Nil)
    );
    assert_eq!(
        (other.await.unwrap(), same.await.unwrap()),
        (text("c"), text("b"))
    );
    assert_eq!(alone.len(), FEW_CALLERS);
}

#[tokio::test]
async fn each_write_ends_with_one_check_whose_outcome_only_its_own_requests_get() {
    let (wire, mut server) = Server::start(4096);
    let check = command("GET", &["marker"]);
    let send = |name| wire.send_with_check(&command("SET", &[name]), &check);

    let earlier = ["a", "b"].map(send);
    assert_eq!(server.read(3).await, ["SET a", "SET b", "GET marker"]);
    let [value, later] = send("c");
    assert_eq!(server.read(2).await, ["SET c", "GET marker"]);
    server.say("+a\r\n+b\r\n+old\r\n+c\r\n").await;
    drop(server.stream);

    for [_, shown] in earlier {
        assert_eq!(shown.await.unwrap(), text("old"));
    }
    assert_eq!(value.await.unwrap(), text("c"));
    assert!(later.await.unwrap_err().is_sent);
}

#[tokio::test]
async fn a_server_that_has_lost_the_script_gets_its_source() {
    let (wire, mut server) = Server::start(4096);
    for (sent, reply, expected) in [
        ("EVALSHA batch", "-NOSCRIPT it is gone\r\n", Value::Nil),
        ("EVAL batch", "*1\r\n:1\r\n", Value::Int(1)),
    ] {
        let _alone: Vec<_> = (0..FEW_CALLERS)
            .map(|_| wire.send(&command("PING", &[])))
            .collect();
        server.read(FEW_CALLERS).await;
        let (batch, _) = wire
            .send_in_batch(
                "a",
                begin,
                |keys, arguments| (keys.arg("a"), arguments),
                None,
            )
            .unwrap();
        assert_eq!(server.read(1).await, [sent]);
        server.say(&("+PONG\r\n".repeat(FEW_CALLERS) + reply)).await;
        assert_eq!(batch.await.unwrap(), expected);
    }
}

#[tokio::test]
async fn requests_that_leave_as_one_need_no_other_request_to_leave() {
    let (wire, mut server) = Server::start(4096);
    let _alone: Vec<_> = (0..FEW_CALLERS)
        .map(|_| wire.send(&command("PING", &[])))
        .collect();
    server.read(FEW_CALLERS).await;
    let _last = wire.send_all([&command("ASKING", &[]), &command("GET", &["a"])]);
    let read = tokio::time::timeout(Duration::from_secs(5), server.read(2)).await;
    assert_eq!(read.expect("the driver writes them"), ["ASKING", "GET a"]);
}

/// Tokio makes a task that has used up its cooperative budget yield before it uses a socket. Its
/// requests must not wait for that.
#[test]
fn a_request_leaves_although_its_caller_s_runtime_stands_still() {
    let driving = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let (wire, mut server) = driving.block_on(async { Server::start(4096) });
    let (left, has_left) = mpsc::channel();
    driving.spawn(async move {
        server.read(1).await;
        _ = left.send(());
        server.read(1).await;
        _ = left.send(());
    });
    // The driver runs before the second request, and knows its own task.
    let first = wire.send(&command("GET", &["a"]));
    has_left.recv_timeout(Duration::from_secs(5)).unwrap();
    tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap()
        .block_on(async {
            while tokio::task::coop::has_budget_remaining() {
                tokio::task::coop::consume_budget().await;
            }
            let _second = wire.send(&command("GET", &["b"]));
            // Blocks the runtime.
            has_left
                .recv_timeout(Duration::from_secs(5))
                .expect("the request leaves");
        });
    drop(first);
}

#[tokio::test]
async fn a_reply_that_came_before_the_end_reaches_its_caller_although_no_more_can_be_written() {
    let (wire, mut server) = Server::start(4096);
    let reply = wire.send(&command("GET", &["a"]));
    server.read(1).await;
    // The driver does not run before the next request fails to leave.
    server.say("$1\r\n1\r\n").await;
    drop(server.stream);
    let late = wire.send(&command("GET", &["b"]));
    assert_eq!(reply.await.unwrap(), text("1"));
    assert!(!late.await.unwrap_err().is_sent);
}

/// A waker may be the last owner of a task, and so of its requests.
#[test]
fn a_caller_that_goes_may_take_another_one_with_it() {
    struct Task {
        _request: Mutex<Pending>,
    }
    #[expect(clippy::manual_noop_waker, reason = "the test needs its drop")]
    impl std::task::Wake for Task {
        fn wake(self: Arc<Self>) {}
    }
    let (gone, are_gone) = mpsc::channel();
    std::thread::spawn(move || {
        let (wire, _driver) = Multiplexer::new(Box::new(duplex(64).0), Box::new(|_| ()));
        let (mut first, second) = (
            wire.send(&command("GET", &["a"])),
            wire.send(&command("GET", &["b"])),
        );
        let waker = Waker::from(Arc::new(Task {
            _request: Mutex::new(second),
        }));
        assert!(
            Pin::new(&mut first)
                .poll(&mut Context::from_waker(&waker))
                .is_pending()
        );
        drop(waker);
        drop(first);
        _ = gone.send(());
    });
    are_gone
        .recv_timeout(Duration::from_secs(5))
        .expect("it does not wait for itself");
}

/// SAFETY RULE: the client knows of each request whether the server can have applied it. TLS sends
/// records, and reports a failure even if earlier records were sent.
#[tokio::test]
async fn a_request_that_left_before_a_failure_in_the_same_write_was_sent() {
    struct Records(usize);
    impl AsyncRead for Records {
        fn poll_read(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Poll::Pending
        }
    }
    impl AsyncWrite for Records {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.0 += bytes.len().div_ceil(1 << 14);
            // The second record does not leave.
            Poll::Ready(if self.0 > 1 {
                Err(io::ErrorKind::BrokenPipe.into())
            } else {
                Ok(bytes.len())
            })
        }
        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }
    let (wire, driver) = Multiplexer::new(Box::new(Records(0)), Box::new(|_| ()));
    let whole = wire.send(&command("GET", &["a"]));
    let partial = wire.send(&command("GET", &[&"b".repeat(20_000)]));
    driver.await;
    assert!(whole.await.unwrap_err().is_sent);
    assert!(!partial.await.unwrap_err().is_sent);
}
