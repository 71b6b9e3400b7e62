//! Stores result rows in a temporary file when they are too many for memory.
//!
//! A session's transaction cannot stream rows at the pace of a slow client, because other writes
//! wait for that transaction. The rows are spooled instead, and sent afterwards.
//!
//! Each value is stored as its type (1 byte), its length (4 bytes) and its bytes.

use std::io::{self, BufReader, Read as _, Write as _};

use super::outcome::{Cell, Row};
use crate::replication::storage::checked_file::CheckedFile;

/// The size limit, which stops an endless query long before a typical disk is full.
const BYTES_MAX: u64 = 4 << 30;

/// Writes are buffered, because each write to the file computes the checksums of whole blocks.
const BUFFER_BYTES: usize = 16 << 10;

const NULL: u8 = 0;
const INTEGER: u8 = 1;
const REAL: u8 = 2;
const TEXT: u8 = 3;
const BLOB: u8 = 4;

#[derive(Clone, Debug)]
pub(crate) struct RowSpool {
    file: CheckedFile,
    /// Buffered bytes that follow those in the file.
    unwritten: Vec<u8>,
    columns: usize,
    rows: u64,
}

/// The type and the bytes of each value.
struct SpooledRow(Vec<(u8, Vec<u8>)>);

impl RowSpool {
    pub(super) fn new(file: CheckedFile, columns: usize) -> Self {
        Self { file, unwritten: Vec::new(), columns, rows: 0 }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.file.length()
    }

    pub(super) fn push(&mut self, row: &dyn Row) -> io::Result<()> {
        for column in 0..self.columns {
            match row.cell(column) {
                Cell::Null => self.push_value(NULL, &[]),
                Cell::Integer(integer) => self.push_value(INTEGER, &integer.to_le_bytes()),
                Cell::Real(real) => self.push_value(REAL, &real.to_le_bytes()),
                Cell::Text(text) => {
                    self.push_value(TEXT, row.text_bytes(column).unwrap_or(text.as_bytes()))
                }
                Cell::Blob(bytes) => self.push_value(BLOB, bytes),
            }?;
        }
        self.rows += 1;
        Ok(())
    }

    fn push_value(&mut self, kind: u8, bytes: &[u8]) -> io::Result<()> {
        self.unwritten.push(kind);
        self.unwritten.extend(u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes());
        if self.unwritten.len() + bytes.len() < BUFFER_BYTES {
            return self.unwritten.write_all(bytes);
        }
        if self.bytes() > BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.file.write_all(&self.unwritten)?;
        self.unwritten.clear();
        self.file.write_all(bytes)
    }

    /// Calls `visit` with each row, until it returns false.
    pub(crate) fn read(&self, visit: &mut dyn FnMut(&dyn Row) -> bool) -> io::Result<()> {
        let all = self.file.reader().chain(self.unwritten.as_slice());
        let mut from = BufReader::with_capacity(BUFFER_BYTES, all);
        let mut row = SpooledRow(vec![(NULL, Vec::new()); self.columns]);
        for _ in 0..self.rows {
            for (kind, bytes) in &mut row.0 {
                let mut head = [0; 5];
                from.read_exact(&mut head)?;
                let [tag, length @ ..] = head;
                *kind = tag;
                bytes.resize(u32::from_le_bytes(length) as usize, 0);
                from.read_exact(bytes)?;
            }
            if !visit(&row) {
                break;
            }
        }
        Ok(())
    }
}

impl Row for SpooledRow {
    fn cell(&self, column: usize) -> Cell<'_> {
        let (kind, bytes) = &self.0[column];
        match (*kind, bytes.first_chunk()) {
            (INTEGER, Some(number)) => Cell::Integer(i64::from_le_bytes(*number)),
            (REAL, Some(number)) => Cell::Real(f64::from_le_bytes(*number)),
            (TEXT, _) => Cell::Text(String::from_utf8_lossy(bytes)),
            (BLOB, _) => Cell::Blob(bytes),
            _ => Cell::Null,
        }
    }

    fn text_bytes(&self, column: usize) -> Option<&[u8]> {
        let (kind, bytes) = &self.0[column];
        (*kind == TEXT).then_some(bytes)
    }
}
