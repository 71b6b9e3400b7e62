//! Takes the literals out of an INSERT of one row, so that the rows of a dump share one compiled
//! statement. Anything but plain literals stays with SQLite's parser.

use super::class::StatementClass;
use super::lexer::{self, Kind, Tokens};
use crate::command::{Parameters, Statement, Value};
use crate::util::hex;

/// The most values that are read ahead of their statements. They take 256 KiB beside their text.
const READ_VALUES_MAX: usize = 8192;

/// Converts the text of a real. Only SQLite knows how it rounds.
pub(in crate::db) type ReadReal<'a> = &'a dyn Fn(&str) -> Option<f64>;

/// Returns the same statement with a parameter in place of each literal.
pub(in crate::db) fn with_parameters(sql: &str, read_real: ReadReal<'_>) -> Option<Statement> {
    let (head, row) = split_head(sql.trim_ascii_start())?;
    let mut values = Vec::with_capacity(8);
    let rest = read_row(row.as_bytes(), read_real, &mut values)?;
    let sql = [head, "(", &"?,".repeat(values.len() - 1), "?)"].concat();
    let parameters = Parameters::Positional(values);
    matches!(rest.trim_ascii(), b"" | b";").then_some(Statement { sql, parameters })
}

/// The common part of INSERTs that differ only in their literals.
#[derive(Clone, Copy)]
pub(in crate::db) struct InsertTemplate<'s> {
    head: &'s str,
    /// The parameters of one row, in parentheses.
    row: &'s str,
    pub(in crate::db) columns: usize,
}

impl<'s> InsertTemplate<'s> {
    /// `sql` must come from [`with_parameters`].
    pub(in crate::db) fn of(sql: &'s str) -> Self {
        let (head, row) = sql.split_at(sql.rfind('(').expect("it ends with a row of parameters"));
        Self { head, row, columns: row.len() / "?,".len() }
    }

    /// The table's name, unless the statement also names a schema or a way to resolve conflicts.
    pub(in crate::db) fn plain_table(self) -> Option<String> {
        let tokens: Vec<_> = lexer::non_blank(self.head).take(4).collect();
        let [verb, into, name, next] = tokens[..] else { return None };
        let is_plain = verb.is_word("INSERT") && into.is_word("INTO") && !next.is_sign(".");
        if is_plain { name.unquoted() } else { None }
    }

    /// The INSERT with parameters for this many rows.
    pub(in crate::db) fn with_rows(self, count: usize) -> String {
        [self.head, &vec![self.row; count].join(",")].concat()
    }

    /// Adds the values of the whole statements of this shape that begin `text`. Returns how many
    /// bytes they take.
    pub(in crate::db) fn read_rows(
        self,
        text: &[u8],
        real: ReadReal<'_>,
        values: &mut Vec<Value>,
    ) -> usize {
        let (mut rest, mut count) = (text, values.len());
        while count + self.columns <= READ_VALUES_MAX
            && let Some(row) = rest.trim_ascii_start().strip_prefix(self.head.as_bytes())
            && let Some([b';', behind @ ..]) = read_row(row, real, values)
            && values.len() == count + self.columns
        {
            (rest, count) = (behind, values.len());
        }
        values.truncate(count);
        text.len() - rest.len()
    }
}

/// Reads literals in parentheses, and returns the text behind them.
fn read_row<'t>(text: &'t [u8], real: ReadReal<'_>, values: &mut Vec<Value>) -> Option<&'t [u8]> {
    let mut rest = text.trim_ascii_start().strip_prefix(b"(")?;
    loop {
        let (value, after) = literal(rest.trim_ascii_start(), real)?;
        values.push(value);
        rest = match after.trim_ascii_start() {
            [b',', rest @ ..] => rest,
            [b')', rest @ ..] => return Some(rest),
            _ => return None,
        }
    }
}

