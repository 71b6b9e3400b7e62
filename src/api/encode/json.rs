//! Writes JSON directly into a byte buffer.
//!
//! A response can hold millions of values, so no tree is built. The output matches Go's, which
//! existing clients expect. `<`, `>` and `&` are escaped. Doubles use the fewest digits that
//! round-trip, with an exponent below 1e-6 and from 1e21.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

/// Appends `"text"`.
#[inline]
pub(in crate::api) fn push_string(out: &mut Vec<u8>, text: &str) {
    out.reserve(text.len() + 2);
    out.push(b'"');
    push_escaped(out, text);
    out.push(b'"');
}

pub(in crate::api) fn push_escaped(out: &mut Vec<u8>, text: &str) {
    let mut rest = text.as_bytes();
    while let Some(position) = rest.iter().position(|byte| MAY_NEED_ESCAPE[usize::from(*byte)]) {
        out.extend_from_slice(&rest[..position]);
        let byte = rest[position];
        rest = &rest[position + 1..];
        match byte {
            b'"' | b'\\' => out.extend([b'\\', byte]),
            b'\n' => out.extend(b"\\n"),
            b'\r' => out.extend(b"\\r"),
            b'\t' => out.extend(b"\\t"),
            0x08 => out.extend(b"\\b"),
            0x0c => out.extend(b"\\f"),
            0xe2 if let [0x80, last @ (0xa8 | 0xa9), after @ ..] = rest => {
                out.extend(if *last == 0xa8 { b"\\u2028" } else { b"\\u2029" });
                rest = after;
            }
            0xe2 => out.push(byte),
            _ => {
                out.extend(b"\\u00");
                out.extend([HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]]);
            }
        }
    }
    out.extend_from_slice(rest);
}

const HEX: &[u8; 16] = b"0123456789abcdef";

/// Bytes that may need escaping. 0xe2 is the first byte of U+2028 and U+2029.
const MAY_NEED_ESCAPE: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < u8::MAX {
        table[byte as usize] = matches!(byte, ..0x20 | b'"' | b'\\' | b'<' | b'>' | b'&' | 0xe2);
        byte += 1;
    }
    table
};

pub(in crate::api) fn push_integer(out: &mut Vec<u8>, value: i64) {
    serde_json::to_writer(out, &value).expect("a Vec takes everything");
}

pub(in crate::api) fn push_unsigned(out: &mut Vec<u8>, value: u64) {
    serde_json::to_writer(out, &value).expect("a Vec takes everything");
}

/// Appends a double. JSON has no infinity, so it becomes the string `"Infinity"` or `"-Infinity"`.
/// Most languages can parse those, whereas null would lose the value.
pub(in crate::api) fn push_double(out: &mut Vec<u8>, value: f64) {
    if !value.is_finite() {
        out.extend(if value > 0.0 { &b"\"Infinity\""[..] } else { b"\"-Infinity\"" });
        return;
    }
    let size = value.abs();
    if size != 0.0 && !(1e-6..1e21).contains(&size) {
        let start = out.len();
        write!(out, "{value:e}").expect("a Vec takes everything");
        if size >= 1e21 {
            let exponent = out[start..].iter().position(|byte| *byte == b'e');
            out.insert(start + exponent.expect("printed with an exponent") + 1, b'+');
        }
    } else {
        write!(out, "{value}").expect("a Vec takes everything");
    }
}

/// Like [`push_double`], but the number never looks like an integer.
pub(super) fn push_real(out: &mut Vec<u8>, value: f64) {
    let start = out.len();
    push_double(out, value);
    if out[start..].iter().all(|byte| matches!(byte, b'-' | b'0'..=b'9')) {
        out.extend(b".0");
    }
}

/// Appends `"base64"`.
pub(in crate::api) fn push_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    STANDARD.encode_slice(bytes, &mut out[start..]).expect("room for all of it was made");
    out.push(b'"');
}

/// Appends `[0,255]`.
pub(in crate::api) fn push_byte_array(out: &mut Vec<u8>, bytes: &[u8]) {
    push_array(out, bytes, |out, byte| push_unsigned(out, u64::from(*byte)));
}

/// Appends `[0,2]`.
pub(in crate::api) fn push_positions(out: &mut Vec<u8>, positions: &[usize]) {
    push_array(out, positions, |out, position| push_unsigned(out, *position as u64));
}

/// Appends a JSON array, calling `push` for each item.
pub(in crate::api) fn push_array<T>(
    out: &mut Vec<u8>,
    items: impl IntoIterator<Item = T>,
    mut push: impl FnMut(&mut Vec<u8>, T),
) {
    out.push(b'[');
    for (position, item) in items.into_iter().enumerate() {
        if position > 0 {
            out.push(b',');
        }
        push(out, item);
    }
    out.push(b']');
}

