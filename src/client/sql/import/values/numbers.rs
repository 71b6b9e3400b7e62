//! Reads numbers, including localised ones such as `1,234.50` and `1.234,50`.
//!
//! Each field is parsed twice: with a decimal point and with a decimal comma. If only one reading is
//! valid, the field *shows* the decimal separator, and all numbers of a file must show the same
//! one. A field such as `3.301` has both readings, so the other numbers must settle it.
//!
//! A wrong choice changes a value by a factor of 1000, and one mistyped line must not cause that.
//! A `3,3` elsewhere is therefore not enough to read `3.301` as 3301. The file must also give a
//! reason to expect thousands, such as `1.234,50`, and such evidence must not be rare.

use std::fmt;
use std::io::Write as _;

use super::Value;
use super::misfit::Problem;
use super::options::Decimal;
use crate::common::util::column_kind::is_sqlite_number;

/// Thousands separators other than comma and point: spaces, no-break spaces and apostrophes.
const GROUPING: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '\u{2019}'];

/// The minus sign that spreadsheets write in some locales.
const MINUS: char = '\u{2212}';

/// A decimal of up to this length is passed to SQLite as text, which saves parsing and printing it.
/// Its digits and its power of ten are exact as reals, so their quotient is correctly rounded.
const SHORT_DECIMAL_BYTES_MAX: usize = 16;

/// With more ambiguous numbers than this for each clear one, the clear ones may be damaged lines.
const AMBIGUOUS_PER_CLEAR_MAX: u64 = 4;

/// A decimal separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub(super) enum Sign {
    Point,
    Comma,
}

impl Sign {
    pub(super) fn other(self) -> Sign {
        if self == Sign::Point { Sign::Comma } else { Sign::Point }
    }

    fn letter(self) -> char {
        if self == Sign::Point { '.' } else { ',' }
    }
}

/// A field that is a valid number with the decimal separator `sign`.
#[derive(Clone, Copy)]
struct Reading<'a> {
    text: &'a str,
    sign: Sign,
    /// The thousands separator, if there is one.
    group: Option<char>,
    has_fraction: bool,
}

impl<'a> Reading<'a> {
    fn new(text: &'a str, sign: Sign) -> Option<Reading<'a>> {
        let unsigned = text.trim_prefix(['-', '+', MINUS]);
        let (digits, mut rest) = split_digits(unsigned);
        let is_separator = |next: &char| *next == sign.other().letter() || GROUPING.contains(next);
        let group = rest.chars().next().filter(is_separator);
        if let Some(group) = group {
            if !(1..=3).contains(&digits) || unsigned.starts_with('0') {
                return None;
            }
            while let Some(next) = rest.strip_prefix(group) {
                let (3, after) = split_digits(next) else { return None };
                rest = after;
            }
        }
        let fraction = rest.strip_prefix(sign.letter());
        let (places, rest) = fraction.map_or((0, rest), split_digits);
        // SQLite reads `5.`, but `5,` is more likely a damaged line.
        let is_cut = fraction.is_some() && places == 0 && sign == Sign::Comma;
        let is_complete = rest.is_empty() || (group.is_none() && is_exponent(rest));
        (digits + places > 0 && is_complete && !is_cut).then_some(Reading {
            text,
            sign,
            group,
            has_fraction: fraction.is_some(),
        })
    }

    /// Whether a point or a comma separates thousands.
    fn has_punctuated_thousands(self) -> bool {
        self.group == Some(self.sign.other().letter())
    }

    /// `buffer` is only scratch space.
    fn value(self, buffer: &mut String) -> Result<Value<'a>, Problem> {
        if self.sign == Sign::Point && self.group.is_none() && !self.text.starts_with(MINUS) {
            return plain(self.text);
        }
        buffer.clear();
        buffer.extend(self.text.chars().filter(|letter| Some(*letter) != self.group).map(
            |letter| match letter {
                ',' => '.',
                MINUS => '-',
                other => other,
            },
        ));
        parsed(buffer)
    }
}

