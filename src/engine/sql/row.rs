//! Extracts the literals from a single-row INSERT, so that all rows of a dump can share one
//! compiled statement (see `engine::run::literals`).
//!
//! For example, `INSERT INTO t VALUES(1,'a')` becomes `INSERT INTO t VALUES(?,?)` with two
//! parameter values. The calls of `replace()` and `unistr()` with which dumps write line breaks
//! count as literals. For any other syntax these functions return `None`, and the statement is left
//! to SQLite's parser.

use std::borrow::Cow;

use super::class::StatementClass;
use super::lexer::{self, Kind, Tokens};
use crate::common::util::{hex, short_search};
use crate::replication::command::{Parameters, Statement, Value};

/// The maximum number of values that are parsed ahead of execution. They need 256 KiB in addition
/// to their text.
const READ_VALUES_MAX: usize = 8192;

/// A dump nests one `replace()` for line feeds and one for carriage returns.
const REPLACEMENTS_MAX: usize = 2;

/// The end of a shorter text is found faster without a call of `memchr`.
const SHORT_TEXT_BYTES: usize = 24;

/// The value of a literal. A text without escapes borrows from the SQL, because allocating each one
/// would take longer than inserting it.
#[derive(Debug, PartialEq)]
pub(in crate::engine) enum Literal<'t> {
    Null,
    Integer(i64),
    Real(f64),
    /// UTF-8, if the SQL is.
    Text(Cow<'t, [u8]>),
    Blob(Vec<u8>),
}

impl Literal<'_> {
    fn into_value(self) -> Option<Value> {
        Some(match self {
            Self::Null => Value::Null,
            Self::Integer(integer) => Value::Integer(integer),
            Self::Real(real) => Value::Real(real),
            Self::Text(text) => Value::Text(String::from_utf8(text.into_owned()).ok()?),
            Self::Blob(bytes) => Value::Blob(bytes),
        })
    }
}

/// What the value of a literal depends on.
#[derive(Clone, Copy)]
pub(in crate::engine) struct LiteralRules {
    /// Converts the text of a real number. It must round exactly as SQLite does.
    pub(in crate::engine) read_real: fn(&[u8]) -> Option<f64>,
    /// False if an extension may have redefined `char`, `replace` or `unistr`.
    pub(in crate::engine) knows_functions: bool,
}

/// Returns the same statement with a parameter in place of each literal.
pub(in crate::engine) fn with_parameters(sql: &str, rules: LiteralRules) -> Option<Statement> {
    let (head, row) = split_head(sql.trim_ascii_start())?;
    let mut values = Vec::with_capacity(8);
    let rest = read_row(row.as_bytes(), rules, &mut values)?;
    let sql = [head, "(", &"?,".repeat(values.len() - 1), "?)"].concat();
    let values = values.into_iter().map(Literal::into_value).collect::<Option<_>>()?;
    let parameters = Parameters::Positional(values);
    matches!(rest.trim_ascii(), b"" | b";").then_some(Statement { sql, parameters })
}

/// The common part of INSERTs that differ only in their literals.
#[derive(Clone, Copy)]
pub(in crate::engine) struct InsertTemplate<'s> {
    /// The text up to and including VALUES.
    head: &'s str,
    /// The parameters of one row, in parentheses.
    row: &'s str,
    pub(in crate::engine) columns: usize,
}

impl<'s> InsertTemplate<'s> {
    /// `sql` must come from [`with_parameters`].
    pub(in crate::engine) fn new(sql: &'s str) -> Self {
        let (head, row) = sql.split_at(sql.rfind('(').expect("it ends with a row of parameters"));
        Self { head, row, columns: row.len() / "?,".len() }
    }

    /// The table's name, unless the statement also specifies a schema or a conflict resolution.
    pub(in crate::engine) fn plain_table(self) -> Option<String> {
        let tokens: Vec<_> = lexer::non_blank(self.head).take(4).collect();
        let [verb, into, name, next] = tokens[..] else { return None };
        let is_plain = verb.is_word("INSERT") && into.is_word("INTO") && !next.is_sign(".");
        if is_plain { name.unquoted() } else { None }
    }

