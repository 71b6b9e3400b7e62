//! Formats values as SQL literals that round-trip in both `sqlite3` and Quorlite.
//!
//! This is the hot path of a dump, so plain values are appended to a buffer without allocating.

use std::io::Write as _;
use std::ops::Range;

use rusqlite::types::ValueRef;

use crate::common::util::hex;

/// The `expect` message for writes to a `Vec<u8>`, which cannot fail.
const INFALLIBLE: &str = "a Vec takes all";

/// The magnitudes for which `is_near_a_tie` can check the shortest decimal form. That form has at
/// most 27 decimal places, and older SQLite versions compute 10^27 exactly.
const CHECKED_SIZES: Range<f64> = 1e-10..1e15;

/// Older SQLite versions misread smaller reals, however many digits they have.
const READABLE_SIZE_MIN: f64 = 1e-290;

/// 2^128. Multiplying by this lifts the smallest real above [`READABLE_SIZE_MIN`], and dividing by
/// it is exact.
const SCALE: f64 = f64::from_bits((1023 + 128) << 52);

/// Texts of this size or more get a one-byte placeholder if possible. Shorter texts are far below
/// any length limit.
const LONG_TEXT_BYTES: usize = 4 << 10;

/// From this size on, vector instructions check a text faster than a plain loop does.
const SHORT_TEXT_BYTES: usize = 24;

pub(crate) fn literal_of<'v>(value: impl Into<ValueRef<'v>>) -> String {
    let mut text = Vec::new();
    push_value(&mut text, value.into());
    String::from_utf8(text).expect("other bytes are written in hexadecimal")
}

pub(crate) fn push_value(out: &mut Vec<u8>, value: ValueRef<'_>) {
    match value {
        ValueRef::Null => out.extend_from_slice(b"NULL"),
        ValueRef::Integer(number) => push_integer(out, number),
        ValueRef::Real(number) => push_real(out, number),
        ValueRef::Text(text) => push_text(out, text),
        ValueRef::Blob(bytes) => push_blob(out, bytes),
    }
}

/// Appends a name in double quotes.
pub fn push_name(out: &mut Vec<u8>, name: &str) {
    push_quoted(out, name.as_bytes(), b'"');
}

