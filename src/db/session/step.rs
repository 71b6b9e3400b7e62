//! One statement of a session, and the condition under which it runs.

use super::done::Failure;
use crate::command::Statement;
use crate::db::sql::class::Class;
use crate::db::sql::scan;
use crate::db::sql::splitter::Splitter;

/// A statement in a batch.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) statement: Statement,
    pub(crate) kind: Kind,
    pub(crate) condition: Option<Condition>,
    /// If false, the statement runs to its end and its rows are dropped.
    pub(crate) wants_rows: bool,
}

/// What is done with a step's statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Run(Class),
    /// The statement is only compiled.
    Describe,
    /// It fails without reaching SQLite.
    Invalid(Failure),
}

/// Whether a step runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// The earlier step at this place has run and succeeded.
    Succeeded(usize),
    Not(Box<Self>),
    All(Vec<Self>),
    Any(Vec<Self>),
    IsAutocommit,
}

impl Condition {
    fn holds(&self, succeeded: &[bool], is_autocommit: bool) -> bool {
        let holds = |inner: &Self| inner.holds(succeeded, is_autocommit);
        match self {
            Self::Succeeded(place) => succeeded.get(*place) == Some(&true),
            Self::Not(inner) => !holds(inner),
            Self::All(inner) => inner.iter().all(holds),
            Self::Any(inner) => inner.iter().any(holds),
            Self::IsAutocommit => is_autocommit,
        }
    }
}

impl Step {
    /// Makes a step that always runs and returns its rows.
    pub(crate) fn new(mut statement: Statement) -> Self {
        let kind = Kind::of(&statement.sql);
        if kind == Kind::Run(Class::BeginToRead) {
            "BEGIN".clone_into(&mut statement.sql);
        }
        Self { statement, kind, condition: None, wants_rows: true }
    }

    /// Makes a step that describes the first statement of `sql`.
    pub(crate) fn describing(sql: &str) -> Self {
        let first = Splitter::pieces(sql).first().copied().unwrap_or_default();
        let step = Self::new(Statement::plain(first));
        Self { kind: if first.is_empty() { step.kind } else { Kind::Describe }, ..step }
    }

    /// The class of the statement that it runs; `Blank` if it runs none.
    pub(crate) fn class(&self) -> Class {
        if let Kind::Run(class) = self.kind { class } else { Class::Blank }
    }

    /// Whether the step runs, given which earlier steps have succeeded.
    pub(crate) fn is_due(&self, succeeded: &[bool], is_autocommit: bool) -> bool {
        self.condition.as_ref().is_none_or(|it| it.holds(succeeded, is_autocommit))
    }

    /// Whether it describes a statement that needs nothing of the session. A pragma acts while it is
    /// compiled, so it must not be compiled on the session's connection.
    pub(crate) fn is_described_apart(&self) -> bool {
        let sql = &self.statement.sql;
        let is_pragma = || scan::words(sql, 4).iter().any(|it| it.eq_ignore_ascii_case("PRAGMA"));
        self.kind == Kind::Describe && (is_pragma() || Class::of(sql).is_control())
    }
}

impl Kind {
    pub(crate) fn of(sql: &str) -> Self {
        if scan::is_blank(sql) {
            return Self::invalid("SQL_NO_STATEMENT", "the SQL holds no statement");
        }
        if scan::may_be_several(sql) && Splitter::pieces(sql).len() > 1 {
            let message = "the SQL holds more than one statement: send them as a batch or a script";
            return Self::invalid("SQL_MANY_STATEMENTS", message);
        }
        Self::Run(Class::of(sql))
    }

    pub(crate) fn invalid(code: &'static str, message: &str) -> Self {
        Self::Invalid(Failure::new(code, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_exactly_one_statement() {
        let trigger = "CREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END; -- one";
        assert_eq!(Kind::of(trigger), Kind::Run(Class::Create));
        for (sql, code) in [("; -- ", "SQL_NO_STATEMENT"), ("BEGIN; END", "SQL_MANY_STATEMENTS")] {
            assert!(matches!(Kind::of(sql), Kind::Invalid(it) if it.code == code), "{sql}");
        }
    }

    #[test]
    fn a_skipped_step_has_not_succeeded() {
        let failed = Condition::Not(Box::new(Condition::Succeeded(1)));
        let both = Condition::All(vec![Condition::Succeeded(0), failed]);
        assert!(both.holds(&[true, false], true) && !both.holds(&[true, true], true));
        assert!(Condition::All(Vec::new()).holds(&[], true));
        assert!(!Condition::Any(Vec::new()).holds(&[], true));
    }
}
