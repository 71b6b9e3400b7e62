//! Refuses a DROP TABLE that would leave rows without their parent table.
//!
//! Where foreign keys are on only by default, DROP runs with them off, so that rebuilding a table
//! deletes no rows of other tables (see `sql::foreign_keys`). SQLite then checks nothing, so this
//! module does. Outside a transaction, the DROP fails if rows of another table refer to the table.
//! Inside one, the commit fails if such rows remain and no table has taken the dropped name. As
//! with a deferred foreign key, the client's transaction then stays open.
//!
//! Only new writes are checked. SQL from the log must keep its result when it is replayed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use rusqlite::{Connection, Error, OptionalExtension as _, Result, ffi};

use super::authorizer::Authorizer;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::lexer::{Token, non_blank};
use crate::engine::sql::nesting::TransactionNesting;
use crate::engine::sql::schema_sql::quote_name;

/// Each foreign key from another table to `?1`, with the condition for a row that uses it.
const REFERENCES: &str = "SELECT child.name,
        group_concat(format('\"%w\" IS NOT NULL', link.\"from\"), ' AND ')
    FROM main.sqlite_schema AS child, pragma_foreign_key_list(child.name, 'main') AS link
    WHERE child.type = 'table' AND child.rootpage > 0 AND child.name != ?1 COLLATE NOCASE
        AND link.\"table\" = ?1 COLLATE NOCASE
    GROUP BY child.name, link.id";

/// The tables that one connection's open transaction has dropped without a check of foreign keys.
#[derive(Default)]
pub(in crate::engine) struct DroppedParents {
    /// Whether foreign keys are off for the next statement although nobody has turned them off.
    are_keys_suspended: Cell<bool>,
    tables: RefCell<BTreeSet<String>>,
    /// The client's own transaction. It is not open inside a transaction of the server.
    nesting: RefCell<TransactionNesting>,
}

impl DroppedParents {
    /// States whether the next statement runs without the foreign keys that are on by default.
    pub(in crate::engine) fn note_suspended_keys(&self, are_suspended: bool) {
        self.are_keys_suspended.set(are_suspended);
    }

    /// Call this when the server begins a transaction of its own.
    pub(in crate::engine) fn forget(&self) {
        self.tables.take();
        self.nesting.take();
    }

    /// Call this before each statement. Fails if the statement would commit rows without their
    /// parent table.
    pub(super) fn check_statement(
        &self,
        connection: &Connection,
        authorizer: &Authorizer,
        (sql, class): (&str, StatementClass),
        restart_limit: &dyn Fn(),
    ) -> Result<()> {
        if class != StatementClass::Drop && !class.is_control() {
            return Ok(());
        }
        let is_autocommit = connection.is_autocommit();
        if is_autocommit {
            self.forget();
        }
        if class == StatementClass::Drop {
            if self.are_keys_suspended.take()
                && let Some(table) = stored_table_dropped_by(connection, authorizer, sql)?
            {
                if is_autocommit {
                    return authorizer.as_trusted(|| check_unused(connection, &table));
                }
                self.tables.borrow_mut().insert(table);
            }
        } else if is_autocommit || self.nesting.borrow().is_open() {
            let mut nesting = self.nesting.borrow().clone();
            nesting.follow(class, sql);
            if nesting.is_open() {
                self.nesting.replace(nesting);
            } else if class.commits() {
                return self.check_commit(connection, authorizer, restart_limit);
            }
        }
        Ok(())
    }

    /// Fails if rows refer to a table that the open transaction has dropped and not created again.
    pub(in crate::engine) fn check_commit(
        &self,
        connection: &Connection,
        authorizer: &Authorizer,
        restart_limit: &dyn Fn(),
    ) -> Result<()> {
        for table in &*self.tables.borrow() {
            restart_limit();
            authorizer.as_trusted(|| match stored_name(connection, "main", table)? {
                Some(_) => Ok(()),
                None => check_unused(connection, table),
            })?;
        }
        Ok(())
    }
}

/// Returns the table of the database `main` that a DROP statement removes, if any.
fn stored_table_dropped_by(
    connection: &Connection,
    authorizer: &Authorizer,
    sql: &str,
) -> Result<Option<String>> {
    let Some((schema, name)) = parse_drop_table(sql) else { return Ok(None) };
    let find = |schema| stored_name(connection, schema, &name);
    authorizer.as_trusted(|| {
        let is_temporary = match schema {
            Some(schema) => !schema.eq_ignore_ascii_case("main"),
            None => authorizer.session_state.get() && find("temp")?.is_some(),
        };
        if is_temporary { Ok(None) } else { find("main") }
    })
}

/// Returns the schema and the table of a valid DROP statement, or `None` if it drops no table.
fn parse_drop_table(sql: &str) -> Option<(Option<String>, String)> {
    let tokens: Vec<Token<'_>> = non_blank(sql).filter(|token| !token.is_sign(";")).collect();
    match &tokens[..] {
        [_, kind, ..] if !kind.is_word("TABLE") => None,
        [.., schema, dot, name] if dot.is_sign(".") => Some((schema.unquoted(), name.unquoted()?)),
        _ => Some((None, tokens.last()?.unquoted()?)),
    }
}

fn stored_name(connection: &Connection, schema: &str, table: &str) -> Result<Option<String>> {
    let sql = format!(
        "SELECT name FROM {schema}.sqlite_schema WHERE type = 'table' AND name = ?1 COLLATE NOCASE"
    );
    connection.query_row(&sql, [table], |row| row.get(0)).optional()
}

/// Fails if a row of another table refers to `parent`.
fn check_unused(connection: &Connection, parent: &str) -> Result<()> {
    let mut references = connection.prepare(REFERENCES)?;
    let read = |row: &rusqlite::Row<'_>| Ok((row.get::<_, String>(0)?, row.get::<_, String>(1)?));
    for reference in references.query_map([parent], read)? {
        let (child, condition) = reference?;
        let sql = format!("SELECT 1 FROM main.{} WHERE {condition}", quote_name(&child));
        if connection.prepare(&sql)?.exists([])? {
            let message = format!(
                "FOREIGN KEY constraint failed: cannot drop table {parent}, because rows of {child} \
                 refer to it. Delete those rows or drop {child} first. To rebuild {parent}, drop \
                 and recreate it in one transaction, or run PRAGMA foreign_keys=OFF first in the \
                 same request or session"
            );
            let code = ffi::Error::new(ffi::SQLITE_CONSTRAINT_FOREIGNKEY);
            return Err(Error::SqliteFailure(code, Some(message)));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dropped_table_is_found_in_every_spelling() {
        for (sql, schema, name) in [
            ("drop table p", None, "p"),
            ("; DROP /* x */ TABLE IF EXISTS \"a \"\"b\"; -- c", None, "a \"b"),
            ("DROP TABLE main . [p.q];", Some("main"), "p.q"),
            ("DROP TABLE 'temp'.`p`", Some("temp"), "p"),
        ] {
            let expected = (schema.map(str::to_owned), name.to_owned());
            assert_eq!(parse_drop_table(sql), Some(expected), "{sql}");
        }
        assert_eq!(parse_drop_table("DROP INDEX p"), None);
    }

    #[test]
    fn only_a_whole_key_in_another_table_refers_to_a_parent() {
        let connection = Connection::open_in_memory().unwrap();
        let schema = "PRAGMA foreign_keys=OFF;
            CREATE TABLE p(a, b, up REFERENCES p(a)); INSERT INTO p VALUES(1, 2, 1);
            CREATE TABLE \"c d\"(\"x\"\"\", y, FOREIGN KEY(\"x\"\"\", y) REFERENCES P(a, b));
            INSERT INTO \"c d\" VALUES(1, NULL), (NULL, 2)";
        connection.execute_batch(schema).unwrap();
        check_unused(&connection, "p").unwrap();
        connection.execute_batch("INSERT INTO \"c d\" VALUES(1, 2)").unwrap();
        let error = check_unused(&connection, "p").unwrap_err().to_string();
        assert!(error.contains("rows of c d refer to it"), "{error}");
    }
}
