//! Chooses between number and text for values that have no type, such as command-line arguments.
//!
//! Neither type is always right. SQLite sorts all numbers before all texts, so `qty * price < ?` is
//! true for every row if 10.50 is text, while a TEXT column stores 1234 if 01234 is a number. With
//! the query parameter `untyped`, the statement therefore decides:
//!
//! 1. SQLite parses the statement and resolves its names (`scripts/sqlite_outline.c`).
//! 2. `uses` follows each parameter to the places where its type matters. `functions` knows the
//!    types of SQLite's functions.
//! 3. [`choose`] picks a type that suits all those places, or refuses.
//!
//! A client sends a *plain* number, which SQLite prints with the same spelling, as a JSON number,
//! and every other value as a string. Where the statement does not tell, as with a column that has
//! no type, a plain number is a number, like the same literal in SQL. Any other spelling of a
//! number is refused there, because either choice would lose something. Other text is text
//! there, unless it is ordered and looks like a missing or mistyped number, such as `10,50`.
//!
//! The types of a write are chosen before it is proposed, so the log holds ordinary typed values.

mod functions;
mod uses;

use std::collections::BTreeMap;

use rusqlite::Connection;

use self::uses::{ParameterUses, Use, UseFinder};
use super::authorizer::Authorizer;
use super::exec_error::ExecError;
use super::raw;
use crate::engine::keys::hiding;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::splitter::Splitter;
use crate::replication::command::{Parameters, Statement, Value};

const ONE_STATEMENT: &str =
    "with untyped, each text must be one statement, with either positional or named values";

/// Why no type suits a value.
#[derive(Debug, thiserror::Error)]
enum TypeRefusal {
    #[error("could be a number or text here")]
    Uncertain,
    #[error("is used both as a number and as text")]
    Conflict,
    #[error("is not a number, and as text it would be greater than every number")]
    NotNumber,
    #[error("becomes text, which is greater than every number that it is compared with")]
    BecomesText,
}

/// The uses of each parameter, by its name without the prefix or by its number.
pub(super) struct UsesByParameter(BTreeMap<String, ParameterUses>);

/// Returns the statement with a type chosen for each of its values. `find` is [`find_uses`] on
/// the caller's connection.
pub(super) fn with_types(
    statement: &Statement,
    find: impl FnOnce(&str, bool) -> Result<UsesByParameter, ExecError>,
) -> Result<Statement, ExecError> {
    use StatementClass::{Change, Create, Insert, Query};
    let mut typed = statement.clone();
    let values: Vec<(String, &mut Value)> = match &mut typed.parameters {
        Parameters::Positional(values) => (1_usize..).map(|n| n.to_string()).zip(values).collect(),
        Parameters::Named(names) => {
            names.iter_mut().map(|(name, value)| (name.clone(), value)).collect()
        }
        Parameters::Mixed { .. } => return Err(ExecError::Failed(ONE_STATEMENT.to_owned())),
    };
    if !values.is_empty() && Splitter::pieces(&statement.sql).len() > 1 {
        return Err(ExecError::Failed(ONE_STATEMENT.to_owned()));
    }
    // No other statement compares or stores a parameter, and compiling a pragma would run it.
    let class = StatementClass::from_sql(&statement.sql);
    if values.is_empty() || !matches!(class, Change | Create | Insert | Query) {
        return Ok(typed);
    }
    let is_named = matches!(statement.parameters, Parameters::Named(_));
    let found = find(&statement.sql, is_named)?;
    for (key, value) in values {
        let Some(uses) = found.0.get(&key) else { continue };
        *value = choose(value, uses).map_err(|refusal| {
            let (name, given) = (&uses.name, spelling(value).unwrap_or_default());
            let cast = |kind| format!("CAST({name} AS {kind})");
            let [real, integer, text] = ["REAL", "INTEGER", "TEXT"].map(cast);
            let remedy = match refusal {
                TypeRefusal::NotNumber => format!("correct it, or write {text}"),
                TypeRefusal::BecomesText => "put CAST(... AS REAL) around that text".to_owned(),
                _ => format!("state its type with {real}, {integer} or {text}"),
            };
            ExecError::Failed(format!("the value {given:?} of parameter {key} {refusal}: {remedy}"))
        })?;
    }
    Ok(typed)
}

