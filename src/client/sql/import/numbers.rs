//! Converts localised numbers such as `1,234.50` and `1.234,50` to SQLite's syntax, when `import`
//! fills a numeric column.
//!
//! SQLite would store `2,50` as text even in such a column, and a sum would count it as 2.
//!
//! All numbers in a file must use the same decimal separator. It comes from `--decimal`, or from
//! the first unambiguous number, such as `2,50`. While it is unknown, an ambiguous number such as
//! `1,234` is an error, except that `1.234` is read as a fraction if the CSV dialect implies
//! decimal points.

use std::borrow::Cow;

/// The decimal separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Decimal {
    /// 1.234,50
    Comma,
    /// 1,234.50
    Point,
    /// Do not convert numbers
    AsIs,
}

/// Thousands separators other than comma and point: spaces, no-break spaces and apostrophes.
const GROUPING: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '\u{2019}'];

/// Converts the numbers of one file, which must all use the same decimal separator.
#[derive(Clone, Debug)]
pub(super) struct NumberParser {
    decimal: Option<Decimal>,
    /// Whether `--decimal` was given.
    is_given: bool,
    /// Whether the CSV dialect implies that `1.234` has a decimal point.
    has_points: bool,
    /// Whether a number like `1.234` has already been read with a decimal point, only because of
    /// `has_points`.
    has_assumed_point: bool,
}

/// The decimal separator that a number's punctuation implies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SeparatorHint {
    /// No punctuation, or not a number.
    Nothing,
    Decimal(Decimal),
    /// The comma may separate decimals or thousands, as in `1,234`.
    AmbiguousComma,
    /// The point may separate decimals or thousands, as in `1.234`.
    AmbiguousPoint,
}

impl SeparatorHint {
    pub(super) fn from_number(text: &str) -> Self {
        separator_hint(&ungrouped(text))
    }
}

/// A number that cannot be converted until the user specifies or corrects `--decimal`.
#[derive(Debug, thiserror::Error)]
pub(super) enum BadNumber {
    #[error(
        "the number {0:?} may have decimals or thousands: specify the decimal separator with \
         --decimal comma or --decimal point"
    )]
    Ambiguous(String),
    #[error(
        "the number {text:?} contradicts --decimal {other}: it fits --decimal {this}, and \
         --decimal as-is leaves numbers unchanged"
    )]
    AgainstOption { text: String, this: &'static str, other: &'static str },
    #[error(
        "the number {text:?} fits --decimal {this}, and others in the file fit --decimal {other}: \
         --decimal as-is leaves numbers unchanged"
    )]
    AgainstFile { text: String, this: &'static str, other: &'static str },
}

impl NumberParser {
    pub(super) fn new(decimal: Option<Decimal>, has_points: bool) -> NumberParser {
        NumberParser { decimal, is_given: decimal.is_some(), has_points, has_assumed_point: false }
    }

    /// Infers the file's decimal separator from an unambiguous number.
    pub(super) fn learn(&mut self, text: &str) {
        if let (SeparatorHint::Decimal(implied), None) =
            (SeparatorHint::from_number(text), self.decimal)
        {
            self.decimal = Some(implied);
        }
    }

    /// Converts a number to SQLite's syntax and leaves other text unchanged. Fails if the number is
    /// ambiguous or contradicts the known separator.
    pub(super) fn read<'t>(&mut self, text: &'t str) -> Result<Cow<'t, str>, BadNumber> {
        if self.decimal == Some(Decimal::AsIs) {
            return Ok(text.into());
        }
        let text = ungrouped(text);
        let decimal = match (separator_hint(&text), self.decimal) {
            (SeparatorHint::Nothing, _) => return Ok(text),
            (SeparatorHint::AmbiguousPoint, None) if self.has_points => {
                self.has_assumed_point = true;
                return Ok(text);
            }
            (SeparatorHint::AmbiguousComma | SeparatorHint::AmbiguousPoint, None) => {
                return Err(BadNumber::Ambiguous(text.into()));
            }
            (SeparatorHint::AmbiguousComma | SeparatorHint::AmbiguousPoint, Some(known)) => known,
            (SeparatorHint::Decimal(implied), Some(known)) if implied != known => {
                return Err(self.contradiction(text.into(), implied));
            }
            (SeparatorHint::Decimal(Decimal::Comma), None) if self.has_assumed_point => {
                return Err(BadNumber::Ambiguous(text.into()));
            }
            (SeparatorHint::Decimal(implied), _) => implied,
        };
        self.decimal = Some(decimal);
        let plain = match decimal {
            Decimal::Comma => text.replace('.', "").replace(',', "."),
            Decimal::Point if text.contains(',') => text.replace(',', ""),
            Decimal::Point | Decimal::AsIs => return Ok(text),
        };
        Ok(plain.into())
    }

    /// Returns the error for a number with the other decimal separator.
    fn contradiction(&self, text: String, implied: Decimal) -> BadNumber {
        let (this, other) = match implied {
            Decimal::Comma => ("comma", "point"),
            Decimal::Point | Decimal::AsIs => ("point", "comma"),
        };
        if self.is_given {
            BadNumber::AgainstOption { text, this, other }
        } else {
            BadNumber::AgainstFile { text, this, other }
        }
    }
}

