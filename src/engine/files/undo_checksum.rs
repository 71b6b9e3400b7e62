//! The file `undo.seal`: the checksum of the database that the last load (an upload of a SQLite
//! file) replaced. That database is kept so that the load can be undone.
//!
//! Its page checksums are not kept. Without this file, an undo would compute fresh checksums from
//! any damaged pages, and the damage would go undetected.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::checksum::{self, DatabaseChecksum};
use crate::common::disk::durable;
use crate::common::os::fs;

const NAME: &str = "undo.seal";

/// A reader of a database file that fails at the end unless the database checksum matches.
struct VerifyingReader {
    file: Box<dyn Read>,
    path: PathBuf,
    page_bytes: usize,
    /// The bytes of the incomplete page that have been read so far.
    page: Vec<u8>,
    pages: u32,
    /// The checksum of a page of zeros.
    empty: u32,
    /// The expected checksum minus the terms of the pages read so far. It must end at 0.
    left: DatabaseChecksum,
}

/// Records the checksum of the file `database`.
pub(super) fn write(
    dir: &Path,
    database: &str,
    page_bytes: u32,
    checksum: DatabaseChecksum,
) -> io::Result<()> {
    durable::replace(
        &dir.join(NAME),
        format!("{database} {page_bytes} {}\n", checksum.0).as_bytes(),
    )
}

/// Wraps `file`, a reader of the database at `path`, so that it is verified. Returns it unchanged
/// if there is no checksum for that database, as after a load by an older release.
pub(in crate::engine) fn check(path: &Path, file: Box<dyn Read>) -> Box<dyn Read> {
    let text = fs::read_to_string(path.with_file_name(NAME)).unwrap_or_default();
    let words: Vec<&str> = text.split_whitespace().collect();
    let [name, page_bytes, checksum] = words[..] else { return file };
    if !path.ends_with(name) {
        return file;
    }
    match (page_bytes.parse(), checksum.parse()) {
        (Ok(page_bytes @ 512..=65_536), Ok(checksum)) => {
            let (path, empty) = (path.to_owned(), checksum::sum(&vec![0; page_bytes]));
            let (page, left) = (Vec::new(), DatabaseChecksum(checksum));
            Box::new(VerifyingReader { file, path, page_bytes, page, pages: 0, empty, left })
        }
        _ => file,
    }
}

impl Read for VerifyingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        if count == 0 && !buffer.is_empty() && self.left != DatabaseChecksum(0) {
            let path = self.path.display();
            return Err(io::Error::other(format!(
                "the disk has damaged a page of {path}; sqlite3 can read the other rows from a \
                 copy of that file"
            )));
        }
        self.page.extend_from_slice(&buffer[..count]);
        let whole = self.page.len() - self.page.len() % self.page_bytes;
        for page in self.page[..whole].chunks(self.page_bytes) {
            self.pages += 1;
            self.left.change(self.pages, checksum::sum(page), self.empty);
        }
        self.page.drain(..whole);
        Ok(count)
    }
}
