//! Parses libSQL's `ALTER TABLE t ALTER COLUMN c TO c DEFINITION`, which SQLite does not have, and
//! builds the table's new `CREATE TABLE` text. `engine::run::alter_column` executes the change.

use std::ops::Range;

use super::class::statement;
use super::lexer::{Kind, Token, Tokens, non_blank};

/// The words that begin a constraint of a column (SQLite: syntax/column-constraint.html).
const CONSTRAINTS: &str =
    "AS CHECK COLLATE CONSTRAINT DEFAULT DEFERRABLE GENERATED NOT NULL PRIMARY REFERENCES UNIQUE";

/// A statement that gives one column a new definition. The names have no quotes.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::engine) struct Redefinition {
    pub(in crate::engine) schema: Option<String>,
    pub(in crate::engine) table: String,
    pub(in crate::engine) column: String,
    /// The column as in `CREATE TABLE`, with its name and without comments.
    pub(in crate::engine) definition: String,
}

impl Redefinition {
    /// Returns `None` for any other statement, and unless exactly one column follows `TO`.
    pub(in crate::engine) fn parse(sql: &str) -> Option<Self> {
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
        // The first bare `TO` is the keyword, because a name before it would have to be quoted.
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

    /// Returns a table's SQL with the new definition replacing the column at `index`.
    pub(in crate::engine) fn put_into(&self, table_sql: &str, index: usize) -> String {
        let mut sql = table_sql.to_owned();
        sql.replace_range(column_at(table_sql, index), &self.definition);
        sql
    }

    /// If nothing but the default changes, returns the table's SQL with `value` as that default.
    pub(in crate::engine) fn with_only_default(
        &self,
        table_sql: &str,
        index: usize,
        value: &str,
    ) -> Option<String> {
        let range = column_at(table_sql, index);
        let is_same =
            without_default(&table_sql[range.clone()]) == without_default(&self.definition);
        let (before, after) = table_sql.split_at(range.end);
        // If a column has two defaults, SQLite uses the last.
        is_same.then(|| format!("{before} DEFAULT {value}{after}"))
    }
}

/// Finds the definition of a column in a table's SQL.
fn column_at(table_sql: &str, index: usize) -> Range<usize> {
    let (mut depth, mut column, mut at) = (0_usize, 0, 0);
    let mut old: Option<Range<usize>> = None;
    for token @ Token { kind, text } in Tokens::of(table_sql) {
        depth = depth.saturating_sub(usize::from(token.is_sign(")")));
        if depth == 1 && token.is_sign(",") {
            column += 1;
        } else if depth > 0 && column == index && kind != Kind::Blank {
            old.get_or_insert(at..at).end = at + text.len();
        }
        depth += usize::from(token.is_sign("("));
        at += text.len();
    }
    old.unwrap_or_default()
}

/// The tokens of a column's definition without its default, in a form that can be compared.
fn without_default(definition: &str) -> Vec<String> {
    let mut tokens = non_blank(definition);
    let Some(mut previous) = tokens.next() else { return Vec::new() };
    let mut kept = vec![previous.unquoted().unwrap_or_default()];
    let (mut depth, mut is_default) = (0_usize, false);
    for token in tokens {
        let is_value = is_default && previous.is_word("DEFAULT");
        if depth == 0 && !is_value && CONSTRAINTS.split(' ').any(|word| token.is_word(word)) {
            is_default = token.is_word("DEFAULT") && !previous.is_word("SET");
        }
        depth += usize::from(token.is_sign("("));
        depth = depth.saturating_sub(usize::from(token.is_sign(")")));
        if !is_default {
            let is_word = token.kind == Kind::Word;
            kept.push(if is_word { token.text.to_ascii_uppercase() } else { token.text.into() });
        }
        previous = token;
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_column_is_replaced() {
        let sql =
            "alter table main.`a``b` ALTER COLUMN \"to\" TO \"to\" INT /* x */ DEFAULT (1) -- y\n;";
        let parsed = Redefinition::parse(sql).unwrap();
        assert_eq!((parsed.table.as_str(), parsed.column.as_str()), ("a`b", "to"));
        let table =
            "CREATE TABLE \"(\"(a DECIMAL(1, 2), -- a, b\n [to] CHECK(1 IN (1, 2)) /* z */) STRICT";
        assert_eq!(
            parsed.put_into(table, 1),
            "CREATE TABLE \"(\"(a DECIMAL(1, 2), -- a, b\n \"to\" INT   DEFAULT (1) /* z */) STRICT"
        );
        assert!(
            parsed
                .put_into(table, 0)
                .starts_with("CREATE TABLE \"(\"(\"to\" INT   DEFAULT (1), --")
        );
    }

    #[test]
    fn a_change_of_the_default_alone_is_recognised() {
        for (old, new, is_alone) in [
            ("`c` text DEFAULT 'a' NOT NULL", "\"c\" TEXT NOT NULL DEFAULT (1 IS NOT NULL)", true),
            ("c DEFAULT NULL UNIQUE", "c DEFAULT -1.5e-3 UNIQUE", true),
            ("c DEFAULT x'00'", "c", true),
            ("c DEFAULT 1", "c DEFAULT 1 NOT NULL", false),
            ("c DEFAULT 1", "c DEFAULT 2 COLLATE NOCASE", false),
            ("c INT", "c TEXT DEFAULT 1", false),
            ("c", "d DEFAULT 1", false),
            ("c CHECK(c > 'a')", "c CHECK(c > 'A')", false),
            (
                "c REFERENCES p ON DELETE SET DEFAULT",
                "c REFERENCES p ON DELETE SET DEFAULT MATCH x",
                false,
            ),
        ] {
            assert_eq!(without_default(old) == without_default(new), is_alone, "{old} to {new}");
        }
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
            assert_eq!(Redefinition::parse(&format!("ALTER TABLE t {rest}")), None, "{rest}");
        }
    }
}
