//! The table-valued function `generate_series(START, STOP, STEP)`, compatible with that of the
//! `sqlite3` shell (SQLite: series.html).
//!
//! The module of this name in rusqlite is not used, because it returns no rows for `(10, 1, -1)`,
//! and it overflows.
//!
//! `best_index` passes the arguments, any bounds on `value` and the OFFSET to the cursor, which
//! computes the first row and the row count directly. The plan's index string has one letter for
//! each such input, and its index number gives the order of the rows.

#![allow(unsafe_code, reason = "rusqlite's traits demand that SQLite's struct comes first")]

use std::borrow::Cow;
use std::ffi::{CStr, c_int};

use rusqlite::types::ValueRef;
use rusqlite::vtab::{
    Context, Filters, IndexConstraint, IndexConstraintOp, IndexInfo, Module, VTab, VTabConfig,
    VTabConnection, VTabCursor,
};
use rusqlite::{Connection, Error, Result, ffi};

/// Where a series without STOP ends.
const DEFAULT_STOP: i64 = 0xffff_ffff;

/// Real bounds are clamped to this. It exceeds every 64-bit integer, and sums of it cannot
/// overflow.
const BOUND_MAX: f64 = 1e20;

/// A plan's index number is the sign of the order that it promises, or 0 for no order.
const ASCENDING: c_int = 1;
const DESCENDING: c_int = -1;

const NO_START: &str = "first argument to \"generate_series()\" missing or unusable";

pub(super) fn install(connection: &Connection) -> Result<()> {
    const MODULE: Module<SeriesTable> = Module::eponymous_only_module();
    connection.create_module(c"generate_series", &MODULE, None::<()>)
}

/// The meaning of a value that SQLite passes to the cursor. A plan's index string has one letter
/// for each value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SeriesInput {
    Start,
    Stop,
    Step,
    Equal,
    Above,
    AtLeast,
    Below,
    AtMost,
    Offset,
}

impl SeriesInput {
    const ALL: [Self; 9] = [
        Self::Start,
        Self::Stop,
        Self::Step,
        Self::Equal,
        Self::Above,
        Self::AtLeast,
        Self::Below,
        Self::AtMost,
        Self::Offset,
    ];

    /// Classifies a constraint. The rowid, which is column -1, is an alias of `value`.
    fn from_constraint(constraint: &IndexConstraint<'_>) -> Option<Self> {
        use IndexConstraintOp as Op;
        Some(match (constraint.column(), constraint.operator()) {
            (_, Op::SQLITE_INDEX_CONSTRAINT_OFFSET) => Self::Offset,
            (1, Op::SQLITE_INDEX_CONSTRAINT_EQ) => Self::Start,
            (2, Op::SQLITE_INDEX_CONSTRAINT_EQ) => Self::Stop,
            (3, Op::SQLITE_INDEX_CONSTRAINT_EQ) => Self::Step,
            (..=0, Op::SQLITE_INDEX_CONSTRAINT_EQ | Op::SQLITE_INDEX_CONSTRAINT_IS) => Self::Equal,
            (..=0, Op::SQLITE_INDEX_CONSTRAINT_GT) => Self::Above,
            (..=0, Op::SQLITE_INDEX_CONSTRAINT_GE) => Self::AtLeast,
            (..=0, Op::SQLITE_INDEX_CONSTRAINT_LT) => Self::Below,
            (..=0, Op::SQLITE_INDEX_CONSTRAINT_LE) => Self::AtMost,
            _ => return None,
        })
    }

    fn letter(self) -> char {
        char::from(b'a' + self as u8)
    }

    fn from_letter(letter: char) -> Option<Self> {
        Self::ALL.into_iter().find(|input| input.letter() == letter)
    }

    fn is_argument(self) -> bool {
        matches!(self, Self::Start | Self::Stop | Self::Step)
    }

    fn gives_start(self) -> bool {
        matches!(self, Self::Start | Self::Equal | Self::Above | Self::AtLeast)
    }

    fn gives_end(self) -> bool {
        matches!(self, Self::Stop | Self::Equal | Self::Below | Self::AtMost)
    }
}

#[repr(C)]
struct SeriesTable(ffi::sqlite3_vtab);

// SAFETY: only SQLite uses the pointers in its struct, on the thread that has the connection.
unsafe impl Send for SeriesTable {}

// SAFETY: the struct is `repr(C)` and begins with SQLite's.
unsafe impl VTab for SeriesTable {
    type Aux = ();
    type Cursor<'t> = Cursor;

    fn connect(
        connection: &mut VTabConnection,
        _: Option<&()>,
        _: &str,
        _: &str,
        _: &str,
        _: &[&str],
    ) -> Result<(Cow<'static, CStr>, Self)> {
        connection.config(VTabConfig::Innocuous)?;
        let columns = c"CREATE TABLE x(value, start HIDDEN, stop HIDDEN, step HIDDEN)";
        Ok((columns.into(), Self(ffi::sqlite3_vtab::default())))
    }