/// The ways in which a field can be read as a number.
enum Readings<'a> {
    None,
    /// The field has neither point nor comma.
    Neutral(Reading<'a>),
    One(Reading<'a>),
    Two {
        decimals: Reading<'a>,
        thousands: Reading<'a>,
    },
}

impl<'a> Readings<'a> {
    fn new(text: &'a str) -> Readings<'a> {
        match (Reading::new(text, Sign::Point), Reading::new(text, Sign::Comma)) {
            (None, None) => Readings::None,
            (Some(one), None) | (None, Some(one)) => Readings::One(one),
            (Some(decimals), Some(thousands)) | (Some(thousands), Some(decimals))
                if decimals.has_fraction =>
            {
                Readings::Two { decimals, thousands }
            }
            (Some(same), Some(_)) => Readings::Neutral(same),
        }
    }
}

/// What is known about the rows other than the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lookahead {
    /// A stream, of which only the earlier rows are known.
    Impossible,
    /// A file that can be examined on demand.
    Possible,
    Done,
}

/// What one column shows about its numbers.
#[derive(Clone, Copy, Debug)]
pub(super) struct ColumnNumbers {
    /// Whether the column is declared for integers, and no field has shown a fraction.
    pub(super) is_whole: bool,
}

/// Reads the numbers of one file.
#[derive(Clone, Debug)]
pub(super) struct NumberReader {
    option: Option<Decimal>,
    /// Whether the format suggests decimal points, as commas between the fields do.
    expects_points: bool,
    /// For each `Sign`, the first line that shows it.
    shown_on: [Option<u64>; 2],
    /// Whether a number such as `1.234,50` or `1,234,567` shows that the file groups thousands.
    shows_thousands: bool,
    /// The numbers of the examined fields that have one reading, and that have two.
    clear: u64,
    ambiguous: u64,
    buffer: String,
}

impl NumberReader {
    pub(super) fn new(option: Option<Decimal>, expects_points: bool) -> NumberReader {
        NumberReader {
            option,
            expects_points,
            shown_on: [None; 2],
            shows_thousands: false,
            clear: 0,
            ambiguous: 0,
            buffer: String::new(),
        }
    }

    pub(super) fn examine(&mut self, text: &str, column: &mut ColumnNumbers, line: u64) {
        match Readings::new(text) {
            Readings::One(reading) => {
                self.clear += 1;
                self.record(reading, column, line);
            }
            Readings::Two { .. } => self.ambiguous += 1,
            Readings::Neutral(_) | Readings::None => {}
        }
    }

    fn record(&mut self, reading: Reading<'_>, column: &mut ColumnNumbers, line: u64) {
        self.shown_on[reading.sign as usize].get_or_insert(line);
        self.shows_thousands |= reading.has_punctuated_thousands();
        column.is_whole &= !reading.has_fraction;
    }

    fn first_line(&self, sign: Sign) -> Option<u64> {
        self.shown_on[sign as usize]
    }

    /// Reads a field without surrounding spaces.
    pub(super) fn read<'a>(
        &mut self,
        text: &'a str,
        column: &mut ColumnNumbers,
        lookahead: Lookahead,
        line: u64,
    ) -> Result<Value<'a>, Problem> {
        if let Ok(integer) = text.parse() {
            return Ok(Value::Integer(integer));
        }
        let given = match self.option {
            Some(Decimal::AsIs) => return read_plain(text),
            Some(Decimal::Point) => Some(Sign::Point),
            Some(Decimal::Comma) => Some(Sign::Comma),
            None => None,
        };
        let reading = match (Readings::new(text), given) {
            (Readings::None, _) => return Err(Problem::NotNumber),
            (Readings::Neutral(reading), _) => reading,
            (Readings::One(reading), Some(sign)) if reading.sign == sign => reading,
            (Readings::One(Reading { sign, .. }), Some(_)) => {
                return Err(Problem::AgainstOption { sign });
            }
            (Readings::Two { decimals, .. }, Some(sign)) if decimals.sign == sign => decimals,
            (Readings::Two { thousands, .. }, Some(_)) => thousands,
            (Readings::One(reading), None) => {
                self.check(reading, lookahead)?;
                self.record(reading, column, line);
                reading
            }
            (Readings::Two { decimals, thousands }, None) => {
                if self.has_thousands(decimals.sign, *column, lookahead)? {
                    thousands
                } else {
                    // A line that is appended later must not change the scale.
                    self.record(decimals, column, line);
                    decimals
                }
            }
        };
        reading.value(&mut self.buffer)
    }

    /// Checks a number that shows its decimal separator against the other numbers.
    fn check(&self, reading: Reading<'_>, lookahead: Lookahead) -> Result<(), Problem> {
        let sign = reading.sign;
        if lookahead == Lookahead::Impossible
            && (sign == Sign::Comma || reading.has_punctuated_thousands())
        {
            let follows_points = sign == Sign::Comma && self.first_line(Sign::Point).is_some();
            return Err(Problem::LocalisedInStream { follows_points });
        }
        self.first_line(sign.other())
            .map_or(Ok(()), |line| Err(Problem::MixedNumbers { sign, line }))
    }

    /// Decides whether `written` separates thousands in a number such as `1.234` or `1,234`.
    fn has_thousands(
        &self,
        written: Sign,
        column: ColumnNumbers,
        lookahead: Lookahead,
    ) -> Result<bool, Problem> {
        let is_point = written == Sign::Point;
        let is_supported = self.clear * AMBIGUOUS_PER_CLEAR_MAX >= self.ambiguous;
        let may_group = (self.shows_thousands && (is_supported || column.is_whole))
            || (column.is_whole && is_supported)
            || (self.expects_points && !is_point);
        match (self.first_line(written), self.first_line(written.other()), lookahead) {
            (Some(_), None, _) => Ok(false),
            (_, _, Lookahead::Possible) => Err(Problem::Undecided),
            (_, _, Lookahead::Impossible) if !is_point => {
                Err(Problem::LocalisedInStream { follows_points: false })
            }
            (None, None, _) if is_point && self.expects_points && !column.is_whole => Ok(false),
            (None, None, _) => Err(Problem::AmbiguousNumber),
            (None, Some(_), _) if may_group => Ok(true),
            (_, Some(line), _) => Err(Problem::DoubtfulThousands { line }),
        }
    }
}

