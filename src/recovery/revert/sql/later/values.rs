//! Puts known values into the text of a later statement, so that its conditions can be evaluated.
//!
//! A value that is not known stays a variable, such as `?`. A condition with a variable is ignored,
//! so the statement is then taken to concern more rows.

use std::collections::BTreeMap;

use rusqlite::types::ValueRef;
use serde_json::json;

use super::super::sums::is_exact;
use crate::engine::export::dump::literal::literal_of;
use crate::engine::history::LoggedStatement;
use crate::engine::sql::lexer::{Kind, Token, Tokens};
use crate::engine::sql::tokens::{name_of, words};
use crate::engine::write::redact::is_variable;
use crate::replication::command::{Parameters, Value, parse_statements};

/// A longer value is hardly a key, and is not worth copying.
const VALUE_BYTES_MAX: usize = 512;

/// SQL literals by lower-case column name.
pub(super) type KnownRow = BTreeMap<String, String>;

/// What the text of a statement shows about an amount that it adds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Amount {
    /// A literal whose sums are not rounded, such as 3 or 0.25.
    Exact,
    /// Any other literal, such as 19.99.
    Inexact,
    Unknown,
}

impl Amount {
    pub(super) fn from_terms(terms: &[Token<'_>]) -> Self {
        match terms {
            [sign, rest @ ..] if sign.is_sign("-") => Self::from_terms(rest),
            _ if !is_literal(terms) => Self::Unknown,
            [number] if number.text.parse().is_ok_and(is_exact) => Self::Exact,
            _ => Self::Inexact,
        }
    }
}

/// Returns the text of `change`, which must be one statement, with its parameters as literals.
pub(super) fn with_parameters(change: &LoggedStatement) -> Option<String> {
    if change.parameters.is_empty() || change.lacks_values {
        return None;
    }
    // In this form, a text such as x'53' cannot be told from a blob.
    if change.parameters_text().to_ascii_lowercase().contains("\"x'") {
        return None;
    }
    let text = [vec![json!(change.sql)], change.parameters.clone()].concat();
    let (statements, _) = parse_statements(json!([text]).to_string().as_bytes()).ok()?;
    // SQLite numbers the variables like this (SQLite: lang_expr.html, section 4).
    let (mut highest, mut numbers) = (0, BTreeMap::new());
    let mut value_of = |variable: &str| match &statements.first()?.parameters {
        Parameters::Positional(values) => {
            let number = match variable.strip_prefix('?') {
                Some(digits) => digits.parse().unwrap_or(highest + 1),
                None => *numbers.entry(variable.to_owned()).or_insert(highest + 1),
            };
            highest = number.max(highest);
            values.get(usize::checked_sub(number, 1)?)
        }
        Parameters::Named(names) | Parameters::Mixed { names, .. } => {
            let is_match = |name: &String| name == variable || *name == variable[1..];
            names.iter().find(|(name, _)| is_match(name)).map(|(_, value)| value)
        }
    };
    let mut sql = String::new();
    for token in Tokens::of(&change.sql) {
        match is_variable(token).then(|| value_of(token.text)).flatten().and_then(literal) {
            Some(literal) => sql.extend([" ", &literal, " "]),
            None => sql.push_str(token.text),
        }
    }
    Some(sql)
}

fn literal(value: &Value) -> Option<String> {
    let value = match value {
        Value::Null => ValueRef::Null,
        Value::Integer(number) => ValueRef::Integer(*number),
        Value::Real(number) => ValueRef::Real(*number),
        Value::Text(text) => ValueRef::Text(text.as_bytes()),
        Value::Blob(bytes) => ValueRef::Blob(bytes),
    };
    value.as_bytes().map_or(0, <[u8]>::len).le(&VALUE_BYTES_MAX).then(|| literal_of(value))
}

/// Returns a statement of a trigger with values in place of `old.column` and `new.column`.
pub(super) fn with_rows(tokens: &[Token<'_>], [old, new]: [&KnownRow; 2]) -> String {
    let (mut sql, mut rest) = (String::new(), tokens);
    // A table of the statement may have one of these names.
    let words = Vec::from_iter(words(tokens));
    let is_shadowed = |name: &str| {
        words.windows(2).any(|pair| pair[0].is_word(name) && !pair[1].is_sign("."))
            || words.last().is_some_and(|last| last.is_word(name))
    };
    while let [token, following @ ..] = rest {
        let mut next = following.iter().enumerate().filter(|(_, token)| token.kind != Kind::Blank);
        let row = match name_of(token).as_deref() {
            Some("old") if !is_shadowed("old") => Some(old),
            Some("new") if !is_shadowed("new") => Some(new),
            _ => None,
        };
        if let Some(row) = row
            && next.next().is_some_and(|(_, dot)| dot.is_sign("."))
            && let Some((at, column)) = next.next()
        {
            let value = name_of(column).and_then(|column| row.get(&column));
            sql.extend([" ", value.map_or("?", String::as_str), " "]);
            rest = &following[at + 1..];
        } else {
            sql.push_str(token.text);
            rest = following;
        }
    }
    sql
}

/// Returns the part of `sql` that `tokens`, which must come from it, cover.
pub(super) fn text_of<'s>(sql: &'s str, tokens: &[Token<'_>]) -> &'s str {
    let start = |token: &Token<'_>| token.text.as_ptr().addr() - sql.as_ptr().addr();
    match (tokens.first(), tokens.last()) {
        (Some(first), Some(last)) => &sql[start(first)..start(last) + last.text.len()],
        _ => "",
    }
}

/// Whether an expression is an integer literal.
pub(super) fn is_integer(tokens: &[Token<'_>]) -> bool {
    match tokens {
        [sign, number @ ..] if sign.is_sign("-") => is_integer(number),
        [number] => number.text.parse::<i64>().is_ok(),
        _ => false,
    }
}

/// Whether an expression is a literal.
pub(super) fn is_literal(tokens: &[Token<'_>]) -> bool {
    match tokens {
        [sign, rest @ ..] if sign.is_sign("-") => is_literal(rest),
        [prefix, digits] => prefix.is_word("x") && digits.kind == Kind::Text,
        [token] if token.kind == Kind::Value => !is_variable(*token),
        [token] => token.kind == Kind::Text || token.is_word("NULL"),
        _ => false,
    }
}
