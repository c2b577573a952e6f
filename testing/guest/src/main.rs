//! One process that uses the library, for tests that run it on another system:
//! `redsync-guest URL EXPIRY_IN_MILLISECONDS`.
//!
//! It connects and prints `ready`. Then it answers each line of its input with one line. All
//! requests concern one lock, named `lock`. At the end of its input, it exits without a release.
//!
//! The request `return` makes `main` return instead, while a task holds the lock and its thread
//! works until the next line. With `return fork`, two children exit after that thread, and the
//! program goes on until one more line.

use std::error::Error;
use std::future::pending;
use std::time::Duration;
use std::{env, io, process};

use redsync::{Guard, Mutex, Redsync};
use tokio::runtime::{Builder, Runtime};
use tokio::task::spawn_blocking;

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [url, expiry] = &arguments[..] else {
        return Err("usage: redsync-guest URL EXPIRY_IN_MILLISECONDS".into());
    };
    let forks = runtime()?.block_on(serve(url, expiry))?;
    if forks {
        #[cfg(unix)]
        return fork_twice(url);
    }
    Ok(())
}

fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// Answers requests until `return`. Returns whether the program is to fork.
async fn serve(url: &str, expiry: &str) -> Result<bool, Box<dyn Error>> {
    let redsync = Redsync::connect([url]).await?;
    // An emulator translates code when it first runs, so the first request needs more than the
    // default time-out.
    let mutex = redsync
        .mutex("lock")
        .expiry(Duration::from_millis(expiry.parse()?))
        .timeout_factor(0.3);
    let mut guest = Guest {
        redsync,
        mutex,
        guard: None,
    };
    println!("ready");
    while let Some(request) = spawn_blocking(|| io::stdin().lines().next()).await? {
        let request = request?;
        if let Some(rest) = request.strip_prefix("return") {
            hold_in_a_task(guest.mutex).await?;
            spawn_blocking(|| {
                println!("working");
                io::stdin().lines().next()
            });
            // Until the thread has started: a closing runtime would drop it otherwise.
            spawn_blocking(|| ()).await?;
            return Ok(!rest.is_empty());
        }
        println!(
            "{}",
            guest
                .answer(&request)
                .await
                .unwrap_or_else(|error| format!("error: {error}"))
        );
    }
    process::exit(0)
}

async fn hold_in_a_task(mutex: Mutex) -> Result<(), Box<dyn Error>> {
    let guard = mutex.lock().await?;
    tokio::spawn(async move { guard.run(pending::<()>()).await });
    Ok(())
}

/// One child exits at once, and one after it has left the lock `child` to its own exit.
#[cfg(unix)]
#[expect(unsafe_code, reason = "this tests a fork")]
fn fork_twice(url: &str) -> Result<(), Box<dyn Error>> {
    // SAFETY: these are the signatures of POSIX. The other threads are idle, and the C library
    // keeps its allocator usable in a child.
    unsafe extern "C" {
        safe fn fork() -> i32;
        safe fn wait(status: &mut i32) -> i32;
    }
    let mut statuses = [-1; 2];
    for (locks, status) in [false, true].into_iter().zip(&mut statuses) {
        match fork() {
            0 if locks => {
                let child =
                    async { hold_in_a_task(Redsync::connect(url).await?.mutex("child")).await };
                return runtime()?.block_on(child);
            }
            0 => return Ok(()),
            _ => wait(status),
        };
    }
    println!("{statuses:?}");
    io::stdin().lines().next();
    Ok(())
}

struct Guest {
    redsync: Redsync,
    mutex: Mutex,
    guard: Option<Guard>,
}

impl Guest {
    async fn answer(&mut self, request: &str) -> Result<String, Box<dyn Error>> {
        Ok(match request.split_once(' ').unwrap_or((request, "")) {
            ("try", _) => match self.mutex.try_lock().await? {
                Some(guard) => self.keep(guard),
                None => "taken".into(),
            },
            ("lock", _) => self.keep(self.mutex.lock().await?),
            ("adopt", lease) => self.keep(self.mutex.adopt(&lease.parse()?).await?),
            ("token", _) => self.guard()?.token().to_string(),
            ("valid", _) => self.guard()?.is_valid().to_string(),
            ("waiters", _) => self
                .redsync
                .inspect(self.mutex.name())
                .await?
                .waiting()
                .to_string(),
            ("await-loss", _) => {
                self.guard()?.lost().await;
                "lost".into()
            }
            ("unlock", _) => {
                self.guard.take().ok_or(NO_GUARD)?.unlock().await?;
                "released".into()
            }
            ("hand-on", _) => self.guard.take().ok_or(NO_GUARD)?.into_lease().to_string(),
            ("panic", _) => {
                let mutex = self.mutex.clone();
                let work =
                    async move { mutex.run(async { panic!("the test asked for this") }).await };
                match tokio::spawn(work).await {
                    Ok(ended) => ended?,
                    Err(_) => "unwound".into(),
                }
            }
            _ => return Err(format!("unknown request: {request}").into()),
        })
    }

    fn keep(&mut self, guard: Guard) -> String {
        self.guard = Some(guard);
        "held".into()
    }

    fn guard(&self) -> Result<&Guard, &'static str> {
        self.guard.as_ref().ok_or(NO_GUARD)
    }
}

const NO_GUARD: &str = "this process does not hold the lock";
