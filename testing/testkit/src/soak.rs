//! Short and long runs of the same test.

/// Returns `few`, or `many` under `scripts/soak`, which must list the test.
pub fn repetitions<T>(few: T, many: T) -> T {
    if std::env::var_os("REDSYNC_SOAK").is_some() {
        many
    } else {
        few
    }
}
