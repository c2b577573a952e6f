//! The result of checking a node.

use std::error::Error;
use std::fmt;

/// The clauses that a node keeps and those that it breaks.
#[derive(Clone, Debug)]
#[must_use = "a report fails nothing by itself: see `assert_ok`"]
pub struct Report {
    node: String,
    passed: Vec<&'static str>,
    failures: Vec<Failure>,
}

impl Report {
    pub(crate) fn new(
        node: String,
        verdicts: impl Iterator<Item = (&'static str, Result<(), Failure>)>,
    ) -> Self {
        let mut report = Self {
            node,
            passed: Vec::new(),
            failures: Vec::new(),
        };
        for (clause, verdict) in verdicts {
            match verdict {
                Ok(()) => report.passed.push(clause),
                Err(failure) => report.failures.push(failure),
            }
        }
        report
    }

    /// Returns the names of the clauses that the node keeps.
    pub fn passed(&self) -> &[&'static str] {
        &self.passed
    }

    /// Returns the clauses that the node breaks.
    pub fn failures(&self) -> &[Failure] {
        &self.failures
    }

    /// Does nothing if the node keeps every clause.
    ///
    /// # Panics
    ///
    /// Panics with the report's text if the node breaks a clause.
    #[track_caller]
    pub fn assert_ok(&self) {
        assert!(self.failures.is_empty(), "{self}");
    }
}

/// One line if the node keeps every clause. Otherwise each failure with the expected and the actual
/// answer.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            node,
            passed,
            failures,
        } = self;
        let all = passed.len() + failures.len();
        if failures.is_empty() {
            return write!(f, "{node} keeps all {all} clauses of the node contract");
        }
        write!(
            f,
            "{node} breaks {} of {all} clauses of the node contract:",
            failures.len()
        )?;
        // A server that is down breaks every clause in the same way. The report says so once.
        let mut groups: Vec<(&Failure, Vec<&str>)> = Vec::new();
        for failure in failures {
            let same = |first: &Failure| {
                first.expected == failure.expected && first.actual == failure.actual
            };
            match groups.iter_mut().find(|(first, _)| same(first)) {
                Some((_, clauses)) => clauses.push(failure.clause),
                None => groups.push((failure, vec![failure.clause])),
            }
        }
        for (
            Failure {
                expected, actual, ..
            },
            clauses,
        ) in groups
        {
            write!(
                f,
                "\n\n  {}\n    expected  {expected}\n    actual    {actual}",
                clauses.join("\n  ")
            )?;
        }
        Ok(())
    }
}

/// A clause that a node breaks.
#[derive(Clone)]
#[non_exhaustive]
pub struct Failure {
    /// The clause's name.
    pub clause: &'static str,
    /// The answer that the contract requires.
    pub expected: String,
    /// The answer of the node.
    pub actual: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: expected {}, actual {}",
            self.clause, self.expected, self.actual
        )
    }
}

/// `{:?}` shows the message, and `{:#?}` the fields.
impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !f.alternate() {
            return write!(f, "Failure({self})");
        }

        f.debug_struct("Failure")
            .field("clause", &self.clause)
            .field("expected", &self.expected)
            .field("actual", &self.actual)
            .finish()
    }
}

impl Error for Failure {}
