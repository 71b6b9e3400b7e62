//! Encodes a large text or blob as JSON one chunk at a time, so that the encoded form of the whole
//! value is never in memory.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::json::{push_array, push_escaped, push_unsigned};

/// The number of input bytes in one chunk. It is a multiple of three, so that base64 adds no
/// padding between chunks.
pub(in crate::api) const CHUNK_BYTES: usize = 12 << 10;

/// A callback that runs between chunks, and may send and empty the output buffer.
pub(in crate::api) type Spill<'s> = &'s mut dyn FnMut(&mut Vec<u8>);

/// Appends a JSON string, replacing invalid UTF-8 with U+FFFD.
pub(in crate::api) fn push_text(out: &mut Vec<u8>, bytes: &[u8], spill: Spill<'_>) {
    out.push(b'"');
    match str::from_utf8(bytes) {
        Ok(text) => push_valid(out, text, spill),
        Err(_) => bytes.utf8_chunks().for_each(|chunk| {
            push_valid(out, chunk.valid(), spill);
            push_valid(out, if chunk.invalid().is_empty() { "" } else { "\u{fffd}" }, spill);
        }),
    }
    out.push(b'"');
}

fn push_valid(out: &mut Vec<u8>, mut text: &str, spill: Spill<'_>) {
    while !text.is_empty() {
        let (chunk, rest) = text.split_at(text.floor_char_boundary(CHUNK_BYTES));
        push_escaped(out, chunk);
        spill(out);
        text = rest;
    }
}

/// Appends `"base64"`.
pub(in crate::api) fn push_base64(out: &mut Vec<u8>, bytes: &[u8], spill: Spill<'_>) {
    out.push(b'"');
    let mut encoded = String::new();
    for chunk in bytes.chunks(CHUNK_BYTES) {
        encoded.clear();
        STANDARD.encode_string(chunk, &mut encoded);
        out.extend_from_slice(encoded.as_bytes());
        spill(out);
    }
    out.push(b'"');
}

/// Appends `[0,255]`.
pub(in crate::api) fn push_byte_array(out: &mut Vec<u8>, bytes: &[u8], spill: Spill<'_>) {
    push_array(out, bytes, |out, byte| {
        push_unsigned(out, u64::from(*byte));
        spill(out);
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::encode::json;

    #[test]
    fn chunked_output_equals_unchunked_output() {
        let spilled = |push: fn(&mut Vec<u8>, &[u8], Spill<'_>), bytes: &[u8]| {
            let (mut out, mut sent) = (Vec::new(), Vec::new());
            push(&mut out, bytes, &mut |out| {
                assert!(out.len() <= 6 * CHUNK_BYTES + 1);
                sent.append(out);
            });
            [sent, out].concat()
        };
        let valid = "a<\u{2028}\u{e9}\0".repeat(9001).into_bytes();
        for bytes in [[&valid[..], b"\xff\xe2\x80", &valid].concat(), valid] {
            let (mut text, mut base64, mut array) = (Vec::new(), Vec::new(), Vec::new());
            json::push_string(&mut text, &String::from_utf8_lossy(&bytes));
            json::push_base64(&mut base64, &bytes);
            json::push_byte_array(&mut array, &bytes);
            assert!(spilled(push_text, &bytes) == text);
            assert!(spilled(push_base64, &bytes) == base64);
            assert!(spilled(push_byte_array, &bytes) == array);
        }
    }
}
