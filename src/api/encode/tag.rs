//! Computes the `ETag` of a query result, as a digest of its columns and values.
//!
//! The tag does not depend on the node, its log or the encoding of the response, so a client can
//! compare tags from different nodes.

use sha2::{Digest as _, Sha256};

use crate::api::backups::conditions::WEAK;
use crate::common::util::hex;
use crate::engine::run::outcome::{Cell, Columns, Outcome, Receiver, Row};

/// The length of the digest, which makes a collision between two results negligible.
const TAG_BYTES: usize = 16;

#[derive(Default)]
pub(in crate::api) struct ResultEtag {
    digest: Sha256,
    /// The number of columns of the current statement.
    width: usize,
}

impl ResultEtag {
    /// Returns the value for the `ETag` header.
    pub(in crate::api) fn finish(self) -> String {
        format!("{WEAK}\"{}\"", hex::encode(&self.digest.finalize()[..TAG_BYTES]))
    }

    /// Hashes one value. Including its kind and length distinguishes `'a', 'bc'` from `'ab', 'c'`.
    fn add(&mut self, kind: u8, bytes: &[u8]) {
        self.digest.update([kind]);
        self.digest.update((bytes.len() as u64).to_le_bytes());
        self.digest.update(bytes);
    }

    fn add_row(&mut self, row: &dyn Row) {
        for at in 0..self.width {
            if let Some(bytes) = row.text_bytes(at) {
                self.add(b't', bytes);
                continue;
            }
            match row.cell(at) {
                Cell::Null => self.add(b'n', &[]),
                Cell::Integer(value) => self.add(b'i', &value.to_le_bytes()),
                Cell::Real(value) => self.add(b'r', &value.to_le_bytes()),
                Cell::Text(text) => self.add(b't', text.as_bytes()),
                Cell::Blob(bytes) => self.add(b'b', bytes),
            }
        }
    }
}

/// A `Receiver` that adds the results to a tag while passing them on to an encoder.
pub(super) struct EtagReceiver<'t>(pub(super) &'t mut ResultEtag, pub(super) &'t mut dyn Receiver);

impl Receiver for EtagReceiver<'_> {
    fn columns(&mut self, columns: Columns) {
        self.0.width = columns.names.len();
        for name in columns.names.iter().chain(&columns.declared) {
            self.0.add(b'c', name.as_bytes());
        }
        self.1.columns(columns);
    }

    fn row(&mut self, row: &dyn Row) -> bool {
        self.0.add_row(row);
        self.1.row(row)
    }

    fn large_row(&mut self, row: &dyn Row, is_wanted: &dyn Fn() -> bool) -> bool {
        self.0.add_row(row);
        self.1.large_row(row, is_wanted)
    }

    fn end(&mut self, outcome: Outcome<()>) -> bool {
        self.0.add(b'e', &[]);
        self.1.end(outcome)
    }

    fn send(&mut self, is_wanted: &dyn Fn() -> bool) -> bool {
        self.1.send(is_wanted)
    }
}