/// Splits behind the keyword VALUES, if only a table and its columns come before it.
fn split_head(sql: &str) -> Option<(&str, &str)> {
    let mut length = 0;
    for token in Tokens::of(sql) {
        let is_plain = match token.kind {
            Kind::Blank => true,
            _ if length == 0 => StatementClass::of_keyword(token) == StatementClass::Insert,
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
            return if StatementClass::of(sql) == StatementClass::Insert {
                Some(sql.split_at(length))
            } else {
                None
            };
        }
    }
    None
}

/// Reads a literal, and returns it with the text behind it.
fn literal<'t>(sql: &'t [u8], read_real: ReadReal<'_>) -> Option<(Value, &'t [u8])> {
    let quoted = |rest: &'t [u8]| {
        let (inside, rest) = rest.split_at(memchr::memchr2(b'\'', 0, rest)?);
        str::from_utf8(inside).ok().zip(rest.strip_prefix(b"'"))
    };
    match sql {
        [b'\'', rest @ ..] => {
            let (mut text, mut rest) = quoted(rest).map(|(text, rest)| (text.to_owned(), rest))?;
            while let Some(more) = rest.strip_prefix(b"'") {
                let (part, behind) = quoted(more)?;
                text.extend(["'", part]);
                rest = behind;
            }
            Some((Value::Text(text), rest))
        }
        [b'x' | b'X', b'\'', rest @ ..] => {
            let (digits, rest) = quoted(rest)?;
            Some((Value::Blob(hex::decode(digits)?), rest))
        }
        _ if let Some((number, rest)) = short_integer(sql) => Some((Value::Integer(number), rest)),
        [b'0'..=b'9', ..] | [b'-', b'0'..=b'9', ..] => {
            let is_part =
                |byte: &&u8| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-');
            let (number, rest) = sql.split_at(sql.iter().take_while(is_part).count());
            let number = str::from_utf8(number).ok()?;
            // Of these signs, Rust accepts the same numbers as SQLite.
            let real = || number.parse::<f64>().ok().and_then(|_| read_real(number));
            let value = number.parse().map(Value::Integer).ok().or_else(|| real().map(Value::Real));
            Some((value?, rest))
        }
        _ => {
            let (word, rest) = sql.split_at_checked("NULL".len())?;
            word.eq_ignore_ascii_case(b"NULL").then_some((Value::Null, rest))
        }
    }
}

/// Reads the usual value in one pass: up to 18 digits, which cannot overflow, before `,` or `)`.
fn short_integer(sql: &[u8]) -> Option<(i64, &[u8])> {
    let mut number = 0;
    for (at, byte) in sql.iter().enumerate() {
        match byte {
            b'0'..=b'9' if at < 18 => number = number * 10 + i64::from(byte - b'0'),
            b',' | b')' if at > 0 => return Some((number, &sql[at..])),
            _ => break,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(sql: &str) -> Option<Statement> {
        with_parameters(sql, &|text| text.parse().ok())
    }

    #[test]
    fn each_kind_of_literal_becomes_a_parameter() {
        let found =
            split("\ninsert into \"a;b\"(x, y) values (null, -7,2.5e1, 'it''s', X'0aFF') ;\n");
        let values = vec![
            Value::Null,
            Value::Integer(-7),
            Value::Real(25.0),
            Value::Text("it's".to_owned()),
            Value::Blob(vec![10, 255]),
        ];
        let sql = "insert into \"a;b\"(x, y) values(?,?,?,?,?)".to_owned();
        assert_eq!(found, Some(Statement { sql, parameters: Parameters::Positional(values) }));
    }

    #[test]
    fn only_a_whole_statement_of_the_same_shape_is_read_like_a_row() {
        let like = |text: &[u8]| {
            let (sql, mut values) = (split("INSERT INTO t VALUES(1,2)").unwrap().sql, Vec::new());
            let length = InsertTemplate::of(&sql).read_rows(text, &|_| None, &mut values);
            assert_eq!(length == 0, values.is_empty());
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
    fn all_else_is_left_to_sqlite() {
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
