//! Recognises *holes* in text that is being imported: the runs of NUL bytes that a power failure
//! leaves in a log file.
//!
//! After a crash, a file may have its new length without its new content. The program that writes
//! the log then appends its next line directly after the NUL bytes, so a truncated line and an
//! intact one look like a single line.
//!
//! Valid text may also contain NUL bytes, and `query --format csv` writes them unchanged. Quoted
//! values, short runs and the padding at the end of a field are therefore imported, with a warning.

/// A shorter run may be part of a value: a binary 64-bit number has up to seven NUL bytes.
const HOLE_BYTES_MIN: usize = 8;

/// The longest padding of a text in a fixed-size buffer, such as `char name[256]`.
const PADDING_BYTES_MAX: usize = 255;

/// The usual separators and the line ends.
const FIELD_ENDS: &[u8] = b",;\t|\r\n";

#[derive(Debug, thiserror::Error)]
#[error(
    "the line is damaged by a run of NUL bytes, as after a power failure: delete them and the \
     text before them in this line, or import with --follow, which leaves out only that part. \
     If they belong to a value, put it in double quotes"
)]
pub(crate) struct DamagedLine;

/// Whether a run of `length` NUL bytes is a hole. `next` is the byte after it, if there is one.
pub(crate) fn is_hole(length: usize, next: Option<u8>) -> bool {
    let ends_field = next.is_none_or(|byte| FIELD_ENDS.contains(&byte));
    if ends_field { length > PADDING_BYTES_MAX } else { length >= HOLE_BYTES_MIN }
}

/// Whether `text` has several NUL bytes in a row. A single one is an ordinary character.
pub(crate) fn has_run(text: &[u8]) -> bool {
    text.contains(&0) && text.windows(2).any(|pair| pair == [0, 0])
}

pub(crate) fn has_hole(text: &[u8]) -> bool {
    let mut length = 0;
    let mut bytes = text.iter().copied().map(Some).chain([None]);
    has_run(text)
        && bytes.any(|next| {
            if next == Some(0) {
                length += 1;
                return false;
            }
            is_hole(std::mem::take(&mut length), next)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_runs_and_padding_are_no_holes() {
        for (length, after, expected) in
            [(7, "b", false), (8, "b", true), (255, "", false), (255, ",b", false), (256, "", true)]
        {
            let text = format!("a{}{after}", "\0".repeat(length));
            assert_eq!(has_hole(text.as_bytes()), expected, "{length} {after}");
        }
    }
}