/// Pretty-prints JSON with four spaces per level. Empty arrays and objects stay on one line.
pub(in crate::api) fn indent(compact: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(compact.len() * 2);
    Indenter::default().feed(compact, &mut out);
    out
}

/// Pretty-prints a JSON stream that may be split at any byte.
#[derive(Default)]
pub(in crate::api) struct Indenter {
    depth: usize,
    /// Parser state after the last byte.
    state: IndentState,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum IndentState {
    /// Outside a string, and not directly after an opening bracket or brace.
    #[default]
    Between,
    /// Directly after an opening bracket or brace.
    Opened,
    InString,
    /// After a backslash.
    Escaped,
}

impl Indenter {
    /// Indents the next chunk of the stream, and appends it to `out`.
    pub(in crate::api) fn feed(&mut self, compact: &[u8], out: &mut Vec<u8>) {
        for &byte in compact {
            self.state = self.next(byte, out);
        }
    }

    fn next(&mut self, byte: u8, out: &mut Vec<u8>) -> IndentState {
        let closes = matches!(byte, b'}' | b']');
        if self.state == IndentState::Opened && !closes {
            self.depth += 1;
            new_line(out, self.depth);
        } else if self.state == IndentState::Between && closes {
            self.depth = self.depth.saturating_sub(1);
            new_line(out, self.depth);
        }
        out.push(byte);
        match (self.state, byte) {
            (IndentState::InString, b'\\') => return IndentState::Escaped,
            (IndentState::InString, b'"') => {}
            (IndentState::InString | IndentState::Escaped, _) | (_, b'"') => {
                return IndentState::InString;
            }
            (_, b'{' | b'[') => return IndentState::Opened,
            (_, b',') => new_line(out, self.depth),
            (_, b':') => out.push(b' '),
            _ => {}
        }
        IndentState::Between
    }
}

fn new_line(out: &mut Vec<u8>, depth: usize) {
    out.push(b'\n');
    out.resize(out.len() + 4 * depth, b' ');
}

/// Removes the fields of an object whose value is null.
pub(in crate::api) fn without_nulls(mut object: Value) -> Value {
    object.as_object_mut().into_iter().for_each(|all| all.retain(|_, value| !value.is_null()));
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(push: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        push(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn doubles_look_as_go_prints_them() {
        for (value, expected) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (-2.5, "-2.5"),
            (0.1, "0.1"),
            (1e20, "100000000000000000000"),
            (1e21, "1e+21"),
            (-1.5e300, "-1.5e+300"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (5e-324, "5e-324"),
            (f64::MAX, "1.7976931348623157e+308"),
            (1.0 / 3.0, "0.3333333333333333"),
            (f64::INFINITY, "\"Infinity\""),
            (f64::NEG_INFINITY, "\"-Infinity\""),
        ] {
            assert_eq!(text(|out| push_double(out, value)), expected);
        }
    }

    #[test]
    fn integers_keep_all_digits() {
        for value in [0, 7, -1, 10, i64::MAX, i64::MIN] {
            assert_eq!(text(|out| push_integer(out, value)), value.to_string());
        }
    }

    #[test]
    fn strings_are_escaped_as_go_does() {
        let raw = "a\"\\\n\r\t\u{8}\u{c}\u{1}\u{7f}<>&\u{2028}\u{2029}\u{2030}\u{e9}z";
        let expected = "\"a\\\"\\\\\\n\\r\\t\\b\\f\\u0001\u{7f}\\u003c\\u003e\\u0026\
                        \\u2028\\u2029\u{2030}\u{e9}z\"";
        assert_eq!(text(|out| push_string(out, raw)), expected);
        let read: String = serde_json::from_str(expected).unwrap();
        assert_eq!(read, raw);
    }

    #[test]
    fn bytes_are_base64_or_numbers() {
        assert_eq!(text(|out| push_base64(out, b"\x00\xff")), "\"AP8=\"");
        assert_eq!(text(|out| push_base64(out, b"")), "\"\"");
        assert_eq!(text(|out| push_byte_array(out, b"\x00\xff")), "[0,255]");
    }

    #[test]
    fn indented_json_is_the_same_json() {
        let compact = br#"{"a":[1,{"b":"x,\"{}"}],"c":{},"d":[]}"#;
        let expected = "{\n    \"a\": [\n        1,\n        {\n            \"b\": \"x,\\\"{}\"\n        \
                        }\n    ],\n    \"c\": {},\n    \"d\": []\n}";
        assert_eq!(String::from_utf8(indent(compact)).unwrap(), expected);
        let (mut indenter, mut chunked) = (Indenter::default(), Vec::new());
        for chunk in compact.chunks(1) {
            indenter.feed(chunk, &mut chunked);
        }
        assert_eq!(chunked, indent(compact));
    }
}
