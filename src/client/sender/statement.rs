//! Classifies the statements of a script or the shell, so that the sender can decide how to send
//! them.
//!
//! The main question is whether a statement needs a *session*: the server-side equivalent of a
//! SQLite connection, which keeps counters, temporary objects and pragmas between requests.

use std::borrow::Cow;
use std::io;

use super::stored::StoredRows;
use crate::engine::db::class::{self, StatementClass, statement as tokens};
use crate::engine::db::lexer::{Token, non_blank};
use crate::engine::db::pragmas::{self, Pragma};
use crate::engine::db::scan::contains;

/// The SQL functions whose value depends on earlier statements.
const COUNTERS: [&str; 3] = ["changes", "last_insert_rowid", "total_changes"];

/// One statement of a script or of the shell.
#[derive(Clone)]
pub(in crate::client) struct InputStatement {
    pub(in crate::client) sql: String,
    /// The line number in the input.
    pub(in crate::client) line: u64,
    pub(in crate::client) class: StatementClass,
    /// Why the statement needs a session, if it does.
    pub(in crate::client) need: Option<SessionNeed>,
    /// Whether the statement begins on the line where the previous one ends.
    pub(in crate::client) is_joined: bool,
    /// The values of its parameters in the JSON format of Hrana (the session protocol), separated
    /// by commas.
    pub(in crate::client) arguments: Option<String>,
    /// Whether this is an INSERT of which only success or failure matters, so that it can be
    /// combined with others into one step of a session request.
    pub(in crate::client) may_share_step: bool,
    /// Whether the statement changes `sqlite_schema` after `PRAGMA writable_schema`.
    pub(in crate::client) writes_schema: bool,
    /// If set, this statement represents a run of INSERTs that are stored on disk, and `sql` is
    /// empty.
    pub(in crate::client) stored: Option<Box<StoredRows>>,
}

/// The reason why a statement would behave wrongly without a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum SessionNeed {
    /// It reads a counter, such as `changes()`, that an earlier statement has set.
    Counter,
    /// It creates state for later statements, such as a temporary table or a pragma setting.
    State,
}

/// What the `PRAGMA foreign_keys` in an input is meant to apply to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ForeignKeysScope {
    #[default]
    Unset,
    /// The whole cluster, with this value. The input contains nothing else, so the pragma would
    /// have no effect if it were confined to the input.
    ForCluster(bool),
    /// Only the statements of this input.
    ForInput,
}

impl InputStatement {
    pub(in crate::client) fn new(sql: String, line: u64) -> InputStatement {
        let class = StatementClass::from_sql(&sql);
        let is_row = class == StatementClass::Insert && !may_have_empty_call(&sql);
        let need = if is_row { None } else { need(&sql) };
        InputStatement {
            sql,
            line,
            class,
            need,
            is_joined: false,
            arguments: None,
            may_share_step: false,
            writes_schema: false,
            stored: None,
        }
    }

    /// Returns the statement's SQL, or that of the stored INSERTs that it represents.
    pub(super) fn text(&self) -> io::Result<Cow<'_, str>> {
        self.stored.as_ref().map_or(Ok(Cow::from(&self.sql)), |rows| rows.sql().map(Cow::from))
    }

    /// Returns how many statements this one represents.
    pub(in crate::client) fn count(&self) -> usize {
        self.stored.as_ref().map_or(1, |rows| rows.count)
    }

    /// Returns the line of the last statement that this one represents.
    pub(in crate::client) fn last_line(&self) -> u64 {
        self.stored.as_ref().map_or(self.line, |rows| rows.last_line)
    }

    /// Returns the new value if the statement sets `PRAGMA writable_schema`.
    pub(in crate::client) fn writable_schema(&self) -> Option<bool> {
        match self.class.is_pragma().then(|| Pragma::parse(&self.sql))?? {
            Pragma { name: "writable_schema", value, is_exact: true, .. } => {
                value.map(pragmas::is_on)
            }
            _ => None,
        }
    }

    /// Whether this is an INSERT that returns no rows. That matters because all rows that one
    /// request returns share a size limit.
    pub(in crate::client) fn is_plain_insert(&self) -> bool {
        self.class == StatementClass::Insert && !self.may_have_rows()
    }

    pub(in crate::client) fn may_have_rows(&self) -> bool {
        self.class.may_read()
            || (contains(&self.sql, "returning")
                && tokens(&self.sql).any(|token| token.is_word("RETURNING")))
    }

    /// Whether this is a pragma that tunes a local database file. Such pragmas are skipped in SQL
    /// files.
    pub(super) fn tunes_file(&self) -> bool {
        self.class == StatementClass::Pragma
            && Pragma::parse(&self.sql).is_some_and(Pragma::tunes_file)
    }

    /// Whether this is BEGIN, COMMIT or ROLLBACK.
    pub(in crate::client) fn is_begin_or_end(&self) -> bool {
        self.class.is_begin() || self.class.is_end()
    }

    /// Whether the statement may read a setting of the session: a pragma without `=`, or a query of
    /// `pragma_foreign_keys`.
    pub(in crate::client) fn shows_setting(&self) -> bool {
        match self.class {
            StatementClass::Pragma => !self.sql.contains('='),
            StatementClass::Query => {
                tokens(&self.sql).any(|token| is_one_of(token, &["pragma_foreign_keys"]))
            }
            _ => false,
        }
    }

    /// Whether this is a pragma that makes rqlite's routes refuse the whole request.
    pub(in crate::client) fn is_forbidden(&self) -> bool {
        self.class == StatementClass::Pragma
            && crate::engine::db::scan::disallowed_pragma(&self.sql)
    }
}

