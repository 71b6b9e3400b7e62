//! Takes the literals out of an INSERT of one row, so that the rows of a dump share one compiled
//! statement. Anything but plain literals stays with SQLite's parser.

use super::class::Class;
use super::lexer::{Kind, Tokens};
use crate::command::{Parameters, Statement, Value};
use crate::hex;

/// Converts the text of a real. Only SQLite knows how it rounds.
pub(in crate::db) type ReadReal<'a> = &'a dyn Fn(&str) -> Option<f64>;

/// Returns the same statement with a parameter in place of each literal.
pub(in crate::db) fn with_parameters(sql: &str, read_real: ReadReal<'_>) -> Option<Statement> {
    let (head, row) = split_head(sql.trim_ascii_start())?;
    let mut rest = row.trim_ascii_start().strip_prefix('(')?;
    let (mut shape, mut values) = (String::with_capacity(sql.len()), Vec::with_capacity(8));
    shape.extend([head, "("]);
    loop {
        let (value, after) = literal(rest.trim_ascii_start(), read_real)?;
        let (sign, after) = after.trim_ascii_start().split_at_checked(1)?;
        values.push(value);
        shape.extend(["?", sign]);
        rest = after;
        match sign {
            "," => {}
            ")" => break,
            _ => return None,
        }
    }
    let parameters = Parameters::Positional(values);
    matches!(rest.trim_ascii(), "" | ";").then_some(Statement { sql: shape, parameters })
}

/// Splits behind the keyword VALUES, if only a table and its columns come before it.
fn split_head(sql: &str) -> Option<(&str, &str)> {
    let mut length = 0;
    for token in Tokens::of(sql) {
        let is_plain = match token.kind {
            Kind::Blank => true,
            _ if length == 0 => Class::of_keyword(token) == Class::Insert,
            Kind::Word => !token.is_word("SELECT") && !token.is_word("WITH"),
            Kind::Quoted | Kind::Text => true,
            Kind::Sign => "(),.".contains(token.text),
            Kind::Value => false,
        };
        length += Some(token.text.len()).filter(|_| is_plain)?;
        if token.is_word("VALUES") {
            return Some(sql.split_at(length)).filter(|_| Class::of(sql) == Class::Insert);
        }
    }
    None
}

/// Reads a literal, and returns it with the text behind it.
fn literal<'s>(sql: &'s str, read_real: ReadReal<'_>) -> Option<(Value, &'s str)> {
    match sql.as_bytes() {
        [b'\'', ..] => {
            // A text without its closing quote leaves nothing behind it, and so ends no row.
            let token = Tokens::of(sql).next()?;
            let text = token.text.get(1..token.text.len() - 1)?;
            let text = if text.contains('\'') { text.replace("''", "'") } else { text.to_owned() };
            Some((Value::Text(text), &sql[token.text.len()..]))
        }
        [b'x' | b'X', b'\'', ..] => {
            let (digits, rest) = sql[2..].split_once('\'')?;
            Some((Value::Blob(hex::decode(digits)?), rest))
        }
        [b'0'..=b'9', ..] | [b'-', b'0'..=b'9', ..] => {
            let is_part =
                |byte: &u8| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-');
            let (number, rest) = sql.split_at(sql.bytes().take_while(is_part).count());
            // Of these signs, Rust accepts the same numbers as SQLite.
            let real = || number.parse::<f64>().ok().and_then(|_| read_real(number));
            let value = number.parse().map(Value::Integer).ok().or_else(|| real().map(Value::Real));
            Some((value?, rest))
        }
        _ => {
            let (word, rest) = sql.split_at_checked("NULL".len())?;
            word.eq_ignore_ascii_case("NULL").then_some((Value::Null, rest))
        }
    }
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
