//! Reads libSQL's `ALTER TABLE t ALTER COLUMN c TO c DEFINITION`, which SQLite does not have.

use super::class::statement;
use super::lexer::{Kind, Token, Tokens};

/// A statement that gives one column a new definition. The names have no quotes.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::db) struct Redefinition {
    pub(in crate::db) schema: Option<String>,
    pub(in crate::db) table: String,
    pub(in crate::db) column: String,
    /// The column as in `CREATE TABLE`, with its name and without comments.
    pub(in crate::db) definition: String,
}

impl Redefinition {
    /// Returns `None` for any other statement, and unless exactly one column follows `TO`.
    pub(in crate::db) fn of(sql: &str) -> Option<Self> {
        let mut tokens = statement(sql).peekable();
        tokens.next_if(|token| token.is_word("ALTER"))?;
        tokens.next_if(|token| token.is_word("TABLE"))?;
        let (mut schema, mut table) = (None, tokens.next()?.unquoted()?);
        if tokens.next_if(|token| token.is_sign(".")).is_some() {
            schema = Some(std::mem::replace(&mut table, tokens.next()?.unquoted()?));
        }
        tokens.next_if(|token| token.is_word("ALTER"))?;
        tokens.next_if(|token| token.is_word("COLUMN"))?;
        let column = tokens.next()?.unquoted()?;
        tokens.next_if(|token| token.is_word("TO"))?;
        // No name before it can be the bare keyword.
        let rest = Tokens::of(sql).skip_while(|token| !token.is_word("TO")).skip(1);
        let (mut definition, mut depth) = (String::new(), 0_usize);
        for token in rest.take_while(|token| !token.is_sign(";")) {
            depth += usize::from(token.is_sign("("));
            depth = depth.checked_sub(usize::from(token.is_sign(")")))?;
            if depth == 0 && token.is_sign(",") {
                return None;
            }
            definition.push_str(if token.kind == Kind::Blank { " " } else { token.text });
        }
        let definition = definition.trim_matches(' ').to_owned();
        (depth == 0 && !definition.is_empty()).then_some(Self { schema, table, column, definition })
    }

    /// Returns a table's SQL with the definition in place of the column at `place`.
    pub(in crate::db) fn put_into(&self, table_sql: &str, place: usize) -> String {
        let (mut depth, mut column, mut at) = (0_usize, 0, 0);
        let mut old: Option<std::ops::Range<usize>> = None;
        for token @ Token { kind, text } in Tokens::of(table_sql) {
            depth = depth.saturating_sub(usize::from(token.is_sign(")")));
            if depth == 1 && token.is_sign(",") {
                column += 1;
            } else if depth > 0 && column == place && kind != Kind::Blank {
                old.get_or_insert(at..at).end = at + text.len();
            }
            depth += usize::from(token.is_sign("("));
            at += text.len();
        }
        let mut sql = table_sql.to_owned();
        sql.replace_range(old.unwrap_or_default(), &self.definition);
        sql
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_column_is_replaced() {
        let sql =
            "alter table main.`a``b` ALTER COLUMN \"to\" TO \"to\" INT /* x */ DEFAULT (1) -- y\n;";
        let found = Redefinition::of(sql).unwrap();
        assert_eq!((found.table.as_str(), found.column.as_str()), ("a`b", "to"));
        let table =
            "CREATE TABLE \"(\"(a DECIMAL(1, 2), -- a, b\n [to] CHECK(1 IN (1, 2)) /* z */) STRICT";
        assert_eq!(
            found.put_into(table, 1),
            "CREATE TABLE \"(\"(a DECIMAL(1, 2), -- a, b\n \"to\" INT   DEFAULT (1) /* z */) STRICT"
        );
        assert!(
            found.put_into(table, 0).starts_with("CREATE TABLE \"(\"(\"to\" INT   DEFAULT (1), --")
        );
    }

    #[test]
    fn other_statements_are_left_to_sqlite() {
        for rest in [
            "RENAME COLUMN c TO d",
            "ALTER COLUMN c SET NOT NULL",
            "ALTER COLUMN c TO",
            "ALTER COLUMN c TO c, d",
            "ALTER COLUMN c TO c) WITHOUT ROWID (",
            "ALTER COLUMN c TO c CHECK(1",
        ] {
            assert_eq!(Redefinition::of(&format!("ALTER TABLE t {rest}")), None, "{rest}");
        }
    }
}
