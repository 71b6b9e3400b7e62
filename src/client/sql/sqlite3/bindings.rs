//! The dot-command `.parameter`, which sets values for the parameters of later statements in a
//! script.
//!
//! `sqlite3` keeps the values in a temporary table. Here that would turn every query into a write,
//! so the client keeps them and sends them with each statement.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::context::DotContext;
use super::words::{expected, unsupported};
use crate::client::failure::{Failure, Status};
use crate::client::output::CellValue;
use crate::engine::export::dump::literal::literal_of;
use crate::engine::run::connection::PARAMETERS_MAX;
use crate::engine::sql::lexer::{Kind, non_blank};

const NULL: &str = r#"{"type":"null"}"#;

/// `.parameter list` pads names up to this width, as `sqlite3` does.
const NAME_COLUMNS_MAX: usize = 40;

/// The parameters, sorted by name.
#[derive(Default)]
pub(in crate::client::sql) struct ScriptParameters(Vec<ScriptParameter>);

struct ScriptParameter {
    name: String,
    /// The value in the JSON of Hrana (the protocol used for sessions). `literal` is the same value
    /// as SQL.
    json: String,
    literal: String,
}

impl ScriptParameters {
    pub(in crate::client::sql) fn run(
        &mut self,
        context: &mut DotContext<'_>,
        words: &[String],
    ) -> Result<(), Failure> {
        match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            // There is no table to create.
            ["init"] => {}
            ["clear"] => self.0.clear(),
            ["unset", name] => self.0.retain(|parameter| parameter.name != name),
            ["set", name, value] => match self.set(context, name, value) {
                // A value that is not a valid expression is treated as text.
                Err(failure) if failure.status == Status::Refused => {
                    self.set(context, name, &literal_of(value))?;
                }
                other => other?,
            },
            ["list"] => {
                let longest = self.0.iter().map(|parameter| parameter.name.chars().count()).max();
                let width = longest.unwrap_or(0).min(NAME_COLUMNS_MAX);
                for ScriptParameter { name, literal, .. } in &self.0 {
                    writeln!(context.out(), "{name:width$} {literal}")?;
                }
            }
            _ => return Err(expected("init, clear, list, set NAME VALUE or unset NAME")),
        }
        Ok(())
    }

    /// Evaluates the SQL expression `value` on the server, and stores the result under `name`.
    fn set(
        &mut self,
        context: &mut DotContext<'_>,
        name: &str,
        value: &str,
    ) -> Result<(), Failure> {
        // The value must not end the statement and begin another.
        if non_blank(value).any(|token| token.is_sign(";")) {
            return Err(expected("one expression"));
        }
        let sql = format!("WITH p(v) AS MATERIALIZED (VALUES({value})) SELECT v, quote(v) FROM p");
        context.query(&sql, &mut |_, rows| {
            let Some([value, literal]) = rows.values.iter().next() else { return Ok(()) };
            let CellValue::Text(literal) = CellValue::from_json(literal) else {
                return Err(unsupported("a parameter that is not UTF-8"));
            };
            let typed = |kind: &str| format!(r#"{{"type":"{kind}","value":{value}}}"#);
            let json = match CellValue::from_json(value) {
                CellValue::Null => NULL.to_owned(),
                CellValue::Number(_) if literal.parse::<i64>().is_ok() => {
                    format!(r#"{{"type":"integer","value":"{literal}"}}"#)
                }
                CellValue::Number(_) => typed("float"),
                CellValue::Blob(bytes) => {
                    format!(r#"{{"type":"blob","base64":"{}"}}"#, STANDARD.encode(bytes))
                }
                _ => typed("text"),
            };
            self.0.retain(|parameter| parameter.name != name);
            let index = self.0.partition_point(|parameter| parameter.name.as_str() < name);
            let (name, literal) = (name.to_owned(), literal.into_owned());
            self.0.insert(index, ScriptParameter { name, json, literal });
            Ok(())
        })
    }

    pub(in crate::client::sql) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the values for the parameters of `sql` as comma-separated JSON, numbered as SQLite
    /// does (SQLite: lang_expr.html). A parameter that is not set is NULL. Returns `None` if `sql`
    /// has no parameters.
    pub(in crate::client::sql) fn arguments(&self, sql: &str) -> Option<String> {
        let bytes = sql.as_bytes();
        memchr::memchr3(b':', b'@', b'$', bytes).or_else(|| memchr::memchr(b'?', bytes))?;
        let (mut names, mut seen) = (Vec::<String>::new(), BTreeSet::new());
        for token in non_blank(sql).filter(|token| token.kind == Kind::Value) {
            let name = token.text;
            if let Some(digits) = name.strip_prefix('?') {
                // SQLite rejects a higher number.
                let number = digits.parse().ok().filter(|number| *number <= PARAMETERS_MAX);
                let last = number.unwrap_or(names.len() + 1);
                names.extend((names.len()..last).map(|before| format!("?{}", before + 1)));
            } else if name.starts_with([':', '@', '$']) && seen.insert(name) {
                names.push(name.to_owned());
            }
        }
        let find = |name: &String| self.0.iter().find(|parameter| parameter.name == *name);
        let values: Vec<&str> =
            names.iter().map(|name| find(name).map_or(NULL, |parameter| &parameter.json)).collect();
        (!values.is_empty()).then(|| values.join(","))
    }
}