/// Whether `text` is a number with either decimal separator.
pub(super) fn is_number(text: &str) -> bool {
    !matches!(Readings::new(text), Readings::None)
}

/// Whether `text` is a number that SQLite would not read as one.
pub(super) fn is_localised(text: &str) -> bool {
    is_number(text) && !is_sqlite_number(text.as_bytes())
}

/// Whether `text` begins like `007`, which is a code rather than a number.
pub(super) fn is_padded(text: &str) -> bool {
    matches!(text.as_bytes(), [b'0', b'0'..=b'9', ..])
}

/// Reads a number in SQLite's own syntax.
fn read_plain(text: &str) -> Result<Value<'_>, Problem> {
    if is_sqlite_number(text.as_bytes()) { plain(text) } else { Err(Problem::NotNumber) }
}

/// Reads the words that programs print for infinity.
pub(super) fn read_infinity(text: &str) -> Option<Value<'static>> {
    let is_word = text.ends_with(|last: char| last.is_ascii_alphabetic());
    text.parse().ok().filter(|real: &f64| is_word && real.is_infinite()).map(Value::Real)
}

/// Reads a number only if `query` would print it in exactly this way, so that storing it as a
/// number loses nothing. For example, `007`, `1.10` and `1e5` may be codes or versions.
pub(super) fn read_exact(text: &str) -> Option<Value<'_>> {
    let unsigned = text.trim_prefix('-');
    if !unsigned.starts_with(|first: char| first.is_ascii_digit()) {
        return None;
    }
    if let Ok(integer) = text.parse() {
        return (text == "0" || !unsigned.starts_with('0')).then_some(Value::Integer(integer));
    }
    let size: f64 = unsigned.parse().ok()?;
    let is_exact = match unsigned.split_once("e+") {
        _ if size.is_infinite() => unsigned == "9.0e+999",
        Some((digits, exponent)) => {
            size >= 1e21 && prints_as(format_args!("{size:e}"), &[digits, "e", exponent])
        }
        None if size != 0.0 && size < 1e-6 => prints_as(format_args!("{size:e}"), &[unsigned]),
        None if size.fract() == 0.0 => prints_as(format_args!("{size}.0"), &[unsigned]),
        None => prints_as(format_args!("{size}"), &[unsigned]),
    };
    plain(text).ok().filter(|_| is_exact)
}

/// Whether `text` is a number that `query` would print differently, such as `007` or `1.10`.
pub(super) fn has_other_spelling(text: &str) -> bool {
    is_sqlite_number(text.as_bytes()) && read_exact(text).is_none()
}

/// Whether `printed` equals the concatenation of `parts`, without allocating.
fn prints_as(printed: fmt::Arguments<'_>, parts: &[&str]) -> bool {
    let mut buffer = std::io::Cursor::new([0; 32]);
    let expected = parts.iter().flat_map(|part| part.bytes());
    buffer.write_fmt(printed).is_ok()
        && buffer.into_inner().into_iter().take_while(|byte| *byte != 0).eq(expected)
}

/// Converts text that is known to be a number in SQLite's syntax.
pub(super) fn plain(text: &str) -> Result<Value<'_>, Problem> {
    let (digits, rest) = split_digits(text.trim_prefix('-'));
    let is_decimal = matches!(rest.strip_prefix('.').map(split_digits), Some((1.., "")));
    if digits > 0 && is_decimal && text.len() <= SHORT_DECIMAL_BYTES_MAX {
        return Ok(Value::Number(text));
    }
    parsed(text)
}

fn parsed(text: &str) -> Result<Value<'static>, Problem> {
    if let Ok(integer) = text.parse() {
        return Ok(Value::Integer(integer));
    }
    let real: f64 = text.parse().or(Err(Problem::NotNumber))?;
    if text.contains(['.', 'e', 'E']) || real.to_string() == text {
        Ok(Value::Real(real))
    } else {
        Err(Problem::TooManyDigits)
    }
}

/// Returns the number of leading digits, and the text after them.
fn split_digits(text: &str) -> (usize, &str) {
    let count = text.bytes().take_while(u8::is_ascii_digit).count();
    (count, &text[count..])
}

fn is_exponent(text: &str) -> bool {
    let Some(signed) = text.strip_prefix(['e', 'E']) else { return false };
    matches!(split_digits(signed.trim_prefix(['-', '+'])), (1.., ""))
}
