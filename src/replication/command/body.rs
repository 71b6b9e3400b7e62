//! Parses statements from the JSON of an HTTP request body or a log entry.
//!
//! Every write passes through here, so statements are built while parsing, without a JSON tree. The
//! input is untrusted: nesting deeper than a statement's parameters is an immediate error, and
//! allocations depend only on the bytes received. Old log entries are parsed here too, so a change
//! in meaning needs a new version in the entry header.
//!
//! A statement is either a string of SQL or an array of the SQL and its parameters:
//!
//! ```text
//! [
//!   "INSERT ...",
//!   ["INSERT ... VALUES(?, ?)", 1, "x"],
//!   ["INSERT ... VALUES(?, :a)", 1, {"a": null}]
//! ]
//! ```

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::error::Category;

use super::parameters::{Parameter, ParameterSeed};
use super::{Parameters, Statement};

/// Go's type name for a JSON object, which rqlite's clients expect in error messages.
pub(super) const OBJECT: &str = "map[string]interface {}";
/// Why a request body was rejected. `Display` produces the messages that rqlite's clients expect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadBody {
    /// The body is not JSON, or is a scalar.
    #[error("invalid JSON body")]
    InvalidJson,
    /// The whole body is in an encoding other than UTF-8.
    #[error("the body is not UTF-8: send it in that encoding")]
    NotUtf8,
    /// The body is an object, or an element is neither a string nor an array that begins with a
    /// string.
    #[error("invalid request")]
    InvalidRequest,
    /// An empty body or an empty array.
    #[error("no statements")]
    NoStatements,
    /// More statements than this limit.
    #[error("more than {0} statements: send fewer at once, or use /db/load")]
    TooManyStatements(usize),
    /// A parameter without a SQL type. Holds its type name or value.
    #[error("unsupported type {0}")]
    UnsupportedType(String),
    /// A number that no double can hold, as it was written.
    #[error("invalid number {0}")]
    InvalidNumber(String),
}

/// Parses a request. Returns its statements and the array's length in bytes; trailing input is
/// ignored. Empty statements are dropped, so the list may be empty.
pub fn parse_statements(body: &[u8]) -> Result<(Vec<Statement>, usize), BadBody> {
    parse_statements_up_to(body, usize::MAX)
}

/// Parses a log entry in the same way as the release that wrote it. That release ignored all
/// parameters after an object of named parameters.
pub(super) fn parse_entry(payload: &[u8]) -> Result<Vec<Statement>, BadBody> {
    parse(payload, ParseOptions { statements_max: usize::MAX, stops_after_names: true })
        .map(|(statements, _)| statements)
}

/// Like `parse_statements`, but fails as soon as there are more than `statements_max` statements.
/// The limit exists because a short statement needs many times its length in memory.
pub fn parse_statements_up_to(
    body: &[u8],
    statements_max: usize,
) -> Result<(Vec<Statement>, usize), BadBody> {
    parse(body, ParseOptions { statements_max, stops_after_names: false })
}

#[derive(Clone, Copy)]
struct ParseOptions {
    statements_max: usize,
    /// Whether to ignore a statement's parameters after its first object.
    stops_after_names: bool,
}

fn parse(body: &[u8], options: ParseOptions) -> Result<(Vec<Statement>, usize), BadBody> {
    if body.is_empty() {
        return Err(BadBody::NoStatements);
    }
    let mut failure = ParseFailure::Body;
    let mut reader = serde_json::Deserializer::from_slice(body);
    let request = reader.deserialize_any(RequestSeed { failure: &mut failure, options });
    match request {
        Ok((_, 0)) => Err(BadBody::NoStatements),
        Ok((statements, _)) => Ok((statements, reader.into_iter::<IgnoredAny>().byte_offset())),
        Err(error) => Err(classify_error(body, &failure, &error)),
    }
}