    fn best_index(&self, plan: &mut IndexInfo) -> Result<bool> {
        let order = match plan.order_bys().next() {
            Some(term) if term.column() > 0 => 0,
            Some(term) if term.is_order_by_desc() => DESCENDING,
            Some(_) => ASCENDING,
            None => 0,
        };
        // The cursor may skip rows only if SQLite neither filters nor sorts them afterwards.
        let mut may_skip = order != 0 || plan.num_of_order_by() == 0;
        let (mut used, mut unusable) = (Vec::new(), Vec::new());
        for (index, constraint) in plan.constraints().enumerate() {
            match SeriesInput::from_constraint(&constraint) {
                Some(input) if !constraint.is_usable() => unusable.push(input),
                Some(input)
                    if !input.is_argument() || used.iter().all(|(_, seen)| *seen != input) =>
                {
                    used.push((index, input));
                }
                _ => {
                    may_skip &=
                        constraint.operator() == IndexConstraintOp::SQLITE_INDEX_CONSTRAINT_LIMIT;
                }
            }
        }
        used.retain(|(_, input)| *input != SeriesInput::Offset || may_skip && unusable.is_empty());
        let (indexes, used): (Vec<usize>, Vec<SeriesInput>) = used.into_iter().unzip();
        let has_start = used.iter().any(|input| input.gives_start());
        // Reject the plan, because an input comes from a table that it reads later.
        if unusable.iter().any(|input| {
            input.is_argument() && !used.contains(input) || input.gives_start() && !has_start
        }) {
            return Ok(false);
        }
        if !has_start {
            return Err(Error::ModuleError(NO_START.to_owned()));
        }
        for (number, index) in (1..).zip(indexes) {
            let mut usage = plan.constraint_usage(index);
            usage.set_argv_index(number);
            usage.set_omit(true);
        }
        plan.set_idx_str(&used.iter().map(|input| input.letter()).collect::<String>())?;
        plan.set_idx_num(order);
        // No two values are equal, so further ORDER BY terms change nothing.
        plan.set_order_by_consumed(order != 0);
        if used.iter().any(|input| input.gives_end()) {
            plan.set_estimated_cost(1.0);
            plan.set_estimated_rows(1000);
        }
        Ok(true)
    }

    fn open(&self) -> Result<Cursor> {
        Ok(Cursor::default())
    }
}

#[derive(Default)]
#[repr(C)]
struct Cursor {
    base: ffi::sqlite3_vtab_cursor,
    series: SeriesRows,
}

/// The remaining rows. The fields are `i128`, because the distance between two rows may need more
/// than 64 bits.
#[derive(Default)]
struct SeriesRows {
    /// START, STOP and STEP, for the hidden columns.
    arguments: [i64; 3],
    value: i128,
    step: i128,
    count: i128,
}

