//! `generate_series(START, STOP, STEP)` of the `sqlite3` shell (SQLite: series.html).
//!
//! rusqlite's module of this name differs: it has no rows for `(10, 1, -1)`, and it overflows.

#![allow(unsafe_code, reason = "rusqlite's traits demand that SQLite's struct comes first")]

use std::borrow::Cow;
use std::ffi::{CStr, c_int};

use rusqlite::types::ValueRef;
use rusqlite::vtab::{
    Context, Filters, IndexConstraintOp, IndexInfo, Module, VTab, VTabConfig, VTabConnection,
    VTabCursor,
};
use rusqlite::{Connection, Error, Result, ffi};

/// The values of absent arguments. START has none.
const DEFAULTS: [i64; 3] = [0, 0xffff_ffff, 1];

const NO_START: &str = "first argument to \"generate_series()\" missing or unusable";

pub(super) fn install(connection: &Connection) -> Result<()> {
    const MODULE: Module<'_, SeriesTable> = Module::eponymous_only_module();
    connection.create_module(c"generate_series", &MODULE, None::<()>)
}

#[repr(C)]
struct SeriesTable(ffi::sqlite3_vtab);

// SAFETY: the struct is `repr(C)` and begins with SQLite's.
unsafe impl VTab<'_> for SeriesTable {
    type Aux = ();
    type Cursor = Cursor;

    fn connect(
        connection: &mut VTabConnection,
        _: Option<&()>,
        _: &[u8],
        _: &[u8],
        _: &[u8],
        _: &[&[u8]],
    ) -> Result<(Cow<'static, CStr>, Self)> {
        connection.config(VTabConfig::Innocuous)?;
        let columns = c"CREATE TABLE x(value, start HIDDEN, stop HIDDEN, step HIDDEN)";
        Ok((columns.into(), Self(ffi::sqlite3_vtab::default())))
    }

    /// The plan's number has one bit for each argument that is given.
    fn best_index(&self, plan: &mut IndexInfo) -> Result<bool> {
        let (mut given, mut count) = (0, 0);
        for column in 1..=3 {
            let equals = IndexConstraintOp::SQLITE_INDEX_CONSTRAINT_EQ;
            let found: Vec<(usize, bool)> = plan
                .constraints()
                .enumerate()
                .filter(|(_, one)| one.column() == column && one.operator() == equals)
                .map(|(place, one)| (place, one.is_usable()))
                .collect();
            match found.iter().find(|(_, is_usable)| *is_usable) {
                Some((place, _)) => {
                    count += 1;
                    given |= 1 << (column - 1);
                    let mut usage = plan.constraint_usage(*place);
                    usage.set_argv_index(count);
                    usage.set_omit(true);
                }
                // The argument comes from a table that this plan reads later.
                None if !found.is_empty() => return Ok(false),
                None if column == 1 => return Err(Error::ModuleError(NO_START.to_owned())),
                None => {}
            }
        }
        plan.set_idx_num(given);
        if given & 2 != 0 {
            plan.set_estimated_cost(1.0);
            plan.set_estimated_rows(1000);
        }
        Ok(true)
    }

    fn open(&mut self) -> Result<Cursor> {
        Ok(Cursor::default())
    }
}

#[derive(Default)]
#[repr(C)]
struct Cursor {
    base: ffi::sqlite3_vtab_cursor,
    arguments: [i64; 3],
    /// `None` at the end.
    value: Option<i64>,
}

impl Cursor {
    fn move_to(&mut self, value: Option<i64>) {
        let [_, stop, step] = self.arguments;
        self.value = value.filter(|value| if step < 0 { *value >= stop } else { *value <= stop });
    }
}

// SAFETY: as for `SeriesTable`.
unsafe impl VTabCursor for Cursor {
    fn filter(&mut self, given: c_int, _: Option<&str>, values: &Filters<'_>) -> Result<()> {
        (self.arguments, self.value) = (DEFAULTS, None);
        for (place, value) in (0..3).filter(|place| given & (1 << place) != 0).zip(values.iter()) {
            let Some(value) = integer(value) else { return Ok(()) };
            self.arguments[place] = value;
        }
        if self.arguments[2] == 0 {
            self.arguments[2] = 1;
        }
        self.move_to(Some(self.arguments[0]));
        Ok(())
    }

    fn next(&mut self) -> Result<()> {
        self.move_to(self.value.and_then(|value| value.checked_add(self.arguments[2])));
        Ok(())
    }

    fn eof(&self) -> bool {
        self.value.is_none()
    }

    fn column(&self, context: &mut Context, column: c_int) -> Result<()> {
        let argument = usize::try_from(column - 1).ok().map(|place| self.arguments[place]);
        context.set_result(argument.or(self.value))
    }

    fn rowid(&self) -> Result<i64> {
        Ok(self.value.unwrap_or(0))
    }
}

/// Converts as `CAST(value AS INTEGER)` does.
fn integer(value: ValueRef<'_>) -> Option<i64> {
    match value {
        ValueRef::Null => None,
        ValueRef::Integer(integer) => Some(integer),
        #[expect(clippy::cast_possible_truncation, reason = "saturates, as SQLite does")]
        ValueRef::Real(real) => Some(real as i64),
        ValueRef::Text(text) | ValueRef::Blob(text) => {
            let (sign, digits) = match text.trim_ascii_start() {
                [b'-', digits @ ..] => (-1, digits),
                [b'+', digits @ ..] | digits => (1, digits),
            };
            let digits = digits.iter().take_while(|byte| byte.is_ascii_digit());
            let add = |sum: i64, digit: &u8| {
                sum.saturating_mul(10).saturating_add(sign * i64::from(digit - b'0'))
            };
            Some(digits.fold(0, add))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rows_are_those_of_the_shell() {
        let connection = Connection::open_in_memory().unwrap();
        install(&connection).unwrap();
        let values = |from: &str| {
            let sql = format!("SELECT coalesce(group_concat(value), '') FROM ({from})");
            connection.query_row(&sql, [], |row| row.get::<_, String>(0))
        };
        for (arguments, expected) in [
            ("(1, 3)", "1,2,3"),
            ("(0, 11, 5)", "0,5,10"),
            ("(10, 1, -4)", "10,6,2"),
            ("(1, 10, -1)", ""),
            ("(1, 2, 0)", "1,2"),
            ("('-1x', 1.9)", "-1,0,1"),
            ("(1, NULL)", ""),
            ("(5) LIMIT 2", "5,6"),
            ("(9223372036854775806, 9223372036854775807, 2)", "9223372036854775806"),
            ("(1, 3) ORDER BY value DESC", "3,2,1"),
            (" WHERE start = 1 AND stop = 5 AND step = 2", "1,3,5"),
        ] {
            let found = values(&format!("SELECT value FROM generate_series{arguments}"));
            assert_eq!(found.unwrap(), expected, "{arguments}");
        }
        let nested = "SELECT b.value FROM generate_series(1, a.value) b, generate_series(1, 2) a";
        assert_eq!(values(nested).unwrap(), "1,1,2");
        assert_eq!(values("SELECT * FROM generate_series").unwrap_err().to_string(), NO_START);
    }
}
