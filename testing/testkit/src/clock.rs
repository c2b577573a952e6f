//! A clock under the test's control: the server runs under libfaketime, which reads the time from a
//! file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::directory::ServerDirectory;
use crate::suite::require_extended_suite;

/// Makes `command` read the time from the file that [`write`] writes.
pub(crate) fn drive(command: &mut Command, directory: &ServerDirectory) {
    let library = faketime_library();
    command
        // Preloads glibc's allocator before libfaketime. Debian's server uses jemalloc, which reads
        // the time in its first allocation, and libfaketime allocates while it loads. Neither is
        // ready for the other.
        .env(
            "LD_PRELOAD",
            format!("libc_malloc_debug.so.0:{}", library.display()),
        )
        .env("FAKETIME_TIMESTAMP_FILE", file(directory))
        .env("FAKETIME_FMT", "%s")
        .env("TZ", "UTC")
        .env("FAKETIME_NO_CACHE", "1")
        // Leaves the monotonic clock alone, because the server's timers need it.
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
}

/// Sets the clock to `micros`.
pub(crate) fn write(directory: &ServerDirectory, micros: u64) {
    let (seconds, fraction) = (micros / 1_000_000, micros % 1_000_000);
    let (file, new) = (file(directory), directory.path().join("clock.new"));
    // libfaketime truncates the fraction as a double, so half a microsecond is added. Replaces the
    // file in one step, because the server may read it at any moment.
    fs::write(&new, format!("{seconds}.{fraction:06}5\n"))
        .and_then(|()| fs::rename(&new, &file))
        .unwrap_or_else(|error| panic!("cannot write {}: {error}", file.display()));
}

fn file(directory: &ServerDirectory) -> PathBuf {
    directory.path().join("clock")
}

/// Returns the path of libfaketime, which gives a program another clock: preload it, and set
/// `FAKETIME` to `+5s`. Searches the directories where distributions install it.
///
/// # Panics
///
/// If it is not installed, or the test is in the core suite.
pub fn faketime_library() -> PathBuf {
    require_extended_suite("libfaketime");
    const NAME: &str = "faketime/libfaketime.so.1";
    let parents = ["/usr/lib", "/usr/lib64", "/usr/local/lib"].map(Path::new);
    let below = |parent: &Path| {
        let entries = fs::read_dir(parent).into_iter().flatten().flatten();
        entries
            .map(|entry| entry.path().join(NAME))
            .collect::<Vec<_>>()
    };
    let places = parents
        .iter()
        .flat_map(|parent| [vec![parent.join(NAME)], below(parent)].concat());
    places.into_iter().find(|place| place.exists()).unwrap_or_else(|| {
        panic!("there is no libfaketime to drive a server's clock with; install it with: apt-get install faketime")
    })
}
