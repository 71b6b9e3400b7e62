//! Tab completion in the shell, for dot-commands, their arguments, SQL keywords, tables and
//! columns.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use rustyline::completion::{Completer, Pair};
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};

use super::commands::{self, COMMANDS};
use super::options::MODES;
use super::schema_cache::{ColumnsByTable, SchemaNameCache};
use crate::common::os::fs;
use crate::engine::sql::lexer::{Kind, Token, Tokens};
use crate::engine::sql::schema_sql::quote_name;

/// The SQL keywords offered for completion.
const KEYWORDS: &str = "ABORT ADD AFTER ALL ALTER ALWAYS ANALYZE AND AS ASC AUTOINCREMENT BEFORE \
    BEGIN BETWEEN BY CASCADE CASE CAST CHECK COLLATE COLUMN COMMIT CONFLICT CONSTRAINT CREATE \
    CROSS CURRENT_DATE CURRENT_TIME CURRENT_TIMESTAMP DATABASE DEFAULT DEFERRABLE DEFERRED DELETE \
    DESC DISTINCT DO DROP EACH ELSE END ESCAPE EXCEPT EXCLUSIVE EXISTS EXPLAIN FAIL FILTER FOR \
    FOREIGN FROM FULL GENERATED GLOB GROUP HAVING IF IGNORE IMMEDIATE IN INDEX INDEXED INITIALLY \
    INNER INSERT INSTEAD INTERSECT INTO IS ISNULL JOIN KEY LEFT LIKE LIMIT MATCH MATERIALIZED \
    NATURAL NOT NOTHING NOTNULL NULL OF OFFSET ON OR ORDER OUTER OVER PARTITION PLAN PRAGMA \
    PRIMARY QUERY RECURSIVE REFERENCES REGEXP REINDEX RENAME REPLACE RESTRICT RETURNING RIGHT \
    ROLLBACK ROW ROWID ROWS SELECT SET STRICT TABLE TEMP TEMPORARY THEN TO TRANSACTION TRIGGER \
    UNION UNIQUE UPDATE USING VACUUM VALUES VIEW VIRTUAL WHEN WHERE WINDOW WITH WITHOUT";

/// Keywords that are followed by a table name.
const BEFORE_TABLES: [&str; 5] = ["FROM", "INTO", "JOIN", "TABLE", "UPDATE"];

/// The `rustyline` helper.
pub(super) struct CompletionHelper {
    pub(super) names: RefCell<SchemaNameCache>,
    /// The lines of the statement before the one that is being typed.
    pub(super) before: String,
    /// Whether the line that is being typed is empty, in which case Ctrl-C may end the shell.
    pub(super) is_line_empty: Cell<bool>,
}

/// The start offset in the line, and the candidates.
type CompletionList = (usize, Vec<Pair>);

impl Helper for CompletionHelper {}
impl Highlighter for CompletionHelper {}
impl Validator for CompletionHelper {}

impl Hinter for CompletionHelper {
    type Hint = String;

    /// Returns no hint. Serves as a per-keystroke hook to update `is_line_empty`.
    fn hint(&self, line: &str, _: usize, _: &Context<'_>) -> Option<String> {
        self.is_line_empty.set(line.is_empty());
        None
    }
}

impl Completer for CompletionHelper {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<CompletionList> {
        let typed = &line[..at];
        if self.before.is_empty() && typed.trim_start().starts_with('.') {
            return Ok(self.command(typed));
        }
        let sql = format!("{}{line}", self.before);
        let typed = &sql[..self.before.len() + at];
        let (length, words) = complete_sql(typed, &sql, self.names.borrow_mut().columns());
        Ok((at - length, words.into_iter().map(pair).collect()))
    }
}

impl CompletionHelper {
    fn command(&self, typed: &str) -> CompletionList {
        let begin = typed.len() - typed.trim_start().len();
        let Some(space) = typed[begin..].find(char::is_whitespace) else {
            let names = COMMANDS.iter().map(|command| {
                command.name.to_owned() + if command.pattern.is_empty() { "" } else { " " }
            });
            return (begin, matching(&typed[begin..], names));
        };
        let Some((command, _)) = commands::find(&typed[begin..begin + space]) else {
            return (typed.len(), Vec::new());
        };
        let argument = typed[begin + space..].trim_start();
        let begin = typed.len() - argument.len();
        if command.pattern.contains("TABLE")
            && let Some(last) = argument.rfind([' ', ','])
        {
            let mut names = self.names.borrow_mut();
            let tables = names.columns().keys().cloned();
            return (begin + last + 1, matching(&argument[last + 1..], tables));
        }
        if command.pattern.contains("FILE") {
            let slash = argument.rfind('/').map_or(0, |slash| slash + 1);
            return (begin + slash, matching(&argument[slash..], files(&argument[..slash])));
        }
        let words = command.pattern.trim_matches(['[', ']']).split('|').map(str::to_owned);
        let choices = words.filter(|word| word.chars().any(|letter| letter.is_ascii_lowercase()));
        let mut all: BTreeSet<String> = choices.collect();
        if command.name == ".mode" {
            all.extend(MODES.map(|(mode, _)| mode.to_owned()));
        }
        (begin, matching(argument, all.into_iter()))
    }
}

fn pair(word: String) -> Pair {
    Pair { display: word.trim_end().to_owned(), replacement: word }
}

/// Returns the words that start with `prefix`, ignoring case.
fn matching(prefix: &str, words: impl Iterator<Item = String>) -> Vec<Pair> {
    words.filter(|word| begins(word, prefix)).map(pair).collect()
}