/// Follows each parameter of a statement to its uses.
pub(super) fn find_uses(
    connection: &Connection,
    authorizer: &Authorizer,
    sql: &str,
    is_named: bool,
) -> rusqlite::Result<UsesByParameter> {
    hiding::compile(connection, sql, |sql| {
        let mut finder = UseFinder::new(is_named);
        // A read connection also outlines writes. The statement is authorized when it runs.
        let outline = || raw::outline(connection, sql, &mut |step| finder.follow(step));
        authorizer.as_trusted(outline).map(|()| UsesByParameter(finder.into_uses()))
    })
}

/// Returns `value` with the type that suits all its uses.
fn choose(value: &Value, uses: &ParameterUses) -> Result<Value, TypeRefusal> {
    let Some(spelling) = spelling(value) else { return Ok(value.clone()) };
    let has = |wanted| uses.all.contains(&wanted);
    if has(Use::TextAmongNumbers) {
        return Err(TypeRefusal::BecomesText);
    }
    let Some(number) = read_number(&spelling) else {
        let needs_number = has(Use::OrderedAmongNumbers)
            || (has(Use::OrderedAmongUnknown) && resembles_number(&spelling));
        let is_wrong = needs_number && !uses.special_values.contains(&spelling);
        return if is_wrong { Err(TypeRefusal::NotNumber) } else { Ok(value.clone()) };
    };
    let is_plain = !matches!(value, Value::Text(_));
    let needs_text = has(Use::Text) || (has(Use::ConvertedToText) && !is_plain);
    if has(Use::OrderedAmongTexts) || (has(Use::Unknown) && !is_plain) {
        Err(TypeRefusal::Uncertain)
    } else if has(Use::Number) || has(Use::Unknown) {
        if needs_text { Err(TypeRefusal::Conflict) } else { Ok(number) }
    } else if has(Use::Text) || has(Use::ConvertedToText) {
        Ok(Value::Text(spelling))
    } else if has(Use::ConvertedToNumber) && !has(Use::Shown) {
        Ok(number)
    } else {
        Ok(value.clone())
    }
}

/// Returns a value as the user wrote it, unless it is NULL or a blob.
fn spelling(value: &Value) -> Option<String> {
    match value {
        Value::Integer(integer) => Some(integer.to_string()),
        Value::Real(real) => Some(format!("{real:?}")),
        Value::Text(text) => Some(text.clone()),
        Value::Null | Value::Blob(_) => None,
    }
}

/// Whether text that is not a number may have been meant as one: it is what a script has for a
/// missing value, or it consists of digits with separators and a unit, such as `$1,000` or `10 kg`.
/// A date, a time and a name do not resemble a number.
fn resembles_number(text: &str) -> bool {
    const UNIT_CHARS_MAX: usize = 3;
    let text = text.trim();
    let is_missing =
        ["null", "none", "undefined"].iter().any(|word| text.eq_ignore_ascii_case(word));
    let amount = text.trim_start_matches(|sign: char| !sign.is_alphanumeric());
    let unit = amount.trim_start_matches(|digit: char| {
        digit.is_ascii_digit() || digit.is_whitespace() || ".,'_".contains(digit)
    });
    let has_unit_only = unit.len() < amount.len()
        && unit.chars().count() <= UNIT_CHARS_MAX
        && !unit.contains(|digit: char| digit.is_ascii_digit());
    is_missing || amount.is_empty() || has_unit_only || text.parse::<f64>().is_ok()
}

/// Reads a finite decimal number. As in a numeric column, spaces around it are allowed, and an
/// integer beyond 64 bits becomes a real.
fn read_number(text: &str) -> Option<Value> {
    let text = text.trim_ascii();
    let real = || text.parse().ok().filter(|real: &f64| real.is_finite()).map(Value::Real);
    text.parse().ok().map(Value::Integer).or_else(real)
}
