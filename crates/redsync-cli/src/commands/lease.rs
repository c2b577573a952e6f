//! `lock`, `extend` and `unlock`. No process stays behind to hold the lock: `lock` prints a lease
//! as one line of text, and the other two take it as their argument.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use redsync::{Error, Guard, Lease};
use rustix::fs::{OFlags, fcntl_getfl};
use serde_json::{Value, json};

use crate::acquire::{HoldPolicy, acquire};
use crate::cli::{ExtendArgs, Global, LockArgs, UnlockArgs};
use crate::exit::Exit;
use crate::process::signals::Signals;
use crate::report::{Failure, Report, millis};
use crate::store::nodes::{self, Client};
use crate::store::origin::Origin;
use crate::text::lease_text::read;

pub(crate) async fn lock(
    client: &Client,
    args: &LockArgs,
    signals: &mut Signals,
    report: &Report,
) -> Result<Exit, Failure> {
    refuse_closed_stdout()?;
    let locking = acquire(
        client,
        &args.name,
        &args.acquire,
        HoldPolicy::UntilExpiry,
        report,
    );
    let guard = signals.or_signal(locking).await?;

    // Printed first, because the lock cannot be released without this line.
    let lease = guard.lease();
    if let Err(failure) = report.result(&lease, || description(&guard, &lease)) {
        let _ = guard.unlock().await;
        return Err(failure);
    }

    let _ = guard.into_lease();
    Ok(Exit::Success)
}

pub(crate) async fn extend(
    client: &Client,
    given: &Global,
    args: &ExtendArgs,
    report: &Report,
) -> Result<Exit, Failure> {
    let lease = read(&args.lease)?;
    let own_store = nodes::own_store(given, &lease, report);
    let client = own_store.as_ref().unwrap_or(client);

    let mutex = client.mutex(lease.name().as_str(), args.expiry.unwrap_or(lease.expiry()));
    let mutex = if lease.token().is_shared() {
        mutex.shared()
    } else {
        mutex
    };
    let guard = mutex
        .adopt(&lease)
        .await
        .map_err(|error| explain_failure(error, &lease, client))?;

    let lease = guard.lease();
    let mut description = description(&guard, &lease);
    // Keeps the lock even if redsync cannot print the line, because the caller still has the old
    // lease.
    let _ = guard.into_lease();

    description["outcome"] = json!("extended");
    report.result(&lease, || description)?;
    Ok(Exit::Success)
}

pub(crate) async fn unlock(
    client: &Client,
    given: &Global,
    args: &UnlockArgs,
    report: &Report,
) -> Result<Exit, Failure> {
    let is_lease = ["", "-"].contains(&args.lease.trim()) || args.lease.contains(Lease::PREFIX);
    let lease = read(&args.lease).map_err(|failure| {
        if is_lease {
            failure
        } else {
            failure.with_fix("to release a lock by its name, run `redsync unlock --force NAME`")
        }
    })?;

    let own_store = nodes::own_store(given, &lease, report);
    let client = own_store.as_ref().unwrap_or(client);

    // The timeouts of each request, and of the whole release, derive from the expiry.
    let mutex = client
        .mutex(lease.name().as_str(), lease.expiry())
        .barging(args.release.barging);
    mutex
        .release(&lease)
        .await
        .map_err(|error| explain_failure(error, &lease, client))?;

    let stale_for = lease.expiry().saturating_add(lease.lock_delay());
    client
        .wait_for_slow_nodes(lease.name().as_str(), stale_for)
        .await;

    if report.json {
        report.result(
            "",
            || json!({ "name": lease.name().as_str(), "outcome": "released" }),
        )?;
    }
    Ok(Exit::Success)
}

fn description(guard: &Guard, lease: &Lease) -> Value {
    json!({
        "lease": lease.to_string(),
        "name": lease.name().as_str(),
        "token": lease.token().as_str(),
        "fence": lease.fence(),
        "expiry_ms": millis(lease.expiry()),
        "valid_for_ms": millis(guard.remaining()),
    })
}

/// Fails if stdout was closed at the start. The lease would be lost, and the lock would stay taken
/// until it expires.
///
/// The Rust runtime replaces a closed stdout by `/dev/null`, opened for reading and writing. A
/// shell's `> /dev/null` opens it only for writing, and `lock` allows that: scripts thereby hold a
/// lock until it expires.
fn refuse_closed_stdout() -> Result<(), Failure> {
    let stdout = io::stdout();
    let is_null = || {
        let null = fs::metadata("/dev/null")?;
        let device = File::from(stdout.as_fd().try_clone_to_owned()?).metadata()?;
        io::Result::Ok(device.file_type().is_char_device() && device.rdev() == null.rdev())
    };
    let is_read_write = fcntl_getfl(&stdout).is_ok_and(|flags| flags.contains(OFlags::RDWR));

    if is_read_write && is_null().unwrap_or(false) {
        return Err(Failure::new(
            Exit::Failure,
            "output",
            "stdout is closed, so the lease would be lost; redsync did not take the lock (to discard the lease and hold \
             the lock until it expires, write `> /dev/null`)",
        ));
    }
    Ok(())
}

/// Explains a failure to extend or release `lease`. Names the nodes that redsync queried, because
/// the lease may be from others.
fn explain_failure(error: Error, lease: &Lease, client: &Client) -> Failure {
    let (Error::AlreadyExpired { operation, .. } | Error::Taken { operation, .. }) = &error else {
        return error.into();
    };

    let origin = Origin::from_token(lease.token().as_str());
    if origin.is_none_or(|origin| origin == client.origin()) {
        if !matches!(error, Error::AlreadyExpired { .. }) {
            return client.with_location(error.into());
        }
        // A lease does not contain its prefix.
        let message = format!(
            "cannot {operation} lock {:?}: its lease was not found, so it has expired, was \
             released, or is from a `redsync lock` with another --prefix",
            lease.name()
        );
        return client.with_location(Failure::from(error).with_message(message));
    }

    let message = format!(
        "cannot {operation} lock {:?}: its lease is not on {}, because it is from \
                 other nodes or their addresses have changed",
        lease.name(),
        client.location()
    );
    Failure::from(error)
        .with_message(message)
        .with_fix("use the same --node, --machine or REDSYNC_NODES as for `redsync lock`")
        .fact("asked", json!(client.addresses()))
        .fact("from_other_nodes", json!(true))
}
