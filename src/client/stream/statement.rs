//! What a statement does to a session, and what it needs of one.

use crate::db::lexer::{Kind, Token, Tokens};
use crate::db::{part, scan};

/// The pragmas that last as long as a connection and change what later statements do.
const LASTING_PRAGMAS: [&str; 9] = [
    "case_sensitive_like",
    "count_changes",
    "full_column_names",
    "ignore_check_constraints",
    "legacy_alter_table",
    "recursive_triggers",
    "reverse_unordered_selects",
    "short_column_names",
    "trusted_schema",
];

/// The functions whose value comes from earlier statements.
const COUNTERS: [&str; 3] = ["changes", "last_insert_rowid", "total_changes"];

/// One statement of a script or of the shell.
pub(in crate::client) struct Statement {
    pub(in crate::client) sql: String,
    /// Its line in its file.
    pub(in crate::client) line: u64,
    pub(in crate::client) role: Role,
    pub(in crate::client) need: Option<Need>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::client) enum Role {
    Begin,
    Commit,
    Rollback,
    /// The names are in lower case.
    Savepoint(String),
    Release(String),
    RollbackTo(String),
    /// It sets `PRAGMA foreign_keys`.
    ForeignKeys(bool),
    /// A pragma without `=`.
    Show,
    /// A pragma for which rqlite's routes refuse the whole request.
    Forbidden,
    /// It certainly changes nothing.
    Query,
    Insert,
    Other,
}

/// Why a statement is wrong without a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum Need {
    /// It reads what an earlier statement has counted.
    Counter,
    /// It leaves something for later statements.
    State,
}

/// Follows BEGIN and the savepoints of a script, to know where a transaction ends.
#[derive(Clone, Default)]
pub(in crate::client) struct Nesting {
    has_begin: bool,
    savepoints: Vec<String>,
}

impl Statement {
    pub(in crate::client) fn new(sql: String, line: u64) -> Statement {
        let (role, need) = (role(&sql), need(&sql));
        Statement { sql, line, role, need }
    }

    /// Whether it is an INSERT without rows. The rows of one request share a limit.
    pub(in crate::client) fn is_plain_insert(&self) -> bool {
        self.role == Role::Insert && !tokens(&self.sql).any(|token| token.is_word("RETURNING"))
    }
}

impl Role {
    /// Whether it opens a transaction if none is open.
    pub(in crate::client) fn begins(&self) -> bool {
        matches!(self, Role::Begin | Role::Savepoint(_))
    }

    pub(in crate::client) fn is_bracket(&self) -> bool {
        matches!(self, Role::Begin | Role::Commit | Role::Rollback)
    }
}

impl Need {
    pub(in crate::client) fn in_words(self) -> &'static str {
        match self {
            Need::Counter => "last_insert_rowid(), changes() or total_changes()",
            Need::State => "a temporary object or a lasting pragma",
        }
    }
}

impl Nesting {
    pub(in crate::client) fn is_open(&self) -> bool {
        self.has_begin || !self.savepoints.is_empty()
    }

    pub(in crate::client) fn follow(&mut self, role: &Role) {
        match role {
            Role::Begin => self.has_begin |= !self.is_open(),
            Role::Commit | Role::Rollback => *self = Nesting::default(),
            Role::Savepoint(name) => self.savepoints.push(name.clone()),
            Role::Release(name) | Role::RollbackTo(name) => {
                if let Some(place) = self.savepoints.iter().rposition(|it| it == name) {
                    let stays = matches!(role, Role::RollbackTo(_));
                    self.savepoints.truncate(place + usize::from(stays));
                }
            }
            _ => {}
        }
    }
}

fn tokens(sql: &str) -> impl Iterator<Item = Token<'_>> {
    Tokens::of(sql).filter(|token| token.kind != Kind::Blank && !token.is_sign(";"))
}

/// Whether a token names one of `names`, with or without quotes.
fn names(token: Token<'_>, names: &[&str]) -> bool {
    token.name().is_some_and(|name| names.iter().any(|it| name.eq_ignore_ascii_case(it)))
}