/// Classifies a parse error. Invalid JSON anywhere takes precedence over a rejected value, as in a
/// parser that reads the whole body first.
fn classify_error(body: &[u8], failure: &ParseFailure, error: &serde_json::Error) -> BadBody {
    let number = number_at(body, error.line(), error.column());
    let rejection = match (error.classify(), failure) {
        (Category::Data, ParseFailure::Body) => return BadBody::InvalidJson,
        (Category::Data, ParseFailure::Request) => BadBody::InvalidRequest,
        (Category::Data, ParseFailure::Type(name)) => BadBody::UnsupportedType((*name).to_owned()),
        (Category::Data, ParseFailure::TooMany(max)) => BadBody::TooManyStatements(*max),
        (Category::Data, ParseFailure::Byte) => BadBody::UnsupportedType(number),
        // A well-formed number causes a syntax error only if it is out of range.
        (Category::Syntax, _) if number.parse().is_ok_and(f64::is_infinite) => {
            BadBody::InvalidNumber(number)
        }
        (Category::Syntax | Category::Eof | Category::Io, _) => return BadBody::InvalidJson,
    };
    let mut values = serde_json::Deserializer::from_slice(body).into_iter();
    let is_json = matches!(values.next(), Some(Ok(IgnoredAny)));
    if is_json { rejection } else { BadBody::InvalidJson }
}

/// The number that ends at or spans this position. Lines and columns count from 1.
fn number_at(body: &[u8], line: usize, column: usize) -> String {
    let is_number = |byte: &u8| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
    let mut line_starts =
        std::iter::once(0).chain(memchr::memchr_iter(b'\n', body).map(|at| at + 1));
    let Some(line_start) = line_starts.nth(line.saturating_sub(1)) else { return String::new() };
    let offset = (line_start + column).min(body.len());
    let (before, after) = body.split_at(offset);
    let start = offset - before.iter().rev().take_while(|byte| is_number(byte)).count();
    let end = offset + after.iter().take_while(|byte| is_number(byte)).count();
    String::from_utf8_lossy(&body[start..end]).into_owned()
}

/// Adapts a visitor into a `DeserializeSeed` that accepts a JSON value of any type.
pub(super) struct Any<V>(pub(super) V);

impl<'de, V: Visitor<'de>> DeserializeSeed<'de> for Any<V> {
    type Value = V::Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<V::Value, D::Error> {
        input.deserialize_any(self.0)
    }
}

/// The non-empty statements, and the number of statements including the empty ones.
type Request = (Vec<Statement>, usize);

/// Parses the outer array of statements.
struct RequestSeed<'s> {
    failure: &'s mut ParseFailure,
    options: ParseOptions,
}

impl<'de> Visitor<'de> for RequestSeed<'_> {
    type Value = Request;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of statements")
    }

    fn visit_map<A: MapAccess<'de>>(self, _: A) -> Result<Request, A::Error> {
        refuse(self.failure, ParseFailure::Request)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Request, A::Error> {
        *self.failure = ParseFailure::Request;
        let ParseOptions { statements_max, stops_after_names: ends_with_names } = self.options;
        let (mut statements, mut elements) = (Vec::new(), 0);
        while let Some(statement) = array.next_element_seed(Any(StatementSeed {
            failure: self.failure,
            stops_after_names: ends_with_names,
        }))? {
            elements += 1;
            if elements > statements_max {
                return refuse(self.failure, ParseFailure::TooMany(statements_max));
            }
            if !statement.sql.is_empty() {
                statements.push(statement);
            }
        }
        Ok((statements, elements))
    }
}

/// Parses one statement with its parameters.
struct StatementSeed<'s> {
    failure: &'s mut ParseFailure,
    stops_after_names: bool,
}

