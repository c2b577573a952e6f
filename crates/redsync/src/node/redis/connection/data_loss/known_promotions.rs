//! Remembers the date of each primary that was promoted, so that no flush or eviction of the marker brings
//! its quarantine back. The dates are lines of text, in this process or in a file of the command's user.

use std::fs;
use std::path::PathBuf;
use std::sync::OnceLock;

use crate::random;
use crate::sync::Mutex;

/// Finds the file, if there is one. It is called only for a server that may have been promoted.
pub(crate) static FILE: OnceLock<fn() -> Option<PathBuf>> = OnceLock::new();

static LINES: Mutex<String> = Mutex::new(String::new());

/// Returns the date of the primary with this incarnation, in microseconds of its clock.
pub(super) fn get(primary: &str) -> Option<u64> {
    let date = |line: &str| line.strip_prefix(primary)?.strip_prefix(' ')?.parse().ok();
    read(&LINES.lock()).lines().find_map(date)
}

pub(super) fn set(primary: &str, date: u64) {
    let mut lines = LINES.lock();
    let earlier = read(&lines);
    let earlier = earlier.split_inclusive('\n').take(MAX_PRIMARIES - 1);
    *lines = format!("{primary} {date}\n{}", String::from_iter(earlier));

    // A date that is lost costs one quarantine at most.
    if let Some(file) = FILE.get().and_then(|find| find()) {
        let draft = file.with_extension(format!("{:x}", random::number::<u64>()));
        if fs::write(&draft, &*lines)
            .and_then(|()| fs::rename(&draft, file))
            .is_err()
        {
            _ = fs::remove_file(draft);
        }
    }
}

fn read(lines: &str) -> String {
    let file = FILE.get().and_then(|find| fs::read_to_string(find()?).ok());
    file.unwrap_or_else(|| lines.to_owned())
}

const MAX_PRIMARIES: usize = 256;
