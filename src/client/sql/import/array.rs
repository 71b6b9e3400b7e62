//! Splits a JSON array into its elements while it is being read, so that `import` can handle an
//! array of any size.
//!
//! The splitter tracks only brackets, quotes and the commas between elements. The rest of the
//! syntax is checked when each element is parsed. `serde_json` cannot find the end of an element,
//! because that may contain `NaN`.

use super::context::{Halt, bad_line};
use super::options::ImportCommand;
use super::text::{Flow, Lines};

const OUTSIDE: &str = "there is text outside the JSON array: remove it";

const UNTERMINATED: &str =
    "the JSON array has no end: the file is cut short, or lacks a quote or a bracket";

#[derive(Default)]
pub(super) struct ArraySplitter {
    is_inside: bool,
}

impl ArraySplitter {
    /// Consumes an element, and returns its text and its first line. Returns `None` after consuming
    /// something else.
    pub(super) fn next<'t>(
        &mut self,
        import: &ImportCommand,
        lines: &mut Lines<'t>,
    ) -> Result<Option<(&'t [u8], u64)>, Halt> {
        let (rest, line) = (lines.rest, lines.number + 1);
        let length = match (rest.first(), self.is_inside) {
            (Some(first), _) if import.skips(line) || b"\r\n".contains(first) => {
                return lines.next().map(|_| None).ok_or(Halt::NeedsText);
            }
            (Some(b' ' | b'\t'), _) | (Some(b','), true) => Some(0),
            (Some(b'['), false) | (Some(b']'), true) => {
                self.is_inside = !self.is_inside;
                Some(0)
            }
            (Some(_), false) => return Err(bad_line(line, OUTSIDE)),
            (None, false) => return Err(Halt::NeedsText),
            (_, true) => element_length(rest),
        };
        let Some(length) = length else {
            let has_ended = lines.flow == Flow::Ended;
            return Err(if has_ended { bad_line(line, UNTERMINATED) } else { Halt::NeedsText });
        };
        let element = &rest[..length];
        lines.number += Lines { rest: element, number: 0, flow: Flow::Paused }.count() as u64;
        lines.rest = &rest[length.max(1)..];
        Ok((length > 0).then_some((element, line)))
    }
}

/// Returns the offset of the comma or the bracket after the element at the start of `text`.
fn element_length(text: &[u8]) -> Option<usize> {
    let (mut depth, mut is_quoted, mut is_escaped) = (0_usize, false, false);
    text.iter().position(|byte| {
        match byte {
            _ if is_quoted => {
                is_quoted = is_escaped || *byte != b'"';
                is_escaped = !is_escaped && *byte == b'\\';
            }
            b',' | b']' if depth == 0 => return true,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => is_quoted = *byte == b'"',
        }
        false
    })
}