fn begins(word: &str, prefix: &str) -> bool {
    word.get(..prefix.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(prefix))
}

/// Lists the names in a directory. The name of a subdirectory ends in a slash.
fn files(dir: &str) -> impl Iterator<Item = String> {
    let dir = if dir.is_empty() { "." } else { dir };
    // An unreadable directory yields no candidates.
    let entries = fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok);
    let names = entries.filter_map(|entry| {
        let is_dir = entry.path().is_dir();
        let name = entry.file_name().into_string().ok()?;
        Some(if is_dir { name + "/" } else { name })
    });
    names.collect::<BTreeSet<String>>().into_iter()
}

/// Returns the number of bytes to replace before the cursor, and the candidates. `typed` is the
/// text before the cursor and `sql` is the whole statement.
fn complete_sql(typed: &str, sql: &str, columns: &ColumnsByTable) -> (usize, Vec<String>) {
    let tokens: Vec<Token<'_>> = Tokens::of(typed).collect();
    let (before, prefix) = match tokens.split_last() {
        Some((last, before)) if last.kind == Kind::Word => (before, last.text),
        Some((last, _)) if is_inside(last) => return (0, Vec::new()),
        _ => (tokens.as_slice(), ""),
    };
    let is_not_blank = |token: &&Token<'_>| token.kind != Kind::Blank;
    let mut back = before.iter().rev().filter(is_not_blank);
    let previous = back.next();
    let mut words = BTreeSet::new();
    if previous.is_some_and(|token| token.is_sign(".")) {
        let qualifier = back.next().and_then(Token::name).unwrap_or_default();
        let qualified = table_columns(columns, qualifier);
        let names = qualified.map_or_else(|| all_columns(columns), <[String]>::to_vec);
        words.extend(names.iter().map(|name| quoted(name)));
    } else {
        let wants_table = |token: &Token<'_>| BEFORE_TABLES.iter().any(|word| token.is_word(word));
        words.extend(columns.keys().map(|name| quoted(name)));
        if !previous.is_some_and(wants_table) {
            let names = Tokens::of(sql).filter_map(|token| table_columns(columns, token.name()?));
            let names: Vec<String> = names.flatten().cloned().collect();
            let all = if names.is_empty() { all_columns(columns) } else { names };
            words.extend(all.iter().map(|name| quoted(name)));
            words.extend(keywords(prefix));
        }
    }
    // Match a quoted name even if the user has not typed the quote.
    let fits = |word: &String| begins(word.trim_start_matches('"'), prefix);
    (prefix.len(), words.into_iter().filter(fits).collect())
}

/// Whether the cursor is in a literal, a quoted name or a comment.
fn is_inside(last: &Token<'_>) -> bool {
    match last.kind {
        Kind::Text | Kind::Quoted | Kind::Value => true,
        Kind::Blank => last.text.starts_with("--") || last.text.starts_with("/*"),
        Kind::Word | Kind::Sign => false,
    }
}

fn table_columns<'c>(columns: &'c ColumnsByTable, table: &str) -> Option<&'c [String]> {
    let entry = columns.iter().find(|(name, _)| name.eq_ignore_ascii_case(table));
    entry.map(|(_, columns)| columns.as_slice())
}

fn all_columns(columns: &ColumnsByTable) -> Vec<String> {
    columns.values().flatten().cloned().collect()
}

/// Returns the keywords in the case of `prefix`, or none if it is empty.
fn keywords(prefix: &str) -> Vec<String> {
    if prefix.is_empty() {
        return Vec::new();
    }
    let is_lower = prefix.chars().all(|letter| !letter.is_uppercase());
    let words = KEYWORDS.split_whitespace();
    words.map(|word| if is_lower { word.to_lowercase() } else { word.to_owned() }).collect()
}

/// Quotes a name if SQL requires it.
fn quoted(name: &str) -> String {
    let is_bare = name.chars().all(|letter| letter.is_alphanumeric() || letter == '_')
        && !name.starts_with(|first: char| first.is_ascii_digit())
        && !KEYWORDS.split_whitespace().any(|word| word.eq_ignore_ascii_case(name));
    if is_bare && !name.is_empty() { name.to_owned() } else { quote_name(name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offered(typed: &str, rest: &str) -> Vec<String> {
        let table = |name: &str, columns: &[&str]| {
            (name.to_owned(), columns.iter().map(|&column| column.to_owned()).collect())
        };
        let columns = ColumnsByTable::from([
            table("employees", &["id", "email", "order"]),
            table("Events", &["at"]),
        ]);
        complete_sql(typed, &format!("{typed}{rest}"), &columns).1
    }

    #[test]
    fn candidates_depend_on_the_context() {
        assert_eq!(offered("sel", ""), ["select"]);
        assert_eq!(offered("SELECT * FR", ""), ["FROM"]);
        assert_eq!(offered("SELECT * FROM e", ""), ["Events", "employees"]);
        assert_eq!(offered("SELECT em", " FROM employees"), ["email", "employees"]);
        assert_eq!(offered("SELECT events.", ""), ["at"]);
        assert_eq!(offered("SELECT x.o", ""), ["\"order\""]);
        assert_eq!(offered("SELECT x.z", ""), [""; 0]);
        assert_eq!(offered("SELECT employees.\"", ""), [""; 0]);
        assert_eq!(offered("SELECT 'em", ""), [""; 0]);
        assert_eq!(offered("SELECT -- em", ""), [""; 0]);
        assert!(!offered("SELECT ", "").contains(&"SELECT".to_owned()));
    }
}
