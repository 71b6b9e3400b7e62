//! Keeps the INSERTs of a large transaction in a temporary file until they are sent.
//!
//! Sending smaller requests would save the memory too. But between two requests, the server aborts
//! a transaction if other writes have waited too long for it.

use std::cell::RefCell;
use std::io::{self, Read as _, Write as _};
use std::rc::Rc;

use crate::client::spool::{Spool, SpoolReader};

/// The size of a row's index record: the length of its SQL, its line, and its `is_joined` flag, as
/// three `u64`.
const RECORD_BYTES: usize = 24;

/// One INSERT: its SQL, its line, and whether it begins on the line where the previous one ends.
pub(super) type StoredInsert<'s> = (&'s str, u64, bool);

/// Consecutive INSERTs in a spool (a temporary file): the SQL of all of them, followed by one index
/// record for each.
#[derive(Clone)]
pub(in crate::client) struct StoredRows {
    spool: Rc<RefCell<Spool>>,
    /// The position in the spool at which the SQL starts.
    offset: u64,
    sql_bytes: usize,
    pub(super) count: usize,
    pub(super) last_line: u64,
}

impl StoredRows {
    pub(super) fn write(spool: &Rc<RefCell<Spool>>, rows: &[StoredInsert<'_>]) -> io::Result<Self> {
        let (mut out, mut records) = (spool.borrow_mut(), Vec::new());
        let (offset, mut sql_bytes, mut last_line) = (out.bytes(), 0, 0);
        for &(sql, line, is_joined) in rows {
            out.write_all(sql.as_bytes())?;
            records.push([sql.len() as u64, line, is_joined.into()].map(u64::to_le_bytes));
            (sql_bytes, last_line) = (sql_bytes + sql.len(), line);
        }
        out.write_all(records.as_flattened().as_flattened())?;
        Ok(Self { spool: Rc::clone(spool), offset, sql_bytes, count: rows.len(), last_line })
    }

    pub(super) fn sql(&self) -> io::Result<String> {
        String::from_utf8(self.read(self.offset, self.sql_bytes)?).map_err(io::Error::other)
    }

    pub(super) fn for_each(&self, each: &mut dyn FnMut(StoredInsert<'_>)) -> io::Result<()> {
        let records = self.read(self.offset + self.sql_bytes as u64, self.count * RECORD_BYTES)?;
        let all = self.sql()?;
        let mut rest = all.as_str();
        for record in records.as_chunks::<8>().0.as_chunks::<3>().0 {
            let [bytes, line, joined] = record.map(u64::from_le_bytes);
            let parts = usize::try_from(bytes).ok().and_then(|at| rest.split_at_checked(at));
            let (sql, tail) = parts.ok_or(io::ErrorKind::InvalidData)?;
            each((sql, line, joined == 1));
            rest = tail;
        }
        Ok(())
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let (spool, mut bytes) = (self.spool.borrow(), vec![0; length]);
        SpoolReader { spool: &*spool, offset }.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}
