//! Classifies a statement by its leading keywords, without compiling it. Both the server and the
//! client use this.
//!
//! The class selects a connection and the required permission. SQLite and its authorizer decide the
//! rest, so a statement that is classed as a query may still turn out to write.

use super::lexer::{Token, head, non_blank};
use super::pragmas::Pragma;

/// The class of one statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatementClass {
    /// Only whitespace, comments and semicolons.
    Blank,
    /// `BEGIN` or `BEGIN DEFERRED`.
    Begin,
    /// libSQL's `BEGIN READONLY`.
    BeginToRead,
    /// `BEGIN IMMEDIATE` or `BEGIN EXCLUSIVE`.
    BeginToWrite,
    Commit,
    Rollback,
    Savepoint,
    Release,
    RollbackTo,
    /// Sets `PRAGMA foreign_keys` to this value.
    ForeignKeys(bool),
    /// Any other pragma.
    Pragma,
    /// SELECT or VALUES.
    Query,
    Explain,
    /// INSERT or REPLACE.
    Insert,
    /// UPDATE or DELETE.
    Change,
    Create,
    Alter,
    Drop,
    Analyze,
    Reindex,
    Vacuum,
    /// ATTACH or DETACH.
    Attach,
    /// Not a valid statement, so SQLite will refuse it.
    Unknown,
}

/// The first keywords of statements, the most frequent first.
const KEYWORDS: &[(&str, StatementClass)] = &[
    ("INSERT", StatementClass::Insert),
    ("SELECT", StatementClass::Query),
    ("UPDATE", StatementClass::Change),
    ("DELETE", StatementClass::Change),
    ("BEGIN", StatementClass::Begin),
    ("COMMIT", StatementClass::Commit),
    ("REPLACE", StatementClass::Insert),
    ("VALUES", StatementClass::Query),
    ("END", StatementClass::Commit),
    ("ROLLBACK", StatementClass::Rollback),
    ("SAVEPOINT", StatementClass::Savepoint),
    ("RELEASE", StatementClass::Release),
    ("PRAGMA", StatementClass::Pragma),
    ("EXPLAIN", StatementClass::Explain),
    ("CREATE", StatementClass::Create),
    ("ALTER", StatementClass::Alter),
    ("DROP", StatementClass::Drop),
    ("ANALYZE", StatementClass::Analyze),
    ("REINDEX", StatementClass::Reindex),
    ("VACUUM", StatementClass::Vacuum),
    ("ATTACH", StatementClass::Attach),
    ("DETACH", StatementClass::Attach),
];

impl StatementClass {
    /// Classifies the first statement. A `WITH` clause is skipped.
    pub(crate) fn from_sql(sql: &str) -> Self {
        let Some(first) = head(sql) else { return Self::Blank };
        match Self::for_keyword(first) {
            Self::Unknown if first.is_word("WITH") => Self::after_with(sql),
            Self::Rollback if statement(sql).any(|word| word.is_word("TO")) => Self::RollbackTo,
            // Some callers handle these statements without SQLite, so a missing semicolon must be
            // detected here.
            Self::Begin | Self::Commit | Self::Rollback if has_extra_tokens(sql) => Self::Unknown,
            Self::Begin => Self::for_begin(sql),
            Self::Pragma => {
                let is_on = Pragma::parse(sql).and_then(Pragma::foreign_keys);
                is_on.map_or(Self::Pragma, Self::ForeignKeys)
            }
            class => class,
        }
    }

    /// The class that a first keyword implies by itself.
    pub(super) fn for_keyword(token: Token<'_>) -> Self {
        KEYWORDS
            .iter()
            .find(|(word, _)| token.is_word(word))
            .map_or(Self::Unknown, |(_, class)| *class)
    }

    /// Classifies the main statement of a `WITH`, which begins with the first word after the
    /// closing parenthesis of the last common table expression.
    fn after_with(sql: &str) -> Self {
        let (mut depth, mut has_closed) = (0_usize, false);
        for token in statement(sql) {
            if has_closed && !token.is_word("AS") && !token.is_sign(",") {
                let class = Self::for_keyword(token);
                return if class.changes_rows() { class } else { Self::Query };
            }
            depth += usize::from(token.is_sign("("));
            depth = depth.saturating_sub(usize::from(token.is_sign(")")));
            has_closed = depth == 0 && token.is_sign(")");
        }
        Self::Query
    }