    /// The INSERT with parameters for this many rows.
    pub(in crate::engine) fn with_rows(self, count: usize) -> String {
        [self.head, &vec![self.row; count].join(",")].concat()
    }

    /// Parses the complete statements at the start of `text` that match this template, and appends
    /// their values to `values`. Returns their length in bytes.
    pub(in crate::engine) fn read_rows<'t>(
        self,
        text: &'t [u8],
        rules: LiteralRules,
        values: &mut Vec<Literal<'t>>,
    ) -> usize {
        let (mut rest, mut count) = (text, values.len());
        while count + self.columns <= READ_VALUES_MAX
            && let Some(row) = rest.trim_ascii_start().strip_prefix(self.head.as_bytes())
            && let Some([b';', tail @ ..]) = read_row(row, rules, values)
            && values.len() == count + self.columns
            && is_utf8(&row[..row.len() - tail.len()])
        {
            (rest, count) = (tail, values.len());
        }
        values.truncate(count);
        text.len() - rest.len()
    }
}

/// Unlike the standard library, `encoding_rs` uses vector instructions beyond ASCII.
fn is_utf8(text: &[u8]) -> bool {
    text.is_ascii() || encoding_rs::Encoding::utf8_valid_up_to(text) == text.len()
}

/// Reads literals in parentheses, and returns the text after them.
fn read_row<'t>(
    text: &'t [u8],
    rules: LiteralRules,
    values: &mut Vec<Literal<'t>>,
) -> Option<&'t [u8]> {
    let mut rest = text.trim_ascii_start().strip_prefix(b"(")?;
    loop {
        let after = read_literal(rest.trim_ascii_start(), rules, values)?;
        rest = match after.trim_ascii_start() {
            [b',', rest @ ..] => rest,
            [b')', rest @ ..] => return Some(rest),
            _ => return None,
        }
    }
}

/// Splits the statement after the keyword VALUES, if only a table and its columns come before it.
pub(in crate::engine) fn split_head(sql: &str) -> Option<(&str, &str)> {
    let mut length = 0;
    for token in Tokens::of(sql) {
        let is_plain = match token.kind {
            Kind::Blank => true,
            _ if length == 0 => StatementClass::for_keyword(token) == StatementClass::Insert,
            Kind::Word => !token.is_word("SELECT") && !token.is_word("WITH"),
            Kind::Quoted | Kind::Text => true,
            Kind::Sign => "(),.".contains(token.text),
            Kind::Value => false,
        };
        if !is_plain {
            return None;
        }
        length += token.text.len();
        if token.is_word("VALUES") {
            return if StatementClass::from_sql(sql) == StatementClass::Insert {
                Some(sql.split_at(length))
            } else {
                None
            };
        }
    }
    None
}

/// Appends a literal to `values`, and returns the text after it.
#[inline]
fn read_literal<'t>(
    sql: &'t [u8],
    rules: LiteralRules,
    values: &mut Vec<Literal<'t>>,
) -> Option<&'t [u8]> {
    // Most values are texts without escapes, and the general case would copy them.
    if let Some((text, rest)) = quoted(sql)
        && !rest.starts_with(b"'")
    {
        values.push(Literal::Text(text.into()));
        return Some(rest);
    }
    let text = |(text, rest)| (Literal::Text(Cow::Owned(text)), rest);
    let (value, rest) = match sql {
        [b'0'..=b'9', ..] | [b'-', b'0'..=b'9', ..] => number(sql, rules)?,
        [b'\'', ..] => text(string(sql)?),
        [b'r', ..] if rules.knows_functions => text(replaced(sql, REPLACEMENTS_MAX)?),
        [b'u', ..] if rules.knows_functions => text(unescaped(sql)?),
        [b'x' | b'X', rest @ ..] => {
            let (digits, rest) = quoted(rest)?;
            (Literal::Blob(hex::decode(str::from_utf8(digits).ok()?)?), rest)
        }
        _ => {
            let (word, rest) = sql.split_at_checked("NULL".len())?;
            word.eq_ignore_ascii_case(b"NULL").then_some((Literal::Null, rest))?
        }
    };
    values.push(value);
    Some(rest)
}

