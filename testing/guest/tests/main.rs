//! The library on another system. The tests run on this system, start the servers, and drive
//! processes of `redsync-guest`.
//!
//! Without these variables, the guest is built for this system too. `scripts/platforms run` sets
//! them.
//!
//! | variable | value |
//! | --- | --- |
//! | `REDSYNC_TEST_GUEST` | `redsync-guest`, built for the other system |
//! | `REDSYNC_TEST_EMULATOR` | the program that runs it, if it needs one |
//! | `REDSYNC_TEST_DRIVE` | the drive under which it sees the temporary directory, such as `T:` |

mod process;
// The testkit needs Unix.
#[cfg(unix)]
mod redis;
mod sqlite;