impl<'de> Visitor<'de> for StatementSeed<'_> {
    type Value = Statement;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a statement")
    }

    fn visit_str<E: Error>(self, sql: &str) -> Result<Statement, E> {
        Ok(Statement::plain(sql))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Statement, A::Error> {
        let slot = self.failure;
        let Some(sql) = array.next_element::<String>()? else {
            return Err(Error::custom("a statement without SQL"));
        };
        let (mut values, mut names, mut objects) = (Vec::new(), BTreeMap::new(), 0);
        loop {
            let seed = ParameterSeed { failure: &mut *slot, allows_names: true };
            match array.next_element_seed(Any(seed))? {
                None => break,
                Some(Parameter::Value(value)) => values.push(value),
                Some(Parameter::Names(more)) => {
                    objects += 1;
                    // If a name occurs twice, the last value wins.
                    names.extend(more);
                    if self.stops_after_names {
                        while array.next_element::<IgnoredAny>()?.is_some() {}
                        break;
                    }
                }
            }
        }
        let names = names.into_iter().collect();
        let parameters = match objects {
            0 => Parameters::Positional(values),
            1 if values.is_empty() => Parameters::Named(names),
            _ => Parameters::Mixed { names, values },
        };
        Ok(Statement { sql, parameters })
    }

    fn visit_map<A: MapAccess<'de>>(self, _: A) -> Result<Statement, A::Error> {
        refuse(self.failure, ParseFailure::Type(OBJECT))
    }
}