fn role(sql: &str) -> Role {
    let name = || {
        let Some(last) = tokens(sql).last() else { return String::new() };
        let name = last.name().unwrap_or(last.text).to_ascii_lowercase();
        // Inside quotes, a doubled quote stands for one.
        let quote = last.text.get(..1).filter(|first| ["\"", "'", "`"].contains(first));
        quote.map_or_else(|| name.clone(), |quote| name.replace(&quote.repeat(2), quote))
    };
    let has = |word| tokens(sql).any(|token| token.is_word(word));
    let first = tokens(sql).next().map(|token| token.text.to_ascii_uppercase());
    match first.unwrap_or_default().as_str() {
        "BEGIN" => Role::Begin,
        "COMMIT" | "END" => Role::Commit,
        "ROLLBACK" if has("TO") => Role::RollbackTo(name()),
        "ROLLBACK" => Role::Rollback,
        "SAVEPOINT" => Role::Savepoint(name()),
        "RELEASE" => Role::Release(name()),
        // It shows a setting of the session.
        "SELECT" | "WITH" if tokens(sql).any(|it| names(it, &["pragma_foreign_keys"])) => {
            Role::Other
        }
        "SELECT" | "VALUES" | "EXPLAIN" => Role::Query,
        "WITH" if !["INTO", "UPDATE", "DELETE"].into_iter().any(has) => Role::Query,
        "INSERT" | "REPLACE" => Role::Insert,
        "PRAGMA" if scan::disallowed_pragma(sql) => Role::Forbidden,
        "PRAGMA" => match part::foreign_keys(sql) {
            Some(is_on) => Role::ForeignKeys(is_on),
            None if sql.contains('=') => Role::Other,
            None => Role::Show,
        },
        _ => Role::Other,
    }
}

fn need(sql: &str) -> Option<Need> {
    let mut all = tokens(sql);
    let (first, mut before) = (all.next()?, all.next()?);
    let (creates, is_pragma) = (first.is_word("CREATE"), first.is_word("PRAGMA"));
    if creates && names(before, &["TEMP", "TEMPORARY"]) {
        return Some(Need::State);
    }
    let (is_trigger, is_view) = (before.is_word("TRIGGER"), before.is_word("VIEW"));
    let (mut earlier, mut need) = (first, None);
    for token in all {
        let has_value = token.is_sign("(") || token.is_sign("=");
        let sets = is_pragma && has_value && names(before, &LASTING_PRAGMAS);
        let is_in_temp = creates && token.is_sign(".") && names(before, &["temp"]);
        let counts = token.is_sign(")") && before.is_sign("(") && names(earlier, &COUNTERS);
        // A view reads the counter whenever a later query reads the view.
        if sets || is_in_temp || (counts && is_view) {
            return Some(Need::State);
        }
        need = need.or((counts && !is_trigger).then_some(Need::Counter));
        (earlier, before) = (before, token);
    }
    need
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_has_a_role_and_a_need() {
        let (counter, state) = (Some(Need::Counter), Some(Need::State));
        for (sql, role, need) in [
            ("/* x */ begin immediate;", Role::Begin, None),
            ("end;", Role::Commit, None),
            ("ROLLBACK;", Role::Rollback, None),
            ("ROLLBACK TRANSACTION TO \"X\";", Role::RollbackTo("x".to_owned()), None),
            ("-- BEGIN\nSELECT changes ( );", Role::Query, counter),
            ("WITH a AS (SELECT 1) SELECT replace(1, 2, 3)", Role::Query, None),
            ("WITH a AS (SELECT 1) REPLACE INTO t VALUES(1)", Role::Other, None),
            ("INSERT INTO changes(a) VALUES('changes()');", Role::Insert, None),
            ("PRAGMA main.legacy_alter_table(1)", Role::Show, state),
            ("PRAGMA user_version=1", Role::Other, None),
            ("CREATE TEMP VIEW v AS SELECT 1", Role::Other, state),
            ("CREATE TABLE [temp].t(a)", Role::Other, state),
            ("CREATE TABLE t(temp)", Role::Other, None),
            ("CREATE TRIGGER r INSERT ON t BEGIN SELECT changes(); END", Role::Other, None),
        ] {
            let found = Statement::new(sql.to_owned(), 1);
            assert_eq!((found.role, found.need), (role, need), "{sql}");
        }
    }

    #[test]
    fn the_outermost_savepoint_ends_a_transaction() {
        let mut nesting = Nesting::default();
        for sql in ["SAVEPOINT a", "SAVEPOINT A", "RELEASE a", "SAVEPOINT b", "ROLLBACK TO a"] {
            nesting.follow(&role(sql));
            assert!(nesting.is_open(), "{sql}");
        }
        nesting.follow(&role("RELEASE SAVEPOINT a;"));
        assert!(!nesting.is_open());
    }
}