/// `sql` begins with a digit, or with a minus and a digit.
#[inline]
fn number(sql: &[u8], rules: LiteralRules) -> Option<(Literal<'_>, &[u8])> {
    let (sign, mut rest) = if let [b'-', rest @ ..] = sql { (-1, rest) } else { (1, sql) };
    let mut integer = Some(0_i64);
    while let [digit @ b'0'..=b'9', tail @ ..] = rest {
        let digit = sign * i64::from(digit - b'0');
        (integer, rest) = (integer.and_then(|n| n.checked_mul(10)?.checked_add(digit)), tail);
    }
    if let [b'.', fraction @ ..] = rest {
        (integer, rest) = (None, skip_digits(fraction));
    }
    if let [b'e' | b'E', b'+' | b'-', b'0'..=b'9', digits @ ..]
    | [b'e' | b'E', b'0'..=b'9', digits @ ..] = rest
    {
        (integer, rest) = (None, skip_digits(digits));
    }
    let value = match integer {
        Some(integer) => Literal::Integer(integer),
        None => Literal::Real((rules.read_real)(&sql[..sql.len() - rest.len()])?),
    };
    Some((value, rest))
}

fn skip_digits(mut text: &[u8]) -> &[u8] {
    while let [b'0'..=b'9', rest @ ..] = text {
        text = rest;
    }
    text
}

/// Reads from a quote to the next one. A NUL or a carriage return is left to `decoder`.
#[inline]
fn quoted(sql: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = sql.strip_prefix(b"'")?;
    let length = rest
        .first_chunk::<SHORT_TEXT_BYTES>()
        .and_then(|start| short_search::find_any([b'\'', 0, b'\r'], start))
        .or_else(|| memchr::memchr3(b'\'', 0, b'\r', rest))?;
    let (inside, rest) = rest.split_at(length);
    Some((inside, rest.strip_prefix(b"'")?))
}

fn string(sql: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let (_, mut rest) = quoted(sql)?;
    while let [b'\'', ..] = rest {
        rest = quoted(rest)?.1;
    }
    let text = &sql[1..sql.len() - rest.len() - 1];
    Some((decode(text.to_vec(), b'\'', &|_| Some((b'\'', 2)))?, rest))
}

/// Reads `replace('a\nb','\n',char(10))`, as `sqlite3` wrote it before version 3.50.
fn replaced(sql: &[u8], depth_max: usize) -> Option<(Vec<u8>, &[u8])> {
    let Some(rest) = sql.strip_prefix(b"replace(") else { return string(sql) };
    let (text, rest) = replaced(rest, depth_max.checked_sub(1)?)?;
    let (pattern, rest) = quoted(rest.strip_prefix(b",")?)?;
    let (byte, rest) = match rest.strip_prefix(b",")?.trim_ascii_start().split_first_chunk::<9>()? {
        (b"char(10))", rest) if pattern.is_ascii() => (b'\n', rest),
        (b"char(13))", rest) if pattern.is_ascii() => (b'\r', rest),
        _ => return None,
    };
    let marker = *pattern.first()?;
    let read =
        |at: &[u8]| Some(if at.starts_with(pattern) { (byte, pattern.len()) } else { (marker, 1) });
    Some((decode(text, marker, &read)?, rest))
}

/// Reads `unistr('a\u000ab')`, if only control characters and backslashes are escaped.
fn unescaped(sql: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let (text, rest) = string(sql.strip_prefix(b"unistr(")?)?;
    let read = |at: &[u8]| match *at {
        [_, b'\\', ..] => Some((b'\\', 2)),
        [_, b'u', b'0', b'0', high @ (b'0' | b'1'), low, ..] => {
            let byte = (high - b'0') * 16 + u8::try_from(char::from(low).to_digit(16)?).ok()?;
            (byte != 0).then_some((byte, 6))
        }
        _ => None,
    };
    Some((decode(text, b'\\', &read)?, rest.strip_prefix(b")")?))
}

/// Decodes the escape at the start of a text. Returns the resulting byte and the length of the
/// escape.
type ReadEscape<'r> = &'r dyn Fn(&[u8]) -> Option<(u8, usize)>;

