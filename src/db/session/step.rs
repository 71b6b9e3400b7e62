//! One statement of a session, and the condition under which it runs.

use super::done::Failure;
use crate::command::Statement;
use crate::db::sql::splitter::Splitter;
use crate::db::sql::{part, scan};

/// First keywords of the statements that always need the draft.
const WRITES: &[&str] = &[
    "ALTER", "ANALYZE", "CREATE", "DELETE", "DROP", "INSERT", "REINDEX", "REPLACE", "UPDATE",
    "VACUUM",
];

const NO_REDEFINING: &str = "only libSQL has ALTER COLUMN ... TO: copy the rows into a new table, \
                             as drizzle-kit's dialect \"sqlite\" does";

/// A statement in a batch.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) statement: Statement,
    pub(crate) kind: Kind,
    pub(crate) condition: Option<Condition>,
    /// If false, the statement runs to its end and its rows are dropped.
    pub(crate) wants_rows: bool,
}

/// What the first words of a statement say. It chooses a connection; SQLite decides the rest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `BEGIN` or `BEGIN DEFERRED`.
    Begin,
    /// libSQL's `BEGIN READONLY`.
    BeginToRead,
    /// `BEGIN IMMEDIATE` or `BEGIN EXCLUSIVE`.
    BeginToWrite,
    Savepoint,
    Commit,
    Release,
    RollbackTo,
    Rollback,
    /// It sets `PRAGMA foreign_keys`.
    ForeignKeys(bool),
    Write,
    /// Any other statement. It may still turn out to write.
    Query,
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
        if kind == Kind::BeginToRead {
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

    /// Whether the step runs, given which earlier steps have succeeded.
    pub(crate) fn is_due(&self, succeeded: &[bool], is_autocommit: bool) -> bool {
        self.condition.as_ref().is_none_or(|it| it.holds(succeeded, is_autocommit))
    }

    /// Whether it describes a statement that needs nothing of the session. A pragma acts while it is
    /// compiled, so it must not be compiled on the session's connection.
    pub(crate) fn is_described_apart(&self) -> bool {
        let sql = &self.statement.sql;
        let is_pragma = || scan::words(sql, 4).iter().any(|it| it.eq_ignore_ascii_case("PRAGMA"));
        self.kind == Kind::Describe && (is_pragma() || Kind::of(sql).is_control())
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
        if scan::begins_with(sql, &["ALTER"]) && redefines_column(sql) {
            return Self::invalid("SQLITE_ERROR", NO_REDEFINING);
        }
        if scan::begins_with(sql, WRITES) {
            return Self::Write;
        }
        if scan::is_query(sql) {
            return Self::Query;
        }
        let words = scan::words(sql, 4).into_iter().map(str::to_ascii_uppercase);
        let words: Vec<String> = words.collect();
        match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["BEGIN", "READONLY"]
            | ["BEGIN", "READONLY", "TRANSACTION"]
            | ["BEGIN", "TRANSACTION", "READONLY"] => Self::BeginToRead,
            ["BEGIN", "IMMEDIATE" | "EXCLUSIVE", ..] => Self::BeginToWrite,
            ["BEGIN", ..] => Self::Begin,
            ["SAVEPOINT", ..] => Self::Savepoint,
            ["COMMIT" | "END", ..] => Self::Commit,
            ["RELEASE", ..] => Self::Release,
            ["ROLLBACK", ref rest @ ..] if rest.contains(&"TO") => Self::RollbackTo,
            ["ROLLBACK", ..] => Self::Rollback,
            _ => part::foreign_keys(sql).map_or(Self::Query, Self::ForeignKeys),
        }
    }

    pub(crate) fn invalid(code: &'static str, message: &str) -> Self {
        Self::Invalid(Failure::new(code, message))
    }

    /// Whether it opens a transaction if none is open.
    pub(crate) fn begins(&self) -> bool {
        matches!(self, Self::Begin | Self::BeginToRead | Self::BeginToWrite | Self::Savepoint)
    }

    /// Whether it commits, if it ends the transaction without an error.
    pub(crate) fn commits(&self) -> bool {
        matches!(self, Self::Commit | Self::Release)
    }

    /// Whether it controls a transaction, and so shows no data.
    pub(crate) fn is_control(&self) -> bool {
        self.begins() || self.commits() || matches!(self, Self::Rollback | Self::RollbackTo)
    }
}

/// Whether it is libSQL's `ALTER TABLE t ALTER COLUMN c TO ...`.
fn redefines_column(sql: &str) -> bool {
    let is = |word: Option<&&str>, wanted| word.is_some_and(|it| it.eq_ignore_ascii_case(wanted));
    let words = scan::words(sql, 7);
    is(words.get(3), "ALTER") && is(words.get(4), "COLUMN") && is(words.get(6), "TO")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_words_give_the_kind() {
        for (sql, kind) in [
            ("begin deferred transaction", Kind::Begin),
            ("/* a */ BEGIN READONLY;", Kind::BeginToRead),
            ("BEGIN TRANSACTION READONLY", Kind::BeginToRead),
            ("BEGIN EXCLUSIVE TRANSACTION", Kind::BeginToWrite),
            ("END", Kind::Commit),
            ("ROLLBACK TRANSACTION", Kind::Rollback),
            ("ROLLBACK TRANSACTION t TO SAVEPOINT s", Kind::RollbackTo),
            ("PRAGMA foreign_keys=off", Kind::ForeignKeys(false)),
            ("PRAGMA foreign_keys", Kind::Query),
            ("WITH a AS (SELECT 1) DELETE FROM t", Kind::Query),
            ("CREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END; -- one", Kind::Write),
        ] {
            assert_eq!(Kind::of(sql), kind, "{sql}");
        }
        for (sql, code) in [("; -- ", "SQL_NO_STATEMENT"), ("BEGIN; END", "SQL_MANY_STATEMENTS")] {
            assert!(matches!(Kind::of(sql), Kind::Invalid(it) if it.code == code), "{sql}");
        }
    }

    #[test]
    fn a_form_that_only_libsql_has_gets_the_way_out() {
        let kind = Kind::of("ALTER TABLE `t` ALTER COLUMN \"c\" TO \"c\" text NOT NULL;");
        assert_eq!(kind, Kind::invalid("SQLITE_ERROR", NO_REDEFINING));
        assert_eq!(Kind::of("ALTER TABLE t RENAME COLUMN c TO d"), Kind::Write);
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
