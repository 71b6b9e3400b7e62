//! Classifies the statements of an SQL script that is loaded into the database, such as a dump or a
//! schema file.
//!
//! A script runs in one transaction on a shared connection, so some of its statements must not run
//! as they are: BEGIN and COMMIT, pragmas meant for the program that wrote the script, and direct
//! writes to the schema table. `ScriptStatement` identifies these for the loader.

use super::class::{StatementClass, statement};
use super::lexer::{Kind, Token};
use super::pragmas::Pragma;
use super::scan;
use crate::engine::keys;

/// Names of the schema table. The sqlite3 shell dumps a virtual table as an INSERT into it.
const SCHEMA_TABLES: &[&str] = &["sqlite_schema", "sqlite_master"];

/// The words of the statement that [`ScriptStatement::SequenceTable`] represents.
const SEQUENCE_WORDS: &str = "CREATE TABLE IF NOT EXISTS sqlite_sequence name seq";

/// The kind of a statement in a script.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::engine) enum ScriptStatement {
    /// BEGIN. It is not run, because the whole script is one transaction.
    Begin,
    /// COMMIT, END.
    Commit,
    /// An ignored statement.
    Ignored,
    /// `PRAGMA foreign_keys`, which SQLite would ignore inside the transaction.
    ForeignKeys(bool),
    /// A virtual table's schema row. Its shadow tables follow in the script.
    VirtualTable {
        /// The table's name.
        name: String,
        /// The `CREATE VIRTUAL TABLE` statement.
        sql: String,
    },
    /// A temporary replacement for an ordinary table's definition, which lets a dump insert rows
    /// that violate the real one.
    Definition {
        /// The table's name.
        name: String,
        /// The `CREATE TABLE` statement.
        sql: String,
    },
    /// The creation of `sqlite_sequence`, which newer shells write.
    SequenceTable,
    /// The creation of a table of idempotency keys.
    KeyTable,
    /// Anything else.
    Other,
}

impl ScriptStatement {
    pub(in crate::engine) fn classify(sql: &str) -> Self {
        let names = |at: usize, tables: &[&str]| {
            let name = statement(sql).nth(at).and_then(|token| token.name()).unwrap_or_default();
            tables.iter().any(|table| name.eq_ignore_ascii_case(table))
        };
        match StatementClass::from_sql(sql) {
            class if class.is_begin() => Self::Begin,
            StatementClass::Commit => Self::Commit,
            StatementClass::ForeignKeys(is_on) => Self::ForeignKeys(is_on),
            StatementClass::Pragma
                if Pragma::parse(sql).is_some_and(Pragma::is_ignored_by_load) =>
            {
                Self::Ignored
            }
            StatementClass::Insert if names(2, SCHEMA_TABLES) => {
                virtual_table(sql).unwrap_or(Self::Other)
            }
            StatementClass::Create if scan::words(sql, 9).join(" ") == SEQUENCE_WORDS => {
                Self::SequenceTable
            }
            StatementClass::Create if keys::is_definition(sql.trim().trim_end_matches(';')) => {
                Self::KeyTable
            }
            StatementClass::Change if names(1, &["sqlite_schema"]) => {
                definition(sql).unwrap_or(Self::Other)
            }
            _ => Self::Other,
        }
    }
}

/// Returns the new value if `statement` sets `PRAGMA foreign_keys` (SQLite: pragma.html).
pub fn foreign_keys(statement: &str) -> Option<bool> {
    Pragma::parse(statement)?.foreign_keys()
}

/// Reads `INSERT INTO sqlite_schema VALUES('table',NAME,NAME,0,SQL)`, also with the column list
/// `(type,name,tbl_name,rootpage,sql)`.
fn virtual_table(sql: &str) -> Option<ScriptStatement> {
    let tokens: Vec<Token<'_>> = statement(sql).collect();
    let at = tokens.iter().position(|token| token.is_word("VALUES"))?;
    let columns: String = tokens.get(3..at)?.iter().map(|token| token.text).collect();
    let is_usual = columns.is_empty() || columns == "(type,name,tbl_name,rootpage,sql)";
    match &tokens[at + 1..] {
        [open, kind, _, name, _, table, _, root, _, sql, close]
            if is_usual
                && open.is_sign("(")
                && close.is_sign(")")
                && kind.text == "'table'"
                && name.text == table.text
                && root.text == "0" =>
        {
            let (name, sql) = (text(name)?, text(sql)?);
            let words = scan::words(&sql, 3);
            let is_virtual =
                words.len() == 3 && words.join(" ").eq_ignore_ascii_case("CREATE VIRTUAL TABLE");
            is_virtual.then_some(ScriptStatement::VirtualTable { name, sql })
        }
        _ => None,
    }
}

