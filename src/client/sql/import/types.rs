//! Converts values to suit their column types.
//!
//! SQLite accepts `2,50` as a number, `TRUE` as a boolean and `31.12.2024` as a date, but stores
//! text that comparisons then miss. Unambiguous values are converted. Other mismatches are inserted
//! unchanged and reported at the end.

use std::borrow::Cow;
use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

use super::csv::Record;
use super::numbers::Numbers;
use crate::client::failure::Failure;
use crate::client::session::Session;
use crate::client::sql::catalog;

/// What a column holds, by its declared type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Number,
    Boolean,
    Date,
    Other,
}

/// Substrings of type names. The first match wins. Any other name counts as numeric, as in SQLite
/// (<https://sqlite.org/datatype3.html>, section 3.1).
const KINDS: [(&str, Kind); 18] = [
    ("INT", Kind::Number),
    ("CHAR", Kind::Other),
    ("CLOB", Kind::Other),
    ("TEXT", Kind::Other),
    ("BLOB", Kind::Other),
    ("REAL", Kind::Number),
    ("FLOA", Kind::Number),
    ("DOUB", Kind::Number),
    ("BOOL", Kind::Boolean),
    ("DATE", Kind::Date),
    ("TIMESTAMP", Kind::Date),
    ("TIME", Kind::Other),
    ("ANY", Kind::Other),
    ("STRING", Kind::Other),
    ("JSON", Kind::Other),
    ("XML", Kind::Other),
    ("UUID", Kind::Other),
    ("GUID", Kind::Other),
];

/// Reads the values of one file.
#[derive(Debug)]
pub(super) struct Types {
    kinds: Vec<Kind>,
    numbers: Numbers,
    odd: Rc<RefCell<Odd>>,
}

/// Counts values inserted unchanged although they do not fit the column type.
#[derive(Debug, Default)]
pub(super) struct Odd {
    count: u64,
    first: String,
    line: u64,
}

impl Types {
    /// Starts with no known column types.
    pub(super) fn new(numbers: Numbers) -> Types {
        Types { kinds: Vec::new(), numbers, odd: Rc::default() }
    }

    /// Fetches the types of the named columns, or of all if `names` is empty. A missing table is
    /// not an error.
    pub(super) fn ask(
        &mut self,
        session: &mut Session,
        table: &str,
        names: &[String],
    ) -> Result<(), Failure> {
        let found = catalog::columns(session, table)?;
        if found.is_empty() {
            return Ok(());
        }
        let kind = |name: &String| {
            let column = found.iter().find(|(other, _)| other.eq_ignore_ascii_case(name));
            column.map_or(Kind::Other, |(_, declared)| kind_of(declared))
        };
        self.kinds = match names {
            [] => found.iter().map(|(_, declared)| kind_of(declared)).collect(),
            names => names.iter().map(kind).collect(),
        };
        Ok(())
    }

    /// Infers the decimal separator from a row.
    pub(super) fn learn(&mut self, row: &Record) {
        for (kind, (field, _)) in self.kinds.iter().zip(row.fields()) {
            if let (Kind::Number, Ok(text)) = (kind, std::str::from_utf8(field)) {
                self.numbers.learn(text);
            }
        }
    }

    /// Returns the running count of values that do not fit their column type.
    pub(super) fn odd(&self) -> Rc<RefCell<Odd>> {
        Rc::clone(&self.odd)
    }

    /// Whether the column at `place` is numeric.
    pub(super) fn is_number(&self, place: usize) -> bool {
        self.kinds.get(place) == Some(&Kind::Number)
    }

    /// Whether `text` looks like data rather than a header. Unknown columns count as numeric.
    pub(super) fn is_value(&self, place: usize, text: &str) -> bool {
        match self.kinds.get(place) {
            Some(Kind::Other) => false,
            Some(Kind::Date) => is_date(text),
            Some(Kind::Number | Kind::Boolean) | None => {
                let read = Numbers::new(None, true).read(text);
                read.map_or(true, |read| is_number(&read))
            }
        }
    }

    /// Converts a value for the column at index `place`. Fails on an ambiguous or inconsistent
    /// number.
    pub(super) fn read<'t>(
        &mut self,
        place: usize,
        text: &'t str,
        line: u64,
    ) -> Result<Cow<'t, str>, String> {
        let (read, fits) = match self.kinds.get(place).unwrap_or(&Kind::Other) {
            Kind::Other => return Ok(text.into()),
            Kind::Number => {
                let read = self.numbers.read(text)?;
                let fits = is_number(&read);
                (read, fits)
            }
            Kind::Boolean => match text.trim() {
                word if word.eq_ignore_ascii_case("true") => ("1".into(), true),
                word if word.eq_ignore_ascii_case("false") => ("0".into(), true),
                word => (text.into(), is_number(word)),
            },
            Kind::Date => (text.into(), is_date(text)),
        };
        if !fits && !text.is_empty() {
            let mut odd = self.odd.borrow_mut();
            odd.count += 1;
            if odd.count == 1 {
                (odd.first, odd.line) = (text.to_owned(), line);
            }
        }
        Ok(read)
    }
}

