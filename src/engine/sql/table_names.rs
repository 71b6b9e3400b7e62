//! Finds where a statement uses a name as a table name, as opposed to a column name.
//!
//! The server uses this to redirect statements from one name of its own tables to another, and to
//! notice schema changes that involve those names. The current clause is tracked by keywords,
//! without a full parser.

use super::class::statement;
use super::lexer::{Kind, Token, Tokens};

/// The keywords after which names refer to columns.
const BEFORE_COLUMNS: [&str; 8] =
    ["SELECT", "WHERE", "SET", "BY", "HAVING", "LIMIT", "RETURNING", "VALUES"];

/// The kind of clause, which determines what the names in it refer to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Clause {
    Columns,
    Tables,
    /// The table that is written. Its columns may follow in brackets.
    Target,
    /// The condition of a join, which a comma ends.
    Condition,
}

pub(in crate::engine) fn is_named(token: &Token<'_>, name: &str) -> bool {
    token.name().is_some_and(|text| text.eq_ignore_ascii_case(name))
}

/// Replaces the name of a table that is read or written, and leaves columns of that name alone.
pub(in crate::engine) fn renamed(sql: &str, from: &str, to: &str) -> String {
    let (mut clause, mut outer, mut before) = (Clause::Columns, Vec::new(), "");
    let (mut tokens, mut result) = (Tokens::of(sql), String::new());
    while let Some(token) = tokens.next() {
        let is = |words: &[&str]| words.iter().any(|word| token.is_word(word));
        clause = match clause {
            _ if token.is_sign("(") => {
                outer.push(clause);
                if clause == Clause::Tables { clause } else { Clause::Columns }
            }
            _ if token.is_sign(")") => outer.pop().unwrap_or(clause),
            _ if is(&["FROM", "JOIN"]) && !before.eq_ignore_ascii_case("DISTINCT") => {
                Clause::Tables
            }
            _ if is(&["INTO", "UPDATE"]) => Clause::Target,
            _ if is(&BEFORE_COLUMNS) => Clause::Columns,
            Clause::Tables if is(&["ON", "USING"]) => Clause::Condition,
            Clause::Condition if token.is_sign(",") => Clause::Tables,
            _ => clause,
        };
        let next = || tokens.clone().find(|other| other.kind != Kind::Blank);
        let is_table = token.kind != Kind::Text
            && is_named(&token, from)
            && (matches!(clause, Clause::Tables | Clause::Target)
                || next().is_some_and(|other| other.is_sign(".")));
        result.push_str(if is_table { to } else { token.text });
        if token.kind != Kind::Blank {
            before = token.text;
        }
    }
    result
}

/// What a schema statement does to the table or view with a given name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum NameUse {
    /// The statement creates a table or view with the name, or renames a table to it.
    Claims,
    CreatesIfAbsent,
    DropsIfPresent,
    Alters,
    Indexes,
}

impl NameUse {
    pub(in crate::engine) fn classify(sql: &str, name: &str) -> Option<Self> {
        /// More tokens than precede the columns or the query in any of these statements.
        const TOKENS_MAX: usize = 12;
        let mut words = Vec::new();
        for token in statement(sql).take(TOKENS_MAX) {
            let is_kind =
                ["TEMP", "TEMPORARY", "VIRTUAL", "UNIQUE"].iter().any(|word| token.is_word(word));
            if token.is_sign(".") {
                // The previous word was the name of a schema.
                words.pop();
            } else if words.len() != 1 || !is_kind {
                words.push(token.name().unwrap_or(token.text).to_ascii_lowercase());
            }
        }
        Some(match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["create", "table" | "view", "if", _, _, table, ..] if table == name => {
                Self::CreatesIfAbsent
            }
            ["create", "table" | "view", table, ..] | ["alter", _, _, "rename", "to", table]
                if table == name =>
            {
                Self::Claims
            }
            ["drop", "table", "if", "exists", table] if table == name => Self::DropsIfPresent,
            ["alter", _, table, ..] if table == name => Self::Alters,
            ["create", "index", _, "on", table, ..]
            | ["create", "index", "if", _, _, _, _, table, ..]
                if table == name =>
            {
                Self::Indexes
            }
            _ => return None,
        })
    }
}
