//! The recipes of `docs/reference/fencing.md` and `recipes/fencing.md`, taken from the text of the
//! pages. Each admits holders in order and any number of times. Each refuses the reads and writes
//! of earlier holders, also under concurrency.

mod claims;
mod engine;
mod http;
mod in_process;
mod page;
mod postgres;
mod redis;
mod sql;
mod sqlite;

/// Makes a test of each claim for each kind of resource.
macro_rules! claims {
    ($($resource:ident: $new:expr;)*) => {$(
        mod $resource {
            use super::*;

            #[test]
            fn holders_are_admitted_in_order() {
                claims::holders_are_admitted_in_order(&$new);
            }

            #[test]
            fn a_holder_may_repeat_requests() {
                claims::a_holder_may_repeat_requests(&$new);
            }

            #[test]
            fn a_late_write_is_refused_and_changes_nothing() {
                claims::a_late_write_is_refused_and_changes_nothing(&$new);
            }

            #[test]
            fn a_late_read_is_refused() {
                claims::a_late_read_is_refused(&$new);
            }

            #[test]
            fn a_read_counts_for_later_comparisons() {
                claims::a_read_counts_for_later_comparisons(&$new);
            }

            #[test]
            fn no_concurrent_request_is_admitted_after_a_later_holder() {
                claims::no_concurrent_request_is_admitted_after_a_later_holder(&$new);
            }
        }
    )*};
}

claims! {
    sqlite_row: sql::Row::update(sqlite::File::new());
    sqlite_row_that_may_be_missing: sql::Row::insert(sqlite::File::new());
    sqlite_row_of_the_lock: sql::RowOfTheLock::new(sqlite::File::new());
    postgres_row: sql::Row::update(postgres::Schema::new());
    postgres_row_that_may_be_missing: sql::Row::insert(postgres::Schema::new());
    postgres_row_of_the_lock: sql::RowOfTheLock::new(postgres::Schema::new());
    redis_hash: redis::Hash::new();
    http_service: http::Bank::new();
    fence_check: in_process::InProcess::new();
}