/// Whether a field may be a number that needs conversion.
pub(super) fn needs_conversion(field: &[u8], decimal: Option<Decimal>, has_points: bool) -> bool {
    let mut numbers = NumberParser::new(decimal, has_points);
    std::str::from_utf8(field)
        .is_ok_and(|text| numbers.read(text).map_or(true, |read| read != text))
}

/// Removes spaces and apostrophes that separate thousands.
fn ungrouped(text: &str) -> Cow<'_, str> {
    let inner = text.trim_matches(' ');
    let whole = inner.strip_prefix(['-', '+']).unwrap_or(inner);
    let whole = whole.split([',', '.']).next().unwrap_or_default();
    let is_group = |group: &str| group.bytes().all(|byte| byte.is_ascii_digit());
    let sign = GROUPING.into_iter().find(|sign| whole.contains(*sign));
    match sign {
        Some(sign) if is_grouped(whole, sign) && whole.split(sign).all(is_group) => {
            inner.replace(sign, "").into()
        }
        _ => text.into(),
    }
}

fn separator_hint(text: &str) -> SeparatorHint {
    let digits = text.trim_matches(' ');
    let digits = digits.strip_prefix(['-', '+']).unwrap_or(digits);
    let (digits, has_exponent) = match digits.split_once(['e', 'E']) {
        Some((digits, exponent)) if is_exponent(exponent) => (digits, true),
        _ => (digits, false),
    };
    let is_digit = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_digit);
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b',' | b'.'));
    if !is_number || !is_digit(digits.as_bytes().first()) || !is_digit(digits.as_bytes().last()) {
        return SeparatorHint::Nothing;
    }
    let count = |sign| digits.matches(sign).count();
    match (count(','), count('.')) {
        (0, 0) => SeparatorHint::Nothing,
        // A number with an exponent has no thousands separators.
        (1, 0) if has_exponent => SeparatorHint::Decimal(Decimal::Comma),
        (0, 1) if has_exponent => SeparatorHint::Decimal(Decimal::Point),
        _ if has_exponent => SeparatorHint::Nothing,
        (1, 0) if is_grouped(digits, ',') => SeparatorHint::AmbiguousComma,
        (0, 1) if is_grouped(digits, '.') => SeparatorHint::AmbiguousPoint,
        (1, 0) => SeparatorHint::Decimal(Decimal::Comma),
        (0, 1) => SeparatorHint::Decimal(Decimal::Point),
        (0, _) if is_grouped(digits, '.') => SeparatorHint::Decimal(Decimal::Comma),
        (_, 0) if is_grouped(digits, ',') => SeparatorHint::Decimal(Decimal::Point),
        (1, _) if is_grouped(integer_part(digits, ','), '.') => {
            SeparatorHint::Decimal(Decimal::Comma)
        }
        (_, 1) if is_grouped(integer_part(digits, '.'), ',') => {
            SeparatorHint::Decimal(Decimal::Point)
        }
        _ => SeparatorHint::Nothing,
    }
}