    fn for_begin(sql: &str) -> Self {
        let mut modes = statement(sql).skip(1).filter(|token| !token.is_word("TRANSACTION"));
        let is_first = |word| statement(sql).nth(1).is_some_and(|token| token.is_word(word));
        match (modes.next(), modes.next()) {
            (Some(mode), None) if mode.is_word("READONLY") => Self::BeginToRead,
            _ if is_first("IMMEDIATE") || is_first("EXCLUSIVE") => Self::BeginToWrite,
            _ => Self::Begin,
        }
    }

    pub(crate) fn is_begin(self) -> bool {
        matches!(self, Self::Begin | Self::BeginToRead | Self::BeginToWrite)
    }

    /// Whether the statement opens a transaction if none is open.
    pub(crate) fn begins(self) -> bool {
        self.is_begin() || self == Self::Savepoint
    }

    /// Whether the statement is COMMIT or ROLLBACK.
    pub(crate) fn is_end(self) -> bool {
        matches!(self, Self::Commit | Self::Rollback)
    }

    /// Whether the statement commits, in case it ends the transaction without an error.
    pub(crate) fn commits(self) -> bool {
        matches!(self, Self::Commit | Self::Release)
    }

    pub(crate) fn names_savepoint(self) -> bool {
        matches!(self, Self::Savepoint | Self::Release | Self::RollbackTo)
    }

    /// Whether the statement only controls a transaction, and so reveals no data.
    pub(crate) fn is_control(self) -> bool {
        self.is_begin() || self.is_end() || self.names_savepoint()
    }

    pub(crate) fn is_pragma(self) -> bool {
        matches!(self, Self::Pragma | Self::ForeignKeys(_))
    }

    /// Whether the statement is a query or an EXPLAIN.
    pub(crate) fn is_read(self) -> bool {
        matches!(self, Self::Query | Self::Explain)
    }

    /// Whether the statement should be tried on a read connection, which must then see the latest
    /// writes.
    pub(crate) fn may_read(self) -> bool {
        self.is_read() || matches!(self, Self::Pragma | Self::Attach | Self::Unknown)
    }

    /// Whether the statement is an INSERT, UPDATE or DELETE, for which SQLite counts the changed
    /// rows.
    pub(crate) fn changes_rows(self) -> bool {
        matches!(self, Self::Insert | Self::Change)
    }

    /// Whether the statement always needs the write connection.
    pub(crate) fn is_write(self) -> bool {
        let reshapes = matches!(self, Self::Create | Self::Alter | Self::Drop);
        reshapes
            || self.changes_rows()
            || matches!(self, Self::Analyze | Self::Reindex | Self::Vacuum)
    }

    /// Whether the statement must not share a transaction with other requests, because it controls
    /// a transaction, cannot run in one, or may change the connection's state.
    pub(super) fn runs_alone(self) -> bool {
        self.is_control()
            || self.is_pragma()
            || matches!(self, Self::Explain | Self::Analyze | Self::Vacuum | Self::Attach)
    }
}

/// Whether BEGIN, COMMIT or ROLLBACK is followed by more than a mode, `TRANSACTION` and a name.
fn has_extra_tokens(sql: &str) -> bool {
    let mut tokens = statement(sql).peekable();
    let begins = tokens.next().is_some_and(|token| token.is_word("BEGIN"));
    let modes = ["DEFERRED", "IMMEDIATE", "EXCLUSIVE", "READONLY"];
    tokens.next_if(|token| begins && modes.iter().any(|mode| token.is_word(mode)));
    let names = usize::from(tokens.next_if(|token| token.is_word("TRANSACTION")).is_some());
    tokens.nth(names).is_some()
}

/// The tokens of the first statement, up to its first semicolon.
pub(crate) fn statement(sql: &str) -> impl Iterator<Item = Token<'_>> + Clone {
    non_blank(sql).skip_while(|token| token.is_sign(";")).take_while(|token| !token.is_sign(";"))
}

/// The name of the savepoint in a statement, in lower case.
pub(crate) fn savepoint(sql: &str) -> String {
    statement(sql).last().and_then(|name| name.unquoted()).unwrap_or_default().to_ascii_lowercase()
}

