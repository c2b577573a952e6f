//! What the SQL recipes need from a database.

use redsync::Fence;

/// A separate database for each test.
pub(crate) trait Engine: Sync {
    type Session<'a>: Session
    where
        Self: 'a;

    /// Opens another connection.
    fn session(&self) -> Self::Session<'_>;

    /// SQL for a trigger that appends the fence of each write of `account` to the table `admitted`.
    const AUDIT: &'static str;
}

pub(crate) trait Session {
    /// Runs statements without parameters.
    fn batch(&mut self, sql: &str);

    /// Runs one statement with values for `$1`, `$2` and so on.
    fn run(&mut self, statement: &str, values: &[Value<'_>]) -> Outcome;
}

#[derive(Clone, Copy)]
pub(crate) enum Value<'a> {
    Text(&'a str),
    Number(u64),
    /// Stored as `BIGINT`.
    Fence(Fence),
}

/// The result of a statement.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    /// The number of changed rows.
    pub(crate) changed: usize,
    /// The returned rows, which have one column.
    pub(crate) returned: Vec<u64>,
}
