//! Reads the page checksums of a database directory that release 0.3.0 or earlier wrote.
//!
//! Version 1 of the file `sums` has the line `{"version":1,"mark":123,"pages":2}`, the CRC32C of
//! each page or 0 if it is unknown, and the CRC32C of all that. It is valid only while the CRC32C
//! of the file `mark` equals the field of that name.
//!
//! The first start builds the current table from these checksums in a temporary file, and renames
//! it over the old one. Until that rename, a crash leaves the old directory as it was.

use std::io;
use std::path::Path;

use serde::Deserialize;

use crate::common::os::fs::{self, File};
use crate::common::util::streams;
use crate::engine::files::sums_table::{self, SumsTable};
use crate::engine::files::{mark, spare_mark};

/// The first line is far shorter than this.
const LINE_BYTES_MAX: u64 = 4096;

#[derive(Deserialize)]
struct FirstLine {
    version: u64,
    mark: u32,
    pages: usize,
}

/// Whether release 0.3.0 or earlier wrote the directory. In those releases, a checkpoint by another
/// program left a wrong database checksum for intact pages.
pub(crate) fn is_old_directory(dir: &Path) -> bool {
    !fs::is_present(&dir.join(spare_mark::NAME))
        && SumsTable::open(&dir.join(sums_table::NAME)).is_none()
}

/// Reads the checksums from a version 1 file, if it is intact and belongs to the checkpoint record
/// in `dir`. An unknown checksum is `None`.
pub(crate) fn read(dir: &Path) -> Option<Vec<Option<u32>>> {
    let path = dir.join(sums_table::NAME);
    let head = streams::read_prefix(File::open(&path).ok()?, LINE_BYTES_MAX).ok()?;
    let end = head.iter().position(|byte| *byte == b'\n')?;
    let line: FirstLine = serde_json::from_slice(&head[..end]).ok()?;
    let bytes = fs::read(&path).ok()?;
    let (content, check) = bytes.split_last_chunk::<4>()?;
    let (sums, rest) = content.get(end + 1..)?.as_chunks::<4>();
    let is_valid = line.version == 1
        && crc32c::crc32c(content) == u32::from_le_bytes(*check)
        && line.pages == sums.len()
        && rest.is_empty()
        && line.mark == crc32c::crc32c(&fs::read(dir.join(mark::NAME)).ok()?);
    let known = |sum: &[u8; 4]| Some(u32::from_le_bytes(*sum)).filter(|sum| *sum != 0);
    is_valid.then(|| sums.iter().map(known).collect())
}

/// Overrides computed checksums with those from a version 1 file, which were computed before any
/// damage that the database has now.
pub(crate) fn copy_into(table: &mut SumsTable, dir: &Path) -> io::Result<()> {
    let mut known = (1..).zip(read(dir).unwrap_or_default());
    known.try_for_each(|(page, sum)| sum.map_or(Ok(()), |sum| table.set(page, sum)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn version_1_is_used_only_if_intact_and_matching_the_mark() {
        let dir = tempfile::tempdir().unwrap();
        let (path, mark) = (dir.path().join(sums_table::NAME), dir.path().join(mark::NAME));
        fs::write(&mark, "one").unwrap();
        let line = json!({"version": 1, "mark": crc32c::crc32c(b"one"), "pages": 2});
        let mut bytes = format!("{line}\n").into_bytes();
        bytes.extend([10, 0, 0, 0, 0, 0, 0, 0]);
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            fs::write(&path, flipped).unwrap();
            assert_eq!(read(dir.path()), None, "byte {at}");
        }
        fs::write(&path, &bytes).unwrap();
        assert_eq!(read(dir.path()), Some(vec![Some(10), None]));
        fs::write(&mark, "two").unwrap();
        assert_eq!(read(dir.path()), None);
    }
}