pub(crate) fn push_integer(out: &mut Vec<u8>, number: i64) {
    let mut digits = [0; 20];
    let mut at = digits.len();
    let mut rest = number.unsigned_abs();
    loop {
        at -= 1;
        digits[at] = b'0' + u8::try_from(rest % 10).expect("a digit is below 10");
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if number < 0 {
        out.push(b'-');
    }
    out.extend_from_slice(&digits[at..]);
}

/// Appends the shortest decimal that every SQLite version parses as `number`.
pub(crate) fn push_real(out: &mut Vec<u8>, number: f64) {
    let (start, size) = (out.len(), number.abs());
    if number.is_infinite() {
        // SQLite has no literal for infinity, so use a number that overflows.
        out.extend_from_slice(if number > 0.0 { b"9.0e+999" } else { b"-9.0e+999" });
    } else if size == 0.0 {
        write!(out, "{number:?}").expect(INFALLIBLE);
    } else if size < READABLE_SIZE_MIN {
        push_all_digits(out, number * SCALE);
        out.push(b'/');
        push_all_digits(out, SCALE);
    } else if CHECKED_SIZES.contains(&size) {
        write!(out, "{number}").expect(INFALLIBLE);
        match out[start..].iter().rev().position(|byte| *byte == b'.') {
            None => out.extend_from_slice(b".0"),
            Some(places) if is_near_a_tie(size, places) => {
                out.truncate(start);
                push_all_digits(out, number);
            }
            Some(_) => {}
        }
    } else {
        push_all_digits(out, number);
    }
}

/// Whether `size`, rounded to `places` decimal places, is almost halfway to the next real. SQLite
/// 3.40 rounds a decimal to 64 bits and then to 53, so it could produce that neighbour instead.
fn is_near_a_tie(size: f64, places: usize) -> bool {
    let bits = size.to_bits();
    let mantissa = u128::from(bits & ((1 << 52) - 1) | (1 << 52));
    let unit = 1_u128 << (1075 - (bits >> 52));
    // In these units, the step from one real to the next is 10^places.
    let step = (0..places).fold(1_u128, |power, _| power * 10);
    let rest = mantissa.wrapping_mul(step) & (unit - 1);
    // The step down from a power of two is half as long.
    let step = if mantissa.is_power_of_two() { step / 2 } else { step };
    rest.min(unit - rest) >= step / 2 - (step >> 11)
}

/// Appends 17 digits without trailing zeros. Such a decimal is never near a tie.
fn push_all_digits(out: &mut Vec<u8>, number: f64) {
    write!(out, "{number:.16e}").expect(INFALLIBLE);
    let end = out.iter().rposition(|byte| *byte == b'e').expect("printed with an exponent");
    // Keep at least one of the 16 decimal places.
    let zeros = out[..end].iter().rev().take(15).take_while(|digit| **digit == b'0').count();
    out.drain(end - zeros..end);
}

/// Returns the UTF-16 code units of a stored text if a plain literal would not reproduce it. SQLite
/// replaces lone surrogates, U+FFFE and U+FFFF when it converts to UTF-16.
pub(super) fn lost_in_utf16(stored: &[u8], is_big_endian: bool) -> Option<Vec<u16>> {
    let unit = if is_big_endian { u16::from_be_bytes } else { u16::from_le_bytes };
    let units = || stored.as_chunks().0.iter().copied().map(unit);
    is_lost_in_utf8(units()).then(|| units().collect())
}

/// Whether a round trip through UTF-8 may change these UTF-16 code units.
pub(in crate::engine) fn is_lost_in_utf8(units: impl Iterator<Item = u16>) -> bool {
    char::decode_utf16(units).any(|letter| matches!(letter, Err(_) | Ok('\u{fffe}' | '\u{ffff}')))
}

/// Appends a text from a UTF-16 database as raw bytes in all three encodings. A CASE expression
/// selects the encoding of the database that loads the dump.
pub(in crate::engine) fn push_encoded(out: &mut Vec<u8>, units: &[u16], text: &[u8]) {
    let bytes =
        |order: fn(u16) -> [u8; 2]| units.iter().copied().flat_map(order).collect::<Vec<_>>();
    out.extend_from_slice(b"CAST(CASE hex('a') WHEN '6100' THEN ");
    push_blob(out, &bytes(u16::to_le_bytes));
    out.extend_from_slice(b" WHEN '0061' THEN ");
    push_blob(out, &bytes(u16::to_be_bytes));
    out.extend_from_slice(b" ELSE ");
    push_blob(out, text);
    out.extend_from_slice(b" END AS TEXT)");
}

/// Appends a text literal. NUL and carriage return are encoded with `replace` and `char`.
pub fn push_text(out: &mut Vec<u8>, text: &[u8]) {
    // Most texts are short and printable, and one pass over them is faster than several.
    if text.len() < SHORT_TEXT_BYTES
        && text.iter().all(|byte| matches!(byte, b' '..=b'&' | b'('..=b'~'))
    {
        return push_verbatim(out, text);
    } else if is_plain(text) {
        return push_quoted(out, text, b'\'');
    }
    let Ok(mut text) = String::from_utf8(text.to_vec()) else {
        out.extend_from_slice(b"CAST(");
        push_blob(out, text);
        return out.extend_from_slice(b" AS TEXT)");
    };
    let replaced: &[(u8, &str)] = &[(0, "char(0)"), (b'\r', "char(13)")];
    let mut endings = String::new();
    for (byte, sql) in replaced {
        if text.contains(char::from(*byte)) {
            let stand_in = placeholder(&text);
            text = text.replace(char::from(*byte), &stand_in);
            // The last replacement is undone first, because its placeholder may contain the other.
            endings.insert_str(0, &format!(",'{stand_in}',{sql})"));
            out.extend_from_slice(b"replace(");
        }
    }
    push_quoted(out, text.as_bytes(), b'\'');
    out.extend_from_slice(endings.as_bytes());
}

/// Whether the literal of `text` is more than the text between quotes.
pub(crate) fn needs_escapes(text: &str) -> bool {
    memchr::memchr3(b'\'', 0, b'\r', text.as_bytes()).is_some()
}

/// Appends the literal of a text for which [`needs_escapes`] is false.
#[inline]
pub(crate) fn push_verbatim(out: &mut Vec<u8>, text: &[u8]) {
    out.reserve(text.len() + 2);
    out.push(b'\'');
    out.extend_from_slice(text);
    out.push(b'\'');
}

/// Returns a placeholder that does not occur in `text`.
fn placeholder(text: &str) -> String {
    let is_free = |candidate: &String| !text.contains(candidate);
    // SQLite limits the length of a literal, so a long text must not grow.
    // Ctrl-Z is left out because it ends a text file on Windows.
    let bytes = ('\x01'..='~').rev().filter(|sign| !"'\r\n\x1a".contains(*sign));
    if text.len() >= LONG_TEXT_BYTES
        && let Some(short) = bytes.map(String::from).find(is_free)
    {
        return short;
    }
    (0..=u32::MAX).map(|number| format!("<{number}>")).find(is_free).expect("a text is finite")
}

/// Appends bytes in hexadecimal.
pub fn push_blob(out: &mut Vec<u8>, bytes: &[u8]) {
    out.reserve(bytes.len() * 2 + 3);
    out.extend_from_slice(b"X'");
    hex::push_upper(out, bytes);
    out.push(b'\'');
}

/// Appends `text` with single quotes doubled and no enclosing quotes.
pub(super) fn push_doubled(out: &mut Vec<u8>, text: &[u8]) {
    push_inner(out, text, b'\'');
}

pub(crate) fn push_quoted(out: &mut Vec<u8>, bytes: &[u8], quote: u8) {
    out.reserve(bytes.len() + 2);
    out.push(quote);
    push_inner(out, bytes, quote);
    out.push(quote);
}

/// Appends `bytes` with each `quote` doubled, and without enclosing quotes.
fn push_inner(out: &mut Vec<u8>, bytes: &[u8], quote: u8) {
    let mut copied = 0;
    for at in memchr::memchr_iter(quote, bytes) {
        // Copying the quote with both this span and the next one doubles it.
        out.extend_from_slice(&bytes[copied..=at]);
        copied = at;
    }
    out.extend_from_slice(&bytes[copied..]);
}

/// Whether `text` can be written as a simple quoted literal.
pub(super) fn is_plain(text: &[u8]) -> bool {
    // The sqlite3 shell drops a carriage return at the end of a line.
    let is_special = |byte: &u8| (*byte == 0) | (*byte == b'\r') | !byte.is_ascii();
    // A loop without an early exit lets the compiler use vector instructions.
    !text.iter().fold(false, |has_special, byte| has_special | is_special(byte))
        || (memchr::memchr2(0, b'\r', text).is_none() && std::str::from_utf8(text).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn literal(value: ValueRef<'_>) -> String {
        let mut out = Vec::new();
        push_value(&mut out, value);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_special_byte_is_found_at_any_position() {
        for position in 0..70 {
            for byte in 0..=u8::MAX {
                let mut text = [b'a'; 70];
                text[position] = byte;
                let expected = matches!(byte, 1..=12 | 14..=127);
                assert_eq!(is_plain(&text), expected, "{byte} at {position}");
                assert_eq!(is_plain(&[&text, "\u{e9}".as_bytes()].concat()), expected);
            }
        }
    }

    #[test]
    fn writes_what_sqlite_reads() {
        assert_eq!(literal(ValueRef::Integer(i64::MIN)), "-9223372036854775808");
        assert_eq!(literal(ValueRef::Real(1e308)), "1.0e308");
        assert_eq!(literal(ValueRef::Real(1.0)), "1.0");
        assert_eq!(literal(ValueRef::Real(19.99)), "19.99");
        assert_eq!(literal(ValueRef::Real(-0.000_002_5)), "-0.0000025");
        assert_eq!(literal(ValueRef::Real(570.428_100_379)), "5.7042810037900006e2");
        assert_eq!(literal(ValueRef::Real(f64::NEG_INFINITY)), "-9.0e+999");
        assert_eq!(literal(ValueRef::Text(b"it's")), "'it''s'");
        assert_eq!(literal(ValueRef::Text(b"a\0<0>")), "replace('a<1><0>','<1>',char(0))");
        assert_eq!(literal(ValueRef::Text(b"\xff")), "CAST(X'FF' AS TEXT)");
        assert_eq!(literal(ValueRef::Blob(b"\x00\xab")), "X'00AB'");
    }
}