/// The error to report if the value at the current position is rejected. The visitors record it
/// separately, because a serde error can carry only a message.
pub(super) enum ParseFailure {
    /// The body is not an array.
    Body,
    /// An element is not a statement.
    Request,
    /// There are more statements than this.
    TooMany(usize),
    /// A parameter of a type that is not supported.
    Type(&'static str),
    /// A number in a blob array is not a byte. The error quotes it as written.
    Byte,
}

/// Aborts parsing and records the reason.
pub(super) fn refuse<T, E: Error>(slot: &mut ParseFailure, failure: ParseFailure) -> Result<T, E> {
    *slot = failure;
    Err(E::custom("refused"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::command::Value;

    fn error(body: &str) -> String {
        parse_statements(body.as_bytes()).unwrap_err().to_string()
    }

    fn parameters(json: &str) -> Parameters {
        let body = format!("[[\"S\", {json}]]");
        parse_statements(body.as_bytes()).unwrap().0.remove(0).parameters
    }

    #[test]
    fn statements_may_be_strings_or_arrays() {
        let body = br#" ["a", "", ["b", 1, "x"], [""], ["c", {"n": 1, "m": null, "n": 2}]] tail"#;
        let (statements, used) = parse_statements(body).unwrap();
        assert_eq!(&body[used..], b" tail");
        let sql: Vec<_> = statements.iter().map(|statement| statement.sql.as_str()).collect();
        assert_eq!(sql, ["a", "b", "c"]);
        let values = vec![Value::Integer(1), Value::Text("x".to_owned())];
        assert_eq!(statements[1].parameters, Parameters::Positional(values));
        let names = vec![("m".to_owned(), Value::Null), ("n".to_owned(), Value::Integer(2))];
        assert_eq!(statements[2].parameters, Parameters::Named(names));
        assert_eq!(parse_statements(br#"[""]"#).unwrap().0, []);
    }

    #[test]
    fn named_and_positional_parameters_can_be_mixed() {
        let name = |name: &str, value| (name.to_owned(), Value::Integer(value));
        let mixed = |names, values: &[i64]| Parameters::Mixed {
            names,
            values: values.iter().copied().map(Value::Integer).collect(),
        };
        assert_eq!(parameters(r#"1, {"a": 2}"#), mixed(vec![name("a", 2)], &[1]));
        assert_eq!(parameters(r#"{"a": 2}, 1, 3"#), mixed(vec![name("a", 2)], &[1, 3]));
        let both = vec![name("a", 4), name("b", 3)];
        assert_eq!(parameters(r#"{"a": 2, "b": 3}, {"a": 4}"#), mixed(both, &[]));
        assert_eq!(parameters("1, {}"), mixed(vec![], &[1]));
    }

    /// Old log entries must keep their original meaning.
    #[test]
    fn old_entries_ignore_parameters_after_named_ones() {
        let entry = parse_entry(br#"[["c", {"n": 1}, 9, {"m": 2}]]"#).unwrap();
        let names = vec![("n".to_owned(), Value::Integer(1))];
        assert_eq!(entry[0].parameters, Parameters::Named(names));
    }

    #[test]
    fn parameters_become_the_nearest_sql_value() {
        let text = |text: &str| Value::Text(text.to_owned());
        for (json, value) in [
            ("null", Value::Null),
            ("true", Value::Integer(1)),
            ("false", Value::Integer(0)),
            ("9223372036854775807", Value::Integer(i64::MAX)),
            ("-9223372036854775808", Value::Integer(i64::MIN)),
            ("9223372036854775808", Value::Real(9_223_372_036_854_775_808.0)),
            ("-9223372036854775809", Value::Real(-9_223_372_036_854_775_808.0)),
            ("1.0", Value::Real(1.0)),
            ("1e2", Value::Real(100.0)),
            ("1.7976931348623157e308", Value::Real(f64::MAX)),
            ("3.518437208883201171875e13", Value::Real(35_184_372_088_832.016)),
            (r#""x\u00e9\n""#, text("x\u{e9}\n")),
            (r#""x'00fF'""#, Value::Blob(vec![0, 255])),
            (r#"" X'' ""#, Value::Blob(vec![])),
            (r#""x'0'""#, text("x'0'")),
            (r#""x'0g'""#, text("x'0g'")),
            (r#""x'""#, text("x'")),
            ("[0, 255]", Value::Blob(vec![0, 255])),
            ("[]", Value::Blob(vec![])),
        ] {
            assert_eq!(parameters(json), Parameters::Positional(vec![value]), "{json}");
        }
    }

    #[test]
    fn bad_bodies_get_rqlite_error_messages() {
        for (body, text) in [
            ("", "no statements"),
            ("[]", "no statements"),
            (" ", "invalid JSON body"),
            ("SELECT 1", "invalid JSON body"),
            ("[\"a\"", "invalid JSON body"),
            ("[[1], nonsense]", "invalid JSON body"),
            ("[\"a\u{1}\"]", "invalid JSON body"),
            ("{\"sql\": \"a\"}", "invalid request"),
            ("{\"sql\": ", "invalid JSON body"),
            ("null", "invalid JSON body"),
            ("\"a\"", "invalid JSON body"),
            ("[1]", "invalid request"),
            ("[null]", "invalid request"),
            ("[[]]", "invalid request"),
            ("[[1, \"a\"]]", "invalid request"),
            ("[[[\"a\"]]]", "invalid request"),
            ("[{\"sql\": \"a\"}]", "unsupported type map[string]interface {}"),
            ("[[\"a\", {\"n\": {}}]]", "unsupported type map[string]interface {}"),
            ("[[\"a\", [256]]]", "unsupported type 256"),
            ("[[\"a\",\n [1, -1 ]]]", "unsupported type -1"),
            ("[[\"a\", [1.50]]]", "unsupported type 1.50"),
            ("[[\"a\", [\"b\"]]]", "unsupported type string"),
            ("[[\"a\", [true]]]", "unsupported type bool"),
            ("[[\"a\", [null]]]", "unsupported type <nil>"),
            ("[[\"a\", [[1]]]]", "unsupported type []interface {}"),
            ("[[\"a\", 1e400]]", "invalid number 1e400"),
            ("[[\"a\",\n\n -1E+99999999999999999999 ]]", "invalid number -1E+99999999999999999999"),
            ("[[\"a\", 01]]", "invalid JSON body"),
        ] {
            assert_eq!(error(body), text, "{body}");
        }
        assert_eq!(parse_statements(b"[\"\xff\"]"), Err(BadBody::InvalidJson));
    }

    #[test]
    fn deep_and_long_bodies_do_not_crash_the_parser() {
        let deep = format!("{}{}", "[".repeat(10_000), "]".repeat(10_000));
        assert_eq!(error(&deep), "invalid request");
        assert_eq!(error(&"[".repeat(1_000_000)), "invalid JSON body");
        let named = format!("[[\"a\", {}1{}]]", "{\"a\":".repeat(10_000), "}".repeat(10_000));
        assert_eq!(error(&named), "unsupported type map[string]interface {}");
        let long = format!("[\"{}\"]", "x".repeat(10_000_000));
        assert_eq!(parse_statements(long.as_bytes()).unwrap().0[0].sql.len(), 10_000_000);
    }
}