/// Whether the statement creates a temporary table, view, index or trigger.
pub(crate) fn creates_temporary(sql: &str) -> bool {
    let mut tokens = statement(sql);
    if !tokens.next().is_some_and(|token| token.is_word("CREATE")) {
        return false;
    }
    // The longest prefix is `UNIQUE INDEX IF NOT EXISTS temp.`, with 7 tokens.
    let start: Vec<Token<'_>> = tokens.take(7).take_while(|token| !token.is_word("AS")).collect();
    let is_temp =
        |token: &Token<'_>| token.name().is_some_and(|name| name.eq_ignore_ascii_case("temp"));
    start.first().is_some_and(|token| token.is_word("TEMP") || token.is_word("TEMPORARY"))
        || start.windows(2).any(|pair| is_temp(&pair[0]) && pair[1].is_sign("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_classified_by_keywords() {
        for (sql, class) in [
            ("; -- x", StatementClass::Blank),
            ("begin deferred transaction", StatementClass::Begin),
            ("BEGIN TRANSACTION \"immediate\"", StatementClass::Begin),
            ("/* a */ BEGIN READONLY;", StatementClass::BeginToRead),
            ("BEGIN TRANSACTION READONLY", StatementClass::BeginToRead),
            ("BEGIN EXCLUSIVE TRANSACTION", StatementClass::BeginToWrite),
            ("END", StatementClass::Commit),
            ("BEGIN\nDELETE FROM t", StatementClass::Unknown),
            ("COMMIT TRANSACTION\nDELETE FROM t", StatementClass::Unknown),
            ("PRAGMA foreign_keys=OFF\nDELETE FROM t", StatementClass::Pragma),
            ("PRAGMA other.foreign_keys=OFF", StatementClass::Pragma),
            ("PRAGMA main.foreign_keys(0x1)", StatementClass::ForeignKeys(true)),
            ("PRAGMA foreign_keys=-1", StatementClass::ForeignKeys(false)),
            ("ROLLBACK TRANSACTION; ROLLBACK TO a", StatementClass::Rollback),
            ("ROLLBACK TRANSACTION t TO SAVEPOINT s", StatementClass::RollbackTo),
            ("PRAGMA foreign_keys=off", StatementClass::ForeignKeys(false)),
            ("PRAGMA foreign_keys", StatementClass::Pragma),
            (
                "CREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END; -- one",
                StatementClass::Create,
            ),
            ("'INSERT'", StatementClass::Unknown),
        ] {
            assert_eq!(StatementClass::from_sql(sql), class, "{sql}");
        }
    }

    #[test]
    fn sqlite_agrees_on_what_follows_with() {
        let connection = rusqlite::Connection::open_in_memory().unwrap();
        connection.execute_batch("CREATE TABLE t(a)").unwrap();
        for start in [
            "WITH a AS (SELECT 1)",
            "WITH RECURSIVE replace(a, \")\") AS NOT MATERIALIZED (SELECT (1), ')')",
            "with a as (values(1)), /* ( */ replace as (with b as (select 1) select * from b)",
        ] {
            for (main, class) in [
                ("SELECT replace(1, 2, 3) AS \"delete\"", StatementClass::Query),
                ("VALUES(1)", StatementClass::Query),
                ("REPLACE INTO t VALUES(1)", StatementClass::Insert),
                ("INSERT INTO t SELECT 1", StatementClass::Insert),
                ("UPDATE t SET a = (SELECT 1)", StatementClass::Change),
                ("DELETE FROM t", StatementClass::Change),
            ] {
                let sql = format!("{start} {main}");
                assert_eq!(StatementClass::from_sql(&sql), class, "{sql}");
                assert_eq!(class.is_write(), !connection.prepare(&sql).unwrap().readonly());
            }
        }
    }

    #[test]
    fn temporary_objects_and_savepoints_are_recognised() {
        for (sql, is_temporary) in [
            ("CREATE TEMP VIEW v AS SELECT 1", true),
            ("create unique index if not exists [temp].i on t(a)", true),
            ("CREATE TABLE t(temp)", false),
            ("SELECT * FROM temp.t", false),
        ] {
            assert_eq!(creates_temporary(sql), is_temporary, "{sql}");
        }
        assert_eq!(savepoint("ROLLBACK TO \"A\"\"b\";"), "a\"b");
    }
}