impl SeriesRows {
    /// Returns `None` if an input is NULL.
    fn new(inputs: &[(SeriesInput, ValueRef<'_>)], order: c_int) -> Option<Self> {
        let (mut start, mut stop, mut step, mut offset) = (None, None, None, 0);
        let (mut low, mut high) = (i128::from(i64::MIN), i128::from(i64::MAX));
        for &(input, value) in inputs {
            let (floor, ceiling) = neighbours(value)?;
            match input {
                SeriesInput::Start => start = integer(value),
                SeriesInput::Stop => stop = integer(value),
                SeriesInput::Step => step = integer(value),
                SeriesInput::Equal => (low, high) = (low.max(ceiling), high.min(floor)),
                SeriesInput::Above => low = low.max(floor + 1),
                SeriesInput::AtLeast => low = low.max(ceiling),
                SeriesInput::Below => high = high.min(ceiling - 1),
                SeriesInput::AtMost => high = high.min(floor),
                SeriesInput::Offset => offset = floor.max(0),
            }
        }
        // Without STEP, a bound on `value` replaces an absent START or STOP.
        let has_end = inputs.iter().any(|(input, _)| input.gives_end());
        let arguments = [
            start.unwrap_or(if step.is_none() { i64::MIN } else { 0 }),
            stop.unwrap_or(if step.is_none() && has_end { i64::MAX } else { DEFAULT_STOP }),
            step.filter(|step| *step != 0).unwrap_or(1),
        ];
        let [start, stop, step] = arguments.map(i128::from);
        let (from, to) = if step > 0 { (start, stop) } else { (stop, start) };
        let (low, high, distance) = (low.max(from), high.min(to), step.abs());
        let least = low + (start - low).rem_euclid(distance);
        let greatest = high - (high - start).rem_euclid(distance);
        let count = ((greatest - least) / distance + 1).max(0);
        let ascends = if order == 0 { step > 0 } else { order == ASCENDING };
        let (value, step) = if ascends { (least, distance) } else { (greatest, -distance) };
        let skipped = offset.min(count);
        Some(Self { arguments, value: value + skipped * step, step, count: count - skipped })
    }
}

// SAFETY: as for `SeriesTable`.
unsafe impl VTabCursor for Cursor {
    fn filter(&mut self, order: c_int, letters: Option<&CStr>, values: &Filters<'_>) -> Result<()> {
        let inputs = letters.unwrap_or_default().to_bytes().iter().copied().map(char::from);
        let inputs: Vec<_> =
            inputs.filter_map(SeriesInput::from_letter).zip(values.iter()).collect();
        self.series = SeriesRows::new(&inputs, order).unwrap_or_default();
        Ok(())
    }

    fn next(&mut self) -> Result<()> {
        self.series.value += self.series.step;
        self.series.count -= 1;
        Ok(())
    }

    fn eof(&self) -> bool {
        self.series.count <= 0
    }

    fn column(&self, context: &mut Context, column: c_int) -> Result<()> {
        let argument = usize::try_from(column - 1).map(|index| self.series.arguments[index]);
        context.set_result(argument.or_else(|_| self.rowid())?)
    }

    fn rowid(&self) -> Result<i64> {
        Ok(self.series.value.try_into().unwrap_or(0))
    }
}

/// The floor and the ceiling of a bound. As in the shell, a text counts as the number at its start.
#[expect(clippy::cast_possible_truncation, reason = "they are whole numbers within the range")]
fn neighbours(value: ValueRef<'_>) -> Option<(i128, i128)> {
    let real = match value {
        ValueRef::Null => return None,
        ValueRef::Integer(_) | ValueRef::Blob(_) => None,
        ValueRef::Real(real) => Some(real),
        ValueRef::Text(text) => real_in(text),
    };
    Some(match real.map(|real| real.clamp(-BOUND_MAX, BOUND_MAX)) {
        Some(real) => (real.floor() as i128, real.ceil() as i128),
        None => integer(value).map(|whole| (whole.into(), whole.into()))?,
    })
}

/// Parses a text that is a number, but not a 64-bit integer.
fn real_in(text: &[u8]) -> Option<f64> {
    let text = str::from_utf8(text.trim_ascii()).ok()?;
    // Rust also reads "inf" and "nan".
    let has_digit = text.bytes().any(|byte| byte.is_ascii_digit());
    if has_digit && text.parse::<i64>().is_err() { text.parse().ok() } else { None }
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
    fn rows_match_the_sqlite3_shell() {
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
            ("(1) WHERE value <= 3", "1,2,3"),
            ("(1) ORDER BY value LIMIT 3", "1,2,3"),
            ("(1) LIMIT 2 OFFSET 4000000000", "4000000001,4000000002"),
            ("(1) WHERE value > 4294967294", "4294967295"),
            ("(1) WHERE value = 5000000000", "5000000000"),
            (" WHERE value BETWEEN -1.5 AND 1.5", "-1,0,1"),
            (" WHERE value > -5 AND step = 3 LIMIT 2", "0,3"),
            (" WHERE rowid IS 3", "3"),
            ("(1, 5) WHERE value = 2.5", ""),
            ("(-1, 5) WHERE value > NULL", ""),
            ("(1, 5) WHERE value > '1.5' AND value < '4'", "2,3"),
            ("(1, 2) WHERE value > -9e999 AND value < 9e999", "1,2"),
            ("(20, 1, -3) WHERE value < 17 AND value >= 6", "14,11,8"),
            ("(20, 1, -3) ORDER BY value LIMIT 2 OFFSET 1", "5,8"),
            ("(1, 9) WHERE value != 1 LIMIT 2 OFFSET 1", "3,4"),
            ("(1, 9) WHERE value IN (2, 4, 6) LIMIT 2 OFFSET 1", "4,6"),
            ("(0, 9e18, 7) ORDER BY value DESC LIMIT 1", "8999999999999999998"),
            ("(-1e19, 1e19) WHERE value > 9223372036854775806", "9223372036854775807"),
            ("(1e19, -1e19, -1e19) ORDER BY value LIMIT 3", "-1,9223372036854775807"),
        ] {
            let actual = values(&format!("SELECT value FROM generate_series{arguments}"));
            assert_eq!(actual.unwrap(), expected, "{arguments}");
        }
        let nested = "SELECT b.value FROM generate_series(1, a.value) b, generate_series(1, 2) a";
        assert_eq!(values(nested).unwrap(), "1,1,2");
        let joined = "SELECT b.value FROM generate_series b, generate_series(1, 2) a \
                      WHERE b.value BETWEEN a.value AND 2";
        assert_eq!(values(joined).unwrap(), "1,2,2");
        assert_eq!(values("SELECT * FROM generate_series").unwrap_err().to_string(), NO_START);
    }
}
