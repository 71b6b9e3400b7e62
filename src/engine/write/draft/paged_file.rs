//! Maps SQLite's byte-range reads and writes of a database file to whole pages that are stored
//! elsewhere. The draft (the leader's copy-on-write overlay) and virtual databases implement the
//! page operations, and the VFS calls `read_at` and `write_at`.

use std::io;
use std::ops::Range;

/// The two bytes of page 1 that select the journal mode (SQLite: fileformat2.html, 1.3.3).
pub(super) const JOURNAL_BYTES: Range<usize> = 18..20;
const WITHOUT_WAL: [u8; 2] = [1, 1];

/// The pages behind a database file that is not on disk. SQLite sees the file as one that does not
/// use a WAL.
pub(in crate::engine) trait PagedFile: Send {
    /// The size of a stored page. SQLite may be in the middle of changing to another page size.
    fn page_length(&self) -> usize;

    fn length(&self) -> u64;

    /// Makes the file at least this long.
    fn grow(&mut self, length: u64);

    fn read_page(&self, number: u32, into: &mut [u8]) -> io::Result<()>;

    fn write_page(&mut self, number: u32, bytes: &[u8]) -> io::Result<()>;

    fn truncate(&mut self, length: u64);

    /// Returns the number of the page that holds byte `at`, and the range within that page of the
    /// next `length` bytes, cut off at the page's end.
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

    /// Writes to the virtual file. SQLite writes one whole page, unless it is changing the page
    /// size.
    fn write_at(&mut self, mut bytes: &[u8], mut at: u64) -> io::Result<()> {
        while !bytes.is_empty() {
            let (number, part) = self.locate(at, bytes.len())?;
            let (chunk, rest) = bytes.split_at(part.len());
            if chunk.len() == self.page_length() {
                self.write_page(number, chunk)?;
            } else {
                let mut page = vec![0; self.page_length()];
                self.read_page(number, &mut page)?;
                page[part].copy_from_slice(chunk);
                self.write_page(number, &page)?;
            }
            (bytes, at) = (rest, at + chunk.len() as u64);
            self.grow(at);
        }
        Ok(())
    }
}
