//! Remembers in which store and with which prefix this user last took each lock, to notice a
//! command that has lost its REDSYNC_NODES or REDSYNC_PREFIX.
//!
//! A file beside the user's store is a small hash table from lock names to origins. It contains no
//! name and no address.

use std::fs::OpenOptions;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use crate::report::Report;
use crate::store::local_store::{LocalStore, Scope};
use crate::store::nodes::Client;
use crate::store::origin::hash;
use crate::text::names::without_date;

/// Records that this user takes the locks `names` here. If the user did not name the nodes or the
/// prefix, warns about each lock that was last taken elsewhere.
pub(crate) fn remember(
    names: &[&str],
    client: &Client,
    are_named: bool,
    is_prefix_named: bool,
    report: &Report,
) {
    let directory = LocalStore::existing_user_directory().or_else(|| {
        if client.store().is_some() {
            return None;
        }
        let created = LocalStore::for_this_user(&Report::new(false, true)).ok()?;
        Some(created.directory().to_owned())
    });
    let Some(directory) = directory else { return };

    for name in names {
        let job = without_date(name);
        let or_similar = match job == *name {
            true => "",
            false => " (or a lock whose name has other digits)",
        };
        if has_moved(&job, client.origin().as_number(), are_named, &directory) {
            let why = match client.store() {
                Some(LocalStore {
                    scope: Scope::User, ..
                }) => "is REDSYNC_NODES missing?",
                _ => {
                    "the enclosing `redsync run` uses these nodes; to lock on this machine, unset \
                     REDSYNC_NODES and REDSYNC_MACHINE"
                }
            };
            let location = client.location();
            let message = format!(
                "this call takes lock {name:?} in {location}, but this user's previous call for \
                 this lock{or_similar} used different nodes: {why}"
            );
            report.warning("moved", &message);
        }

        let has_prefix = (!client.prefix.is_empty()).into();
        if has_moved(
            &format!("{job} {}", client.origin()),
            has_prefix,
            is_prefix_named,
            &directory,
        ) {
            let message = format!(
                "lock {name:?} has no prefix now, but had one when this user last took it{or_similar}: is \
                 REDSYNC_PREFIX missing? You can also set the prefix in the nodes file"
            );
            report.warning("moved", &message);
        }
    }
}

/// Records the `place` of `name`. Returns true if it has changed and the user did not name it.
///
/// Returns true only once for each name, because two scripts may use the same name in two places
/// every minute.
fn has_moved(name: &str, place: u16, is_named: bool, directory: &Path) -> bool {
    let hash = hash(name);
    let offset = u64::from(hash % ENTRIES) * 4;
    let path = directory.join("last-stores");
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path);
    // Without the file, the user only misses a warning.
    let Ok(file) = file else { return false };

    // An entry is the upper half of the name's hash, followed by the place.
    let entry = |place: u16| {
        [(hash >> 16) as u16, place]
            .map(u16::to_le_bytes)
            .as_flattened()
            .to_owned()
    };
    let present = entry(place);
    let reported = entry(REPORTED);

    let mut former = [0; 4];
    let is_known = file.read_exact_at(&mut former, offset).is_ok() && former[..2] == present[..2];
    if is_known && (former[..] == present || former[..] == reported) {
        return false;
    }

    let has_moved = is_known && !is_named;
    let _ = file.write_all_at(if has_moved { &reported } else { &present }, offset);
    has_moved
}

/// Replaces the place of a name once the warning has been printed.
const REPORTED: u16 = u16::MAX;

/// The number of entries, which limits the file to 4 KiB.
const ENTRIES: u32 = 1024;
