//! Writes the text fields of CSV, TSV and plain lines, for both the server and the client.
//!
//! Text is written as bytes, because SQLite also stores text that is not UTF-8.

use super::column_kind::ColumnKind;

/// NULL in TSV.
pub(crate) const TSV_NULL: &str = "\\N";

/// The client prints a blob as this prefix and hexadecimal digits, as PostgreSQL does.
pub(crate) const BLOB_PREFIX: &str = "\\x";

/// The most bytes of a text that are appended between two calls of a [`Spill`].
const CHUNK_BYTES: usize = 12 << 10;

/// A callback that may send and empty the output buffer in the middle of a long text.
type Spill<'s> = &'s mut dyn FnMut(&mut Vec<u8>);

/// How a format keeps the separator and line breaks in a text from ending its field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Escaping {
    /// Double quotes where needed, as in RFC 4180.
    Csv,
    /// `\t`, `\n`, `\r` and `\\`.
    Tsv,
    None,
}

/// Appends texts as fields of one format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FieldWriter<'n> {
    pub(crate) escaping: Escaping,
    /// The field that stands for NULL.
    pub(crate) null: &'n str,
    /// The byte to put before whatever a spreadsheet could run as a formula, usually `'`.
    pub(crate) formula_guard: Option<u8>,
}

impl FieldWriter<'_> {
    pub(crate) fn push_name(self, out: &mut Vec<u8>, name: &str) {
        let is_quoted = self.escaping == Escaping::Csv && name_needs_quotes(name, self.null);
        self.push(out, name.as_bytes(), is_quoted, &mut |_| {});
    }

    /// Appends a text. In CSV it is also quoted if it would otherwise be imported as another value
    /// into a column of this `kind`.
    pub(crate) fn push_text(
        self,
        out: &mut Vec<u8>,
        text: &[u8],
        kind: ColumnKind,
        spill: Spill<'_>,
    ) {
        let is_quoted = self.escaping == Escaping::Csv
            && (needs_quotes(text, self.null) || kind.may_reinterpret(text));
        self.push(out, text, is_quoted, spill);
    }

    fn push(self, out: &mut Vec<u8>, text: &[u8], is_quoted: bool, spill: Spill<'_>) {
        if is_quoted {
            out.push(b'"');
        }
        let mut start = 0;
        if let Some(guard) = self.formula_guard {
            for formula in formula_starts(text, self.escaping) {
                self.push_escaped(out, &text[start..formula], is_quoted, spill);
                out.push(guard);
                start = formula;
            }
        }
        self.push_escaped(out, &text[start..], is_quoted, spill);
        if is_quoted {
            out.push(b'"');
        }
    }

    fn push_escaped(self, out: &mut Vec<u8>, text: &[u8], is_quoted: bool, spill: Spill<'_>) {
        for chunk in text.chunks(CHUNK_BYTES) {
            match self.escaping {
                Escaping::Tsv => push_replaced(out, chunk, |byte| match byte {
                    b'\\' => Some(*b"\\\\"),
                    b'\t' => Some(*b"\\t"),
                    b'\n' => Some(*b"\\n"),
                    b'\r' => Some(*b"\\r"),
                    _ => None,
                }),
                Escaping::Csv if is_quoted => {
                    push_replaced(out, chunk, |byte| (byte == b'"').then_some(*b"\"\""));
                }
                Escaping::Csv | Escaping::None => out.extend_from_slice(chunk),
            }
            spill(out);
        }
    }
}

/// Whether a CSV value needs quotes. Quotes also distinguish a text from NULL, which is written as
/// `null`, its NUL bytes from those that a power failure leaves in a file, and its start from
/// padding or a byte order mark.
fn needs_quotes(text: &[u8], null: &str) -> bool {
    // Without an early exit, the compiler can use vector instructions.
    let is_special = |byte| matches!(byte, b',' | b'"' | b'\n' | b'\r' | 0);
    text.iter().fold(text.is_empty(), |found, byte| found | is_special(*byte))
        || matches!(text, [b' ' | b'\t' | b'\x0c', ..] | [0xef, 0xbb, 0xbf, ..])
        || text == null.as_bytes()
        || text == TSV_NULL.as_bytes()
}

/// Like `needs_quotes`, for a column name. More names need quotes, because readers detect the
/// separator from the header and trim its spaces.
pub(crate) fn name_needs_quotes(name: &str, null: &str) -> bool {
    needs_quotes(name.as_bytes(), null) || name.ends_with(' ') || name.contains([';', '\t', '|'])
}

fn push_replaced(out: &mut Vec<u8>, text: &[u8], replace: impl Fn(u8) -> Option<[u8; 2]>) {
    let mut start = 0;
    for (at, byte) in text.iter().enumerate() {
        if let Some(replacement) = replace(*byte) {
            out.extend_from_slice(&text[start..at]);
            out.extend(replacement);
            start = at + 1;
        }
    }
    out.extend_from_slice(&text[start..]);
}

/// Returns the offsets in `text` at which a spreadsheet could begin a cell with a formula.
///
/// A spreadsheet that splits a file at semicolons or tabs, as is the default in much of Europe, sees
/// our quotes in the middle of its own fields and ignores them. A cell can therefore also begin
/// after those characters and after a line break. Only CSV protects its commas.
fn formula_starts(text: &[u8], escaping: Escaping) -> impl Iterator<Item = usize> {
    let ends_cell = move |byte| {
        matches!(byte, b';' | b'\t' | b'\r' | b'\n') || (byte == b',' && escaping != Escaping::Csv)
    };
    (0..text.len()).filter(move |at| match at.checked_sub(1) {
        None => matches!(text[0], b'\t' | b'\r' | b'\n') || is_formula(text),
        Some(before) => ends_cell(text[before]) && is_formula(&text[*at..]),
    })
}

/// Whether a cell is a formula once a spreadsheet has removed its leading spaces and quotes.
fn is_formula(cell: &[u8]) -> bool {
    let first = cell.iter().find(|byte| !matches!(byte, b' ' | b'"'));
    matches!(first, Some(b'=' | b'+' | b'-' | b'@'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_formula_is_guarded_wherever_a_cell_can_begin() {
        for (escaping, text, expected) in [
            (Escaping::Csv, "=1", "'=1"),
            (Escaping::Csv, "a;=1;b;@c", "a;'=1;b;'@c"),
            (Escaping::Csv, "a\t+1", "a\t'+1"),
            (Escaping::Csv, "a\n-1", "\"a\n'-1\""),
            (Escaping::Csv, "a; \"=1\"", "\"a;' \"\"=1\"\"\""),
            (Escaping::Csv, "1,-1", "\"1,-1\""),
            (Escaping::Csv, "a=b; c;", "a=b; c;"),
            (Escaping::Tsv, "1,-1;=2", "1,'-1;'=2"),
            (Escaping::None, "a\t=1", "a\t'=1"),
        ] {
            let (writer, mut out) =
                (FieldWriter { escaping, null: "", formula_guard: Some(b'\'') }, Vec::new());
            writer.push_text(&mut out, text.as_bytes(), ColumnKind::Text, &mut |_| {});
            assert_eq!(String::from_utf8(out).unwrap(), expected);
        }
    }
}