impl ForeignKeysScope {
    pub(super) fn for_input(input: &[InputStatement]) -> Self {
        let mut scope = Self::default();
        input.iter().for_each(|statement| scope.update(statement));
        scope
    }

    pub(super) fn update(&mut self, statement: &InputStatement) {
        let shows = || Pragma::parse(&statement.sql).is_some_and(Pragma::shows_foreign_keys);
        *self = match (*self, statement.class) {
            (ForeignKeysScope::ForInput, _) => ForeignKeysScope::ForInput,
            // Turning them off and on again is the usual frame around a migration.
            (ForeignKeysScope::ForCluster(was_on), StatementClass::ForeignKeys(is_on))
                if was_on != is_on =>
            {
                ForeignKeysScope::ForInput
            }
            (_, StatementClass::ForeignKeys(is_on)) => ForeignKeysScope::ForCluster(is_on),
            (same, StatementClass::Pragma) if shows() => same,
            _ => ForeignKeysScope::ForInput,
        };
    }
}

impl SessionNeed {
    pub(in crate::client) fn description(self) -> &'static str {
        match self {
            SessionNeed::Counter => "last_insert_rowid(), changes() or total_changes()",
            SessionNeed::State => "a temporary object or a lasting pragma",
        }
    }
}

/// Whether a token is one of `names`, with or without quotes.
fn is_one_of(token: Token<'_>, names: &[&str]) -> bool {
    token.name().is_some_and(|name| names.iter().any(|other| name.eq_ignore_ascii_case(other)))
}

/// A quick test for a call such as `changes()`. Returns false if a value follows every opening
/// parenthesis, so that the rows of a dump need not be tokenised.
fn may_have_empty_call(sql: &str) -> bool {
    let is_value = |next: &u8| next.is_ascii_alphanumeric() || matches!(next, b'\'' | b'"');
    let bytes = sql.as_bytes();
    memchr::memchr_iter(b'(', bytes).any(|at| !bytes.get(at + 1).is_some_and(is_value))
}

fn need(sql: &str) -> Option<SessionNeed> {
    let sets =
        Pragma::parse(sql).is_some_and(|pragma| pragma.policy.lasts() && pragma.value.is_some());
    if sets || class::creates_temporary(sql) {
        return Some(SessionNeed::State);
    }
    let mut tokens_left = non_blank(sql).filter(|token| !token.is_sign(";"));
    let (mut earlier, mut before) = (tokens_left.next()?, tokens_left.next()?);
    let (is_trigger, is_view) = (before.is_word("TRIGGER"), before.is_word("VIEW"));
    let counts = tokens_left.any(|token| {
        let counts = token.is_sign(")") && before.is_sign("(") && is_one_of(earlier, &COUNTERS);
        (earlier, before) = (before, token);
        counts
    });
    // A view reads the counter whenever a later query reads the view.
    (counts && !is_trigger).then_some(if is_view {
        SessionNeed::State
    } else {
        SessionNeed::Counter
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_may_need_a_session() {
        let (counter, state) = (Some(SessionNeed::Counter), Some(SessionNeed::State));
        for (sql, expected) in [
            ("-- BEGIN\nSELECT changes ( );", counter),
            ("INSERT INTO changes(a) VALUES('changes()');", None),
            ("INSERT INTO t VALUES(changes(/**/));", counter),
            ("PRAGMA main.legacy_alter_table(1)", state),
            ("PRAGMA automatic_index=OFF", state),
            ("PRAGMA automatic_index", None),
            ("PRAGMA user_version=1", None),
            ("CREATE TEMP VIEW v AS SELECT 1", state),
            ("CREATE TABLE [temp].t(a)", state),
            ("CREATE TABLE t(temp)", None),
            ("CREATE VIEW v AS SELECT changes()", state),
            ("CREATE TRIGGER r INSERT ON t BEGIN SELECT changes(); END", None),
        ] {
            assert_eq!(InputStatement::new(sql.to_owned(), 1).need, expected, "{sql}");
        }
    }
}
