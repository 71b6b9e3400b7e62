//! Writes rows as INSERT statements.
//!
//! Literals are written as in a dump, so that `sqlite3` reads them the same way. An older server
//! returns infinity as a string. In that case the column's type decides whether the value is a
//! number.

use std::io::{self, Write};

use super::RowStyle;
use super::cell::CellValue;
use crate::client::results::Rows;
use crate::engine::db::dump::literal;

/// How far a decimal may be from the float that it represents, as a fraction of the gap between
/// adjacent floats. At 0.5 it would be read as the neighbouring float, and `sqlite3` 3.40 parses
/// decimals with an error of a few thousandths of that gap.
const DISTANCE_MAX: f64 = 0.495;

/// The number of decimal places used to measure that distance: more than the 16 of a float, but few
/// enough to fit a `u128`.
const MEASURED_DECIMALS: usize = 24;

pub(super) fn write(output: &mut dyn Write, style: &RowStyle, rows: &Rows<'_>) -> io::Result<()> {
    let head =
        insert_head(&style.table, if style.headers == Some(true) { &rows.columns } else { &[] });
    let may_be_infinite: Vec<bool> =
        rows.types.iter().map(|kind| !rows.is_lossless && is_real(kind)).collect();
    let mut statement = Vec::new();
    for row in rows.values.iter() {
        statement.clear();
        statement.extend_from_slice(&head);
        for (index, raw) in row.iter().enumerate() {
            statement.extend_from_slice(if index == 0 { b"" } else { b"," });
            let has_text_infinity = may_be_infinite.get(index) == Some(&true);
            let cell = match raw.get() {
                "\"Infinity\"" if has_text_infinity => CellValue::Number("9.0e+999"),
                "\"-Infinity\"" if has_text_infinity => CellValue::Number("-9.0e+999"),
                _ => CellValue::from_json(raw),
            };
            match lengthened(&cell) {
                Some(digits) => statement.extend_from_slice(digits.as_bytes()),
                None => cell.push_literal(&mut statement),
            }
        }
        statement.extend_from_slice(b");\n");
        output.write_all(&statement)?;
    }
    Ok(())
}

/// Returns the start of a statement, such as `INSERT INTO "t"("a","b") VALUES(`.
pub(in crate::client) fn insert_head(table: &str, columns: &[String]) -> Vec<u8> {
    let mut head = b"INSERT INTO ".to_vec();
    literal::push_name(&mut head, table);
    for (index, name) in columns.iter().enumerate() {
        head.push(if index == 0 { b'(' } else { b',' });
        literal::push_name(&mut head, name);
    }
    head.extend_from_slice(if columns.is_empty() { b" VALUES(" } else { b") VALUES(" });
    head
}

/// Returns a 17-digit form of a float whose shortest form an older `sqlite3` might parse as the
/// neighbouring float. Returns `None` for all other values.
fn lengthened(cell: &CellValue<'_>) -> Option<String> {
    let CellValue::Number(digits) = cell else { return None };
    if digits.parse::<i64>().is_ok() {
        return None;
    }
    let real: f64 = digits.parse().ok()?;
    let size = real.abs();
    let scaled = |text: String| {
        let digits = text.split_once('e')?.0.replace('.', "");
        format!("{digits:0<width$}", width = MEASURED_DECIMALS + 1).parse::<u128>().ok()
    };
    let (short, long) =
        (scaled(format!("{size:e}"))?, scaled(format!("{size:.MEASURED_DECIMALS$e}"))?);
    let step = (size - size.next_down()) / size;
    (short.abs_diff(long) as f64 > long as f64 * step * DISTANCE_MAX)
        .then(|| format!("{real:.16e}"))
}

/// Whether a declared type has REAL affinity (SQLite: datatype3.html, section 3.1).
fn is_real(kind: &str) -> bool {
    let has = |words: &[&str]| words.iter().any(|word| kind.contains(word));
    has(&["real", "floa", "doub"]) && !has(&["int", "char", "clob", "text", "blob"])
}
