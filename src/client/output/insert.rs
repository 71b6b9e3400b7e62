//! Writes rows as INSERT statements.
//!
//! Literals are written as in a dump, so that `sqlite3` reads them the same way.

use std::io::{self, Write};

use super::cell::CellValue;
use super::{RowStyle, write_rows};
use crate::client::sender::results::Rows;
use crate::engine::export::dump::literal;

pub(super) fn write(output: &mut dyn Write, style: &RowStyle, rows: &Rows<'_>) -> io::Result<()> {
    let head =
        insert_head(&style.table, if style.headers == Some(true) { &rows.columns } else { &[] });
    write_rows(output, rows, |out, row, _| {
        out.extend_from_slice(&head);
        for (index, raw) in row.iter().enumerate() {
            out.extend_from_slice(if index == 0 { b"" } else { b"," });
            let cell = CellValue::from_json(raw);
            match as_real(&cell) {
                Some(real) => literal::push_real(out, real),
                None => cell.push_literal(out),
            }
        }
        out.extend_from_slice(b");\n");
    })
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

fn as_real(cell: &CellValue<'_>) -> Option<f64> {
    match cell {
        CellValue::Number(digits) if digits.parse::<i64>().is_err() => digits.parse().ok(),
        _ => None,
    }
}
