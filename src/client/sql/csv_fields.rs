//! Splits CSV into fields with `csv_core`, for both `import` and the dot-command `.import`.
//!
//! `csv_core` accepts any input, so each caller decides what wrong quoting means: `import` refuses
//! it, and `.import` warns as `sqlite3` does.

use csv_core::{ReadFieldResult, Reader, ReaderBuilder, Terminator};

pub(super) struct FieldReader {
    reader: Box<Reader>,
    separator: u8,
}

impl FieldReader {
    /// This takes far longer than splitting a line.
    pub(super) fn new(separator: u8, terminator: u8, has_quoting: bool) -> Self {
        let mut builder = ReaderBuilder::new();
        builder.delimiter(separator).terminator(Terminator::Any(terminator)).quoting(has_quoting);
        Self { reader: Box::new(builder.build()), separator }
    }

    /// Prepares for a new record.
    pub(super) fn begin(&mut self) {
        self.reader.reset();
        // At the start of its input, the reader would drop U+FEFF and skip empty lines. It is
        // therefore given an empty field first.
        self.feed(&[self.separator], &mut Vec::new());
    }

    /// Appends the unquoted text of `input` to `field`. If a field ends in it, stops there and
    /// returns the number of bytes read, including the separator or the terminator.
    pub(super) fn feed(&mut self, input: &[u8], field: &mut Vec<u8>) -> Option<usize> {
        let (mut output, mut total) = ([0; 128], 0);
        while total < input.len() {
            let (result, read, written) = self.reader.read_field(&input[total..], &mut output);
            field.extend_from_slice(&output[..written]);
            total += read;
            if matches!(result, ReadFieldResult::Field { .. }) {
                return Some(total);
            }
        }
        None
    }
}