impl Odd {
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }
}

impl fmt::Display for Odd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Odd { count, first, line } = self;
        let (values, went) = match count {
            1 => ("value does", "it stands"),
            _ => ("values do", "they stand"),
        };
        write!(
            f,
            "{count} {values} not fit the type of the column, and went in as {went}; the first is \
             {first:?} on line {line}"
        )
    }
}

fn kind_of(declared: &str) -> Kind {
    let declared = declared.to_ascii_uppercase();
    let known = KINDS.iter().find(|(part, _)| declared.contains(part));
    let rest = if declared.is_empty() { Kind::Other } else { Kind::Number };
    known.map_or(rest, |(_, kind)| *kind)
}

/// Whether SQLite would convert `text` to a number.
fn is_number(text: &str) -> bool {
    let text = text.trim_ascii();
    text.parse::<f64>().is_ok() && !text.ends_with(|last: char| last.is_ascii_alphabetic())
}

/// Numbers up to this are taken for spreadsheet day counts since 1900 or 1904, which reach it in
/// the year 2173. As Unix seconds they would cover only about the first day of 1970.
const SPREADSHEET_DAYS_MAX: f64 = 100_000.0;

/// Whether `text` starts with `YYYY-MM-DD`, or is Unix seconds or a Julian day.
fn is_date(text: &str) -> bool {
    let form = "0000-00-00".bytes();
    let is_alike = |(byte, form): (u8, u8)| match form {
        b'0' => byte.is_ascii_digit(),
        sign => byte == sign,
    };
    match text.trim_ascii().parse::<f64>() {
        Ok(number) => number > SPREADSHEET_DAYS_MAX,
        Err(_) => text.len() >= 10 && text.bytes().zip(form).all(is_alike),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_known_by_their_names() {
        for (declared, kind) in [
            ("INTEGER", Kind::Number),
            ("double precision", Kind::Number),
            ("DECIMAL(10,2)", Kind::Number),
            ("boolean", Kind::Boolean),
            ("DATETIME", Kind::Date),
            ("VARCHAR(10)", Kind::Other),
            ("STRING", Kind::Other),
            ("TIME", Kind::Other),
            ("", Kind::Other),
            ("MONEY", Kind::Number),
            ("currency", Kind::Number),
            ("CHARINT", Kind::Number),
            ("CLOB", Kind::Other),
        ] {
            assert_eq!(kind_of(declared), kind, "{declared}");
        }
    }

    #[test]
    fn what_does_not_fit_is_counted() {
        let mut types = Types::new(Numbers::new(None, true));
        types.kinds = vec![Kind::Number, Kind::Boolean, Kind::Date];
        for (line, place, text, expected) in [
            (1, 0, "2,50", "2.50"),
            (1, 0, "-1e5", "-1e5"),
            (1, 1, "TRUE", "1"),
            (1, 1, "false", "0"),
            (1, 1, "1", "1"),
            (1, 2, "2020-01-02 03:04", "2020-01-02 03:04"),
            (1, 2, "1577934245", "1577934245"),
            (1, 3, "$1", "$1"),
            (2, 0, "", ""),
        ] {
            assert_eq!(types.read(place, text, line).unwrap(), expected);
        }
        assert!(types.odd().borrow().is_empty());
        assert!(!is_date("43952") && is_date("2458849.5"));
        for (line, place, text) in
            [(3, 0, "$2.50"), (4, 0, "NaN"), (5, 1, "yes"), (6, 2, "31.12.24")]
        {
            assert_eq!(types.read(place, text, line).unwrap(), text);
        }
        let said = types.odd().borrow().to_string();
        assert!(said.starts_with("4 values do not fit"), "{said}");
        assert!(said.ends_with("the first is \"$2.50\" on line 3"), "{said}");
        assert!(types.is_value(0, "1,234") && types.is_value(2, "2020-01-02"));
        assert!(types.is_value(3, "1") && !types.is_value(0, "id") && !types.is_value(3, ""));
        types.numbers = Numbers::new(None, true);
        assert!(types.read(0, "1,234", 7).unwrap_err().contains("--decimal point"));
    }
}
