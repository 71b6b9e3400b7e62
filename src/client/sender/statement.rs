//! Classifies the user's statements, so that the sender can decide how to send them.
//!
//! The main question is whether a statement needs a *session*: the server-side equivalent of a
//! SQLite connection, which keeps counters, temporary objects and pragmas between requests.

use crate::engine::sql::class::{self, StatementClass, statement as tokens};
use crate::engine::sql::lexer::{Token, non_blank};
use crate::engine::sql::pragmas::{self, Pragma};
use crate::engine::sql::scan::{contains, has_begin};

/// The SQL functions whose value depends on earlier statements.
const COUNTERS: [&str; 3] = ["changes", "last_insert_rowid", "total_changes"];

/// One statement of the user's input.
#[derive(Clone)]
pub(in crate::client) struct InputStatement {
    pub(in crate::client) sql: String,
    /// The number by which messages refer to the statement, normally its line.
    pub(in crate::client) line: u64,
    pub(in crate::client) class: StatementClass,
    /// Whether the statement shares a line with the previous one, and is skipped if that one fails.
    pub(in crate::client) is_joined: bool,
    /// Whether its result is not printed.
    pub(in crate::client) is_silent: bool,
    /// The values of its parameters, in the JSON of the way by which it is sent.
    pub(in crate::client) arguments: Option<String>,
    /// Whether `PRAGMA writable_schema` is on at this point of the input.
    pub(in crate::client) is_schema_writable: bool,
}

/// What a statement means for the way by which it is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum StatementKind {
    /// A query that depends on nothing but the tables.
    Read,
    /// It may read a setting of the session: a pragma without a value, or `pragma_foreign_keys`.
    ShowsSetting,
    /// An INSERT without parameters or rows, which can share a step of a session with others.
    PlainInsert,
    /// An UPDATE, DELETE, CREATE, ALTER or DROP without parameters or rows, which can be part of a
    /// series.
    PlainWrite,
    /// It creates state for later statements, such as a temporary table or a pragma setting.
    CreatesState,
    /// It changes `sqlite_schema`, which only a load may do.
    SchemaWrite,
    /// It is meant to begin a transaction or savepoint, even if it is misspelt.
    Begin,
    Other,
}

/// The reason why a statement would behave wrongly without a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SessionNeed {
    /// It reads a counter, such as `changes()`, that an earlier statement has set.
    Counter,
    State,
}

impl InputStatement {
    pub(in crate::client) fn new(sql: String, line: u64) -> InputStatement {
        InputStatement {
            class: StatementClass::from_sql(&sql),
            sql,
            line,
            is_joined: false,
            is_silent: false,
            arguments: None,
            is_schema_writable: false,
        }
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

    /// Whether this is a pragma that tunes a local database file. Such pragmas are skipped.
    pub(in crate::client) fn tunes_file(&self) -> bool {
        self.class == StatementClass::Pragma
            && Pragma::parse(&self.sql).is_some_and(Pragma::tunes_file)
    }

    pub(super) fn may_have_rows(&self) -> bool {
        self.class.may_read()
            || (contains(&self.sql, "returning")
                && tokens(&self.sql).any(|token| token.is_word("RETURNING")))
    }

    /// Returns the statement's kind, and whether a load can run it: it must print nothing, and
    /// behave the same there as in a session.
    pub(super) fn classify(&self) -> (StatementKind, bool) {
        let Self { sql, class, arguments, .. } = self;
        let is_row = *class == StatementClass::Insert && !may_have_empty_call(sql);
        let (need, may_have_rows) = (if is_row { None } else { need(sql) }, self.may_have_rows());
        let shows_setting = match class {
            StatementClass::Pragma => !sql.contains('='),
            StatementClass::Query => {
                tokens(sql).any(|token| is_one_of(token, &["pragma_foreign_keys"]))
            }
            _ => false,
        };
        let writes_schema = self.is_schema_writable && class.changes_rows() && names_schema(sql);
        let kind = match class {
            _ if writes_schema => StatementKind::SchemaWrite,
            _ if !class.changes_rows() && has_begin(sql) => StatementKind::Begin,
            _ if need == Some(SessionNeed::State) => StatementKind::CreatesState,
            _ if arguments.is_some() => StatementKind::Other,
            StatementClass::Insert if !may_have_rows && sql.ends_with(';') => {
                StatementKind::PlainInsert
            }
            _ if need.is_some() => StatementKind::Other,
            StatementClass::Change
            | StatementClass::Create
            | StatementClass::Alter
            | StatementClass::Drop
                if !may_have_rows =>
            {
                StatementKind::PlainWrite
            }
            _ if shows_setting => StatementKind::ShowsSetting,
            _ if class.is_read() => StatementKind::Read,
            _ => StatementKind::Other,
        };
        let is_plain = match class {
            StatementClass::Pragma => !shows_setting,
            StatementClass::Create => !class::creates_temporary(sql),
            _ => !class.is_control() && !may_have_rows && need.is_none(),
        };
        (kind, is_plain && arguments.is_none())
    }
}

/// Whether the table that an INSERT, UPDATE or DELETE changes is the schema table.
fn names_schema(sql: &str) -> bool {
    let ends = ["SELECT", "SET", "VALUES", "WHERE"];
    tokens(sql)
        .take_while(|token| !token.is_sign("(") && !ends.iter().any(|end| token.is_word(end)))
        .any(|token| is_one_of(token, &["sqlite_schema", "sqlite_master"]))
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
            assert_eq!(need(sql), expected, "{sql}");
        }
    }
}
