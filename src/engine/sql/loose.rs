//! Lets a dump reproduce rows that an INSERT into their table would reject or convert.
//!
//! An uploaded file can contain such rows if a program has edited its schema table, for example a
//! NULL in a column that is now NOT NULL. The dump gives the table a *loose definition* (without
//! column types, NOT NULL and STRICT), inserts the rows, and then restores the original definition.
//! Both definitions describe the same b-trees.
//!
//! A load computes the loose definition itself and accepts no other text. The output of
//! `loose_definition` must therefore never change, or existing dumps would no longer load.

use rusqlite::{Connection, OptionalExtension as _};

use super::column::{DumpColumn, has_option};
use super::lexer::{Kind, Token, Tokens};
use super::schema_sql::{quote, quote_name, with_writable_schema};

/// The keywords that end the type of a column that is not generated.
const CONSTRAINTS: &[&str] = &[
    "CHECK",
    "COLLATE",
    "CONSTRAINT",
    "DEFAULT",
    "DEFERRABLE",
    "NOT",
    "NULL",
    "PRIMARY",
    "REFERENCES",
    "UNIQUE",
];

/// The table that a running script has switched to its loose definition, with both definitions.
#[derive(Default)]
pub(in crate::engine) struct LoosenedTable {
    name: String,
    /// The original definition.
    sql: String,
    loose: String,
}

impl LoosenedTable {
    /// Switches a table to its loose definition, or back to the original. Returns false if `sql` is
    /// any other change, or if the table has an index from `CREATE INDEX`, whose entries may depend
    /// on the column types.
    pub(in crate::engine) fn define(
        &mut self,
        connection: &Connection,
        name: &str,
        sql: &str,
    ) -> rusqlite::Result<bool> {
        let find =
            "SELECT sql FROM sqlite_schema WHERE type = 'table' AND name = ?1 AND rootpage > 0
                    AND NOT EXISTS(SELECT 1 FROM pragma_index_list(?1, 'main') WHERE origin = 'c')";
        let stored =
            connection.query_row(find, [name], |row| row.get::<_, String>(0)).optional()?;
        let Some(current) = stored else { return Ok(false) };
        // The script's own text is never stored, so that a script cannot change how the b-trees are
        // interpreted.
        let next = if self.name == name && self.loose == current {
            if loose_definition(connection, name, sql)? != current {
                return Ok(false);
            }
            std::mem::take(self).sql
        } else {
            let loose = loose_definition(connection, name, &current)?;
            if loose != sql {
                return Ok(false);
            }
            *self = Self { name: name.to_owned(), sql: current, loose: loose.clone() };
            loose
        };
        connection.execute_batch(&redefine_sql(name, &next)).map(|()| true)
    }
}

/// Returns the statements that replace a table's definition in `sqlite_schema`.
pub(in crate::engine) fn redefine_sql(name: &str, sql: &str) -> String {
    let (name, sql) = (quote(name), quote(sql));
    with_writable_schema(&format!(
        "UPDATE sqlite_schema SET sql={sql} WHERE type='table' AND name={name};"
    ))
}

/// Returns a table's SQL without types, NOT NULL, STRICT and comments.
pub(in crate::engine) fn loose_definition(
    connection: &Connection,
    name: &str,
    sql: &str,
) -> rusqlite::Result<String> {
    let columns = DumpColumn::all(connection, name)?;
    let keys = columns.iter().filter(|column| column.key > 0).count();
    // Two kinds of column keep their type: INTEGER makes a key the row id, and the type of a
    // generated column determines its value.
    let loses_type = |column: &DumpColumn| {
        column.hidden == 0
            && !(keys == 1 && column.key == 1 && column.declared.eq_ignore_ascii_case("INTEGER"))
    };
    let tokens: Vec<Token<'_>> = Tokens::of(sql).skip_while(|token| !token.is_sign("(")).collect();
    // Normalise the text before the column list, because SQLite rewrites it when it loads the dump.
    let mut text = format!("CREATE TABLE {}", quote_name(name));
    // `position` counts the tokens within a column, and `column` the commas between columns.
    let (mut depth, mut column, mut position, mut is_type) = (0_usize, 0, 0, false);
    for (at, token) in tokens.iter().enumerate() {
        if token.kind == Kind::Blank {
            text.push_str(if text.ends_with(' ') { "" } else { " " });
            continue;
        }
        let mut is_dropped = false;
        if depth == 1 {
            if token.is_sign(")") {
                break;
            }
            let next = tokens[at + 1..].iter().find(|next| next.kind != Kind::Blank);
            // Dropping NOT leaves the constraint NULL, which accepts the same conflict clause.
            is_dropped = token.is_word("NOT") && next.is_some_and(|next| next.is_word("NULL"));
            is_type |= position == 1 && columns.get(column).is_some_and(loses_type);
            is_type &= !token.is_sign(",") && !CONSTRAINTS.iter().any(|word| token.is_word(word));
            (column, position) =
                if token.is_sign(",") { (column + 1, 0) } else { (column, position + 1) };
        }
        depth = depth + usize::from(token.is_sign("(")) - usize::from(token.is_sign(")"));
        if !is_dropped && !is_type {
            text.push_str(token.text);
        } else if !text.ends_with(' ') {
            text.push(' ');
        }
    }
    Ok(text + if has_option(sql, "WITHOUT") { ") WITHOUT ROWID" } else { ")" })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGINAL: &str =
        "CREATE TABLE t(id INTEGER, a VARCHAR(1, 2) NOT NULL ON CONFLICT IGNORE, -- x
        b INT CHECK(b IS NOT NULL) UNIQUE, c TEXT AS (a), PRIMARY KEY(id)) WITHOUT ROWID";
    const LOOSE: &str = "CREATE TABLE \"t\"(id INTEGER, a NULL ON CONFLICT IGNORE, \
        b CHECK(b IS NOT NULL) UNIQUE, c TEXT AS (a), PRIMARY KEY(id)) WITHOUT ROWID";

    #[test]
    fn a_script_can_only_loosen_a_table_and_undo_that() {
        let connection = Connection::open_in_memory().unwrap();
        connection.execute_batch(ORIGINAL).unwrap();
        assert_eq!(loose_definition(&connection, "t", ORIGINAL).unwrap(), LOOSE);
        let mut loosened = LoosenedTable::default();
        let mut define = |name, sql| loosened.define(&connection, name, sql).unwrap();
        assert!(!define("t", "CREATE TABLE t(a)") && !define("none", LOOSE));
        assert!(define("t", LOOSE));
        assert!(!define("t", "CREATE TABLE t(a)"));
        assert!(define("t", ORIGINAL));
        connection.execute_batch("CREATE INDEX i ON t(b) WHERE b = '1'").unwrap();
        assert!(!define("t", LOOSE));
    }
}
