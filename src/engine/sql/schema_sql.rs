//! Turns the SQL stored in `sqlite_schema` into dump statements that both the sqlite3 shell and
//! Quorlite's load read as exactly one statement each, whatever comments or trailing text the
//! stored SQL has. Every writer of a dump or a schema uses this. The module also quotes names and
//! texts.

use super::lexer::{Kind, Token, Tokens};
use super::splitter::Splitter;

/// Returns a schema object's SQL with a terminating semicolon. Only its comments may change.
pub(crate) fn terminated(sql: &str) -> String {
    // SQLite ignores anything after the first statement in a schema row, so a load must not run it.
    let first = Splitter::pieces(sql).first().copied().unwrap_or(sql);
    let tokens: Vec<Token<'_>> = Tokens::of(first).collect();
    let mut text = String::new();
    for (position, token) in tokens.iter().enumerate() {
        if ends_a_statement_in_the_shell(&text, token, &tokens[position + 1..]) {
            text.push_str("/**/");
        }
        match token.text.strip_prefix("--").map(str::trim_end) {
            // A reader could mistake a lone carriage return for the file's line ending.
            Some(inner) if inner.contains('\r') => text.push_str(&token.text.replace('\r', " ")),
            _ => text.push_str(token.text),
        }
    }
    text + terminator(first)
}

/// Returns the text that terminates `sql`. An unclosed comment would swallow a plain semicolon.
pub(crate) fn terminator(sql: &str) -> &'static str {
    let last = Tokens::of(sql).last().map_or("", |token| token.text);
    match last {
        ";" => "",
        _ if last.starts_with("--") && !last.ends_with('\n') => "\n;",
        _ if last.strip_prefix("/*").is_some_and(|inner| !inner.ends_with("*/")) => "*/;",
        _ => ";",
    }
}

/// The sqlite3 shell treats a line that contains only `go` or `/` as a semicolon.
fn ends_a_statement_in_the_shell(before: &str, token: &Token<'_>, after: &[Token<'_>]) -> bool {
    (token.is_word("GO") || token.is_sign("/"))
        && before.trim_end_matches([' ', '\t']).ends_with('\n')
        && after
            .iter()
            .take_while(|next| next.kind == Kind::Blank)
            .any(|next| next.text.contains('\n'))
}

/// Wraps a statement that writes to the schema table. RESET makes SQLite reload the schema.
pub(in crate::engine) fn with_writable_schema(statement: &str) -> String {
    format!("PRAGMA writable_schema=ON;\n{statement}\nPRAGMA writable_schema=RESET;\n")
}

/// Quotes `text` as a single literal, the only form that a load accepts for the schema table.
pub(crate) fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Returns a name in double quotes.
pub(crate) fn quote_name(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_element_becomes_exactly_one_statement() {
        for (sql, expected) in [
            ("CREATE INDEX i ON t(a) WHERE a = '--'", "CREATE INDEX i ON t(a) WHERE a = '--';"),
            ("CREATE VIEW v AS SELECT 1 -- one", "CREATE VIEW v AS SELECT 1 -- one\n;"),
            ("CREATE VIEW v AS SELECT 1 /* one", "CREATE VIEW v AS SELECT 1 /* one*/;"),
            ("CREATE TABLE t(a); DROP TABLE log", "CREATE TABLE t(a);"),
            ("CREATE TABLE t(a,\n go\n)", "CREATE TABLE t(a,\n /**/go\n);"),
            ("CREATE TABLE t(a,\n go INT\n)", "CREATE TABLE t(a,\n go INT\n);"),
            ("CREATE TABLE t(a --x\ry\n, b --z\r\n)", "CREATE TABLE t(a --x y\n, b --z\r\n);"),
        ] {
            assert_eq!(terminated(sql), expected);
        }
    }
}