/// Reads `UPDATE sqlite_schema SET sql=SQL WHERE type='table' AND name=NAME`.
fn definition(sql: &str) -> Option<ScriptStatement> {
    let tokens: Vec<Token<'_>> = statement(sql).collect();
    let joined = |tokens: &[Token<'_>]| tokens.iter().map(|token| token.text).collect::<String>();
    let (start, [sql, middle @ .., name]) = tokens.split_at_checked(5)? else { return None };
    let is_usual = joined(start) == "UPDATEsqlite_schemaSETsql="
        && joined(middle) == "WHEREtype='table'ANDname=";
    is_usual.then_some(ScriptStatement::Definition { name: text(name)?, sql: text(sql)? })
}

/// The value of a text literal.
fn text(token: &Token<'_>) -> Option<String> {
    if token.kind == Kind::Text { token.unquoted() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_of_dumps_and_schema_files() {
        for (sql, expected) in [
            ("BEGIN IMMEDIATE;", ScriptStatement::Begin),
            ("end;", ScriptStatement::Commit),
            ("PRAGMA journal_mode = WAL;", ScriptStatement::Ignored),
            ("PRAGMA main.writable_schema=on;", ScriptStatement::Ignored),
            ("-- x\nPRAGMA foreign_keys=OFF;", ScriptStatement::ForeignKeys(false)),
            ("pragma main.foreign_keys('on') ;", ScriptStatement::ForeignKeys(true)),
            ("PRAGMA foreign_keys;", ScriptStatement::Other),
            ("PRAGMA foreign_key_check;", ScriptStatement::Other),
            ("PRAGMA user_version = 7;", ScriptStatement::Other),
            ("INSERT VALUES sqlite_schema", ScriptStatement::Other),
            (
                "UPDATE sqlite_schema SET sql='it''s' WHERE type='table' AND name='t';",
                ScriptStatement::Definition { name: "t".to_owned(), sql: "it's".to_owned() },
            ),
            ("UPDATE sqlite_schema SET sql='x' WHERE name='t';", ScriptStatement::Other),
            ("INSERT (VALUES sqlite_master", ScriptStatement::Other),
            (
                "INSERT INTO t VALUES('table','x','x',0,'CREATE VIRTUAL TABLE x')",
                ScriptStatement::Other,
            ),
        ] {
            assert_eq!(ScriptStatement::classify(sql), expected, "{sql}");
        }
    }

    #[test]
    fn foreign_keys_are_set_as_sqlite_reads_it() {
        for (value, expected) in
            [("=01", true), ("='1'", true), ("(Yes)", true), ("= +2", true), ("=-1", false)]
        {
            let sql = format!("PRAGMA temp . \"FOREIGN_KEYS\" {value}; DELETE FROM t WHERE id=0");
            assert_eq!(foreign_keys(&sql), Some(expected), "{value}");
        }
        assert_eq!(foreign_keys("PRAGMA foreign_keys=full"), Some(false));
        assert_eq!(foreign_keys("PRAGMA user_version=1"), None);
        assert_eq!(foreign_keys("SELECT foreign_keys=1"), None);
    }

    #[test]
    fn only_virtual_tables_may_be_inserted_into_the_schema() {
        let parse = |columns: &str, values: &str| {
            ScriptStatement::classify(&format!(
                "INSERT INTO sqlite_schema{columns}VALUES({values});"
            ))
        };
        let made = "CREATE VIRTUAL TABLE \"it's\" USING fts5(a)";
        let expected =
            ScriptStatement::VirtualTable { name: "it's".to_owned(), sql: made.to_owned() };
        let values = format!("'table','it''s','it''s',0,'{}'", made.replace('\'', "''"));
        assert_eq!(parse("(type,name,tbl_name,rootpage,sql)", &values), expected);
        assert_eq!(parse(" ", &values), expected);
        for other in [
            "'table','t','t',2,'CREATE TABLE t(a)'",
            "'table','t','t',0,'CREATE TABLE t(a)'",
            "'table','t','s',0,'CREATE VIRTUAL TABLE t USING fts5(a)'",
            "'view','t','t',0,'CREATE VIRTUAL TABLE t USING fts5(a)'",
            "'table','t','t',0,(SELECT 'CREATE VIRTUAL TABLE t USING fts5(a)')",
        ] {
            assert_eq!(parse("", other), ScriptStatement::Other, "{other}");
        }
    }
}