/// Whether `text` is valid after the `E` of a number.
fn is_exponent(text: &str) -> bool {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the integer part, or an empty string if the fraction is not all digits.
fn integer_part(digits: &str, decimal: char) -> &str {
    let (whole, part) = digits.split_once(decimal).unwrap_or((digits, ""));
    if part.bytes().all(|byte| byte.is_ascii_digit()) { whole } else { "" }
}

/// Whether `sign` separates groups of three digits.
fn is_grouped(digits: &str, sign: char) -> bool {
    let mut groups = digits.split(sign);
    let first = groups.next().unwrap_or_default();
    (1..=3).contains(&first.len())
        && !first.starts_with('0')
        && groups.all(|group| group.len() == 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(decimal: Option<Decimal>, texts: &[&str]) -> Vec<Option<String>> {
        let mut numbers = NumberParser::new(decimal, true);
        texts.iter().map(|text| numbers.read(text).ok().map(Cow::into_owned)).collect()
    }

    #[test]
    fn converts_unambiguous_numbers() {
        for (text, expected) in [
            ("2,50", "2.50"),
            ("-1.234,5", "-1234.5"),
            ("1,234.50", "1234.50"),
            ("1,234,567", "1234567"),
            ("1.234.567", "1234567"),
            ("0,125", "0.125"),
            ("1234,567", "1234.567"),
            ("2.5", "2.5"),
            ("1,23457E+12", "1.23457E+12"),
            ("-1,234e-5", "-1.234e-5"),
            ("1.234E5", "1.234E5"),
            ("1,2E", "1,2E"),
            ("12", "12"),
            ("1 234,75", "1234.75"),
            ("-1\u{a0}234\u{a0}567", "-1234567"),
            ("1'234.50", "1234.50"),
            ("12 34", "12 34"),
            ("030 123 456", "030 123 456"),
            ("1 abc", "1 abc"),
            ("1,2,3", "1,2,3"),
            ("31.12.2024", "31.12.2024"),
            ("a,b", "a,b"),
            (",5", ",5"),
            ("", ""),
        ] {
            assert_eq!(read(None, &[text]), [Some(expected.to_owned())], "{text}");
            assert_eq!(read(Some(Decimal::AsIs), &[text]), [Some(text.to_owned())]);
            let is_changed = text != expected;
            assert_eq!(needs_conversion(text.as_bytes(), None, true), is_changed, "{text}");
        }
    }

    #[test]
    fn ambiguous_numbers_follow_other_numbers_or_the_option() {
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(read(None, &["1,234"]), [None]);
        assert!(needs_conversion(b"1,234", None, true));
        assert!(needs_conversion(b"1.000", Some(Decimal::Comma), true));
        assert!(needs_conversion(b"1.000", None, false));
        assert!(!needs_conversion(b"1,234", Some(Decimal::AsIs), false));
        assert_eq!(read(Some(Decimal::Comma), &["1,234", "1.234"]), [some("1.234"), some("1234")]);
        assert_eq!(read(Some(Decimal::Point), &["1,234", "1.234"]), [some("1234"), some("1.234")]);
        assert_eq!(read(None, &["2,50", "1,234", "1.234"]), ["2.50", "1.234", "1234"].map(some));
        assert_eq!(read(None, &["1.234", "2,50"]), [some("1.234"), None]);
        assert_eq!(read(None, &["1.5", "2,50"]), [some("1.5"), None]);
    }
    #[test]
    fn a_point_is_ambiguous_without_a_dialect_or_other_evidence() {
        let mut numbers = NumberParser::new(None, false);
        assert!(
            numbers
                .read("1.000")
                .unwrap_err()
                .to_string()
                .contains("--decimal comma or --decimal point")
        );
        numbers.learn("1.000");
        numbers.learn("12,5");
        numbers.learn("12.5");
        assert_eq!(numbers.read("1.000").unwrap(), "1000");
        let message = numbers.read("12.5").unwrap_err().to_string();
        assert!(message.contains("others in the file fit --decimal comma"), "{message}");
    }

    #[test]
    fn reports_a_number_that_contradicts_the_option() {
        for (given, text, expected) in [
            (Decimal::Point, "2,5", "the number \"2,5\" contradicts --decimal point: it fits"),
            (Decimal::Comma, "2.5", "the number \"2.5\" contradicts --decimal comma: it fits"),
        ] {
            let message = NumberParser::new(Some(given), false).read(text).unwrap_err().to_string();
            assert!(message.starts_with(expected), "{message}");
        }
    }
}
