//! Maps SQLite's reads and writes of a database file to whole pages that are kept elsewhere.

use std::io;
use std::ops::Range;

/// The two bytes of page 1 that select the journal mode (SQLite: fileformat2.html, 1.3.3).
pub(super) const JOURNAL_BYTES: Range<usize> = 18..20;
const WITHOUT_WAL: [u8; 2] = [1, 1];

/// The pages behind a file that is not on the disk. SQLite sees it without a WAL.
pub(in crate::db) trait PagedFile: Send {
    /// The bytes of a page as it is kept. SQLite may be changing to another size.
    fn page_length(&self) -> usize;

    fn length(&self) -> u64;

    /// Makes the file at least this long.
    fn grow(&mut self, length: u64);

    fn read_page(&self, number: u32, into: &mut [u8]) -> io::Result<()>;

    fn write_page(&mut self, number: u32, bytes: &[u8]) -> io::Result<()>;

    fn truncate(&mut self, length: u64);

    /// Returns the page that holds byte `at`, and that page's part of `length` bytes from there.
    fn locate(&self, at: u64, length: usize) -> io::Result<(u32, Range<usize>)> {
        let size = self.page_length() as u64;
        let number = u32::try_from(at / size + 1).map_err(io::Error::other)?;
        let within = usize::try_from(at % size).map_err(io::Error::other)?;
        Ok((number, within..self.page_length().min(within + length)))
    }

    /// Reads from the virtual file. Returns the number of bytes read.
    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<usize> {
        let left = usize::try_from(self.length().saturating_sub(at)).unwrap_or(usize::MAX);
        let (count, mut done) = (into.len().min(left), 0);
        while done < count {
            let (number, part) = self.locate(at + done as u64, count - done)?;
            let into = &mut into[done..done + part.len()];
            done += part.len();
            if part.len() == self.page_length() {
                self.read_page(number, into)?;
            } else {
                let mut page = vec![0; self.page_length()];
                self.read_page(number, &mut page)?;
                into.copy_from_slice(&page[part]);
            }
        }
        if at == 0 && count >= JOURNAL_BYTES.end {
            into[JOURNAL_BYTES].copy_from_slice(&WITHOUT_WAL);
        }
        Ok(count)
    }

    /// Writes to the virtual file. That is one whole page, unless the page size changes.
    fn write_at(&mut self, mut bytes: &[u8], mut at: u64) -> io::Result<()> {
        while !bytes.is_empty() {
            let (number, part) = self.locate(at, bytes.len())?;
            let (now, rest) = bytes.split_at(part.len());
            if now.len() == self.page_length() {
                self.write_page(number, now)?;
            } else {
                let mut page = vec![0; self.page_length()];
                self.read_page(number, &mut page)?;
                page[part].copy_from_slice(now);
                self.write_page(number, &page)?;
            }
            (bytes, at) = (rest, at + now.len() as u64);
            self.grow(at);
        }
        Ok(())
    }
}