/// Decodes the escapes in `text`, each of which begins with `marker`.
fn decode(mut text: Vec<u8>, marker: u8, read: ReadEscape<'_>) -> Option<Vec<u8>> {
    let (mut from, mut to) = (0, 0);
    while let Some(plain) = memchr::memchr(marker, &text[from..]) {
        let (byte, length) = read(&text[from + plain..])?;
        text.copy_within(from..from + plain, to);
        text[to + plain] = byte;
        (from, to) = (from + plain + length, to + plain + 1);
    }
    text.drain(to..from);
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: LiteralRules = LiteralRules {
        read_real: |text| str::from_utf8(text).ok()?.parse().ok(),
        knows_functions: true,
    };

    fn split(sql: &str) -> Option<Statement> {
        with_parameters(sql, RULES)
    }

    #[test]
    fn each_kind_of_literal_becomes_a_parameter() {
        let actual =
            split("\ninsert into \"a;b\"(x, y) values (null, -7,2.5e1, 'it''s', X'0aFF') ;\n");
        let values = vec![
            Value::Null,
            Value::Integer(-7),
            Value::Real(25.0),
            Value::Text("it's".to_owned()),
            Value::Blob(vec![10, 255]),
        ];
        let sql = "insert into \"a;b\"(x, y) values(?,?,?,?,?)".to_owned();
        assert_eq!(actual, Some(Statement { sql, parameters: Parameters::Positional(values) }));
    }

    #[test]
    fn only_complete_statements_that_match_the_template_are_read() {
        let like = |text: &[u8]| {
            let (sql, mut values) = (split("INSERT INTO t VALUES(1,2)").unwrap().sql, Vec::new());
            let length = InsertTemplate::new(&sql).read_rows(text, RULES, &mut values);
            assert_eq!(length == 0, values.is_empty());
            let values = values.into_iter().map(|value| value.into_value().unwrap()).collect();
            (length > 0)
                .then_some((length, Statement { sql, parameters: Parameters::Positional(values) }))
        };
        let next = "\r\nINSERT INTO t VALUES('a;''b', NULL);";
        assert_eq!(like(format!("{next} more").as_bytes()), Some(next.len()).zip(split(next)));
        assert!((0..next.len()).all(|length| like(&next.as_bytes()[..length]).is_none()));
        for row in [&b"(1);"[..], b"(1,2,3);", b"(1,2),(3,4);", b"(1,'\0');", b"(1,'\xff');"] {
            assert_eq!(like(&[b"INSERT INTO t VALUES", row].concat()), None, "{row:?}");
        }
        assert_eq!(like(b"INSERT INTO u VALUES(1,2);"), None);
    }

    #[test]
    fn the_line_breaks_of_dumps_are_literals_unless_an_extension_is_loaded() {
        let plain = Parameters::Positional(vec![Value::Text("a'\r\n\\".to_owned())]);
        for call in [
            r"replace(replace('a''\r\n\','\r',char(13)),'\n', char(10))",
            r"unistr('a''\u000d\u000a\\')",
        ] {
            let sql = format!("INSERT INTO t VALUES({call})");
            assert_eq!(split(&sql).unwrap().parameters, plain);
            assert_eq!(
                with_parameters(&sql, LiteralRules { knows_functions: false, ..RULES }),
                None
            );
        }
    }

    #[test]
    fn other_syntax_is_left_to_sqlite() {
        let rows =
            "1+1 1-1 1e 1.2.3 0x10 1_000 --1 -'1' nullif(1,2) x'0' x'gg' 'a''b ? 1),(2 \u{e9}";
        for row in rows.split(' ').chain(["", "1,", "'a' 'b'", "1); DELETE FROM t; --"]) {
            assert_eq!(split(&format!("INSERT INTO t VALUES({row})")), None, "{row}");
        }
        for sql in [
            "VALUES(1)",
            "/**/ EXPLAIN INSERT INTO t VALUES(1)",
            "INSERT INTO t VALUES(1) RETURNING *",
            "INSERT INTO t SELECT a FROM u UNION VALUES(1)",
            "INSERT INTO t DEFAULT VALUES; VALUES(1)",
            "INSERT INTO t VALUES('",
        ] {
            assert_eq!(split(sql), None, "{sql}");
        }
    }
}
