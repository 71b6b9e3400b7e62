//! Reads which pages a finished rollback journal or WAL may have changed in its database.
//!
//! A rollback journal is a series of segments, each with a header and the original content of some
//! pages (SQLite: fileformat2.html, section 3). It lacks two kinds of changed pages: those beyond
//! the database's earlier end, and reused free leaves. To take a leaf, SQLite must change its trunk,
//! so the leaves of each journaled page that can be a trunk count as changed too.

use std::io::{self, BufReader, Read};

use super::freelist::trunk_leaves;
use super::view::CHANGE_COUNTER_AT;
use super::wal_view::WalView;
use super::written::WrittenPages;
use crate::common::os::fs::File;
use crate::engine::files::checksum::read_up_to;
use crate::engine::files::header::word;

pub(super) const MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];

/// A header has the magic, the number of records, a nonce, and the three sizes.
const HEADER_BYTES: usize = 28;
const RECORDS_AT: usize = 8;
const NONCE_AT: usize = 12;
const PAGES_AT: usize = 16;
const SECTOR_BYTES_AT: usize = 20;
const PAGE_BYTES_AT: usize = 24;

/// A record has the page's number before its content, and a checksum after it.
const NUMBER_BYTES: usize = 4;

/// The checksum is the nonce plus the bytes at this distance from each other.
const CHECKSUM_STEP: usize = 200;

/// The offset in a WAL's header of the number of its restarts.
const RESTARTS_AT: u64 = 12;

const BUFFER_BYTES: usize = 64 << 10;

/// What a journal tells about its transaction, apart from the pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Transaction {
    /// The size of the database before it.
    pub(super) pages: u32,
    /// The change counter before it. Each commit journals that, but a rollback may not.
    pub(super) counter: Option<u32>,
    /// Whether the last segment is unsynced. Under `synchronous=OFF`, a rollback does not show.
    pub(super) is_rolled_back: bool,
}

/// Adds the pages of a rollback journal to `written`. Returns `None` if it is not intact or has the
/// remains of an earlier transaction, because `locking_mode=EXCLUSIVE` and `journal_mode=PERSIST`
/// use one file for several.
pub(super) fn read_journal(
    journal: impl Read,
    written: &mut WrittenPages,
) -> io::Result<Option<Transaction>> {
    let (mut journal, mut first) = (BufReader::with_capacity(BUFFER_BYTES, journal), [0; _]);
    if !fill(&mut journal, &mut first)? {
        return Ok(None);
    }
    let [pages, sector_bytes, page_bytes] =
        [PAGES_AT, SECTOR_BYTES_AT, PAGE_BYTES_AT].map(|at| word(&first, at));
    let is_size = |bytes: u32, min| bytes.is_power_of_two() && (min..=65_536).contains(&bytes);
    if !is_size(sector_bytes, 32) || !is_size(page_bytes, 512) {
        return Ok(None);
    }
    written.add_size(pages);
    let (mut found, mut leaves) =
        (Transaction { pages, counter: None, is_rolled_back: false }, Vec::new());
    let mut record = vec![0; page_bytes as usize + 2 * NUMBER_BYTES];
    let mut header: [u8; HEADER_BYTES] = first;
    while header[PAGES_AT..] == first[PAGES_AT..] {
        skip(&mut journal, u64::from(sector_bytes) - HEADER_BYTES as u64)?;
        // A segment gets its magic and its number of records when it is synced.
        found.is_rolled_back = !header.starts_with(&MAGIC);
        let records = if found.is_rolled_back { u32::MAX } else { word(&header, RECORDS_AT) };
        for _ in 0..records {
            if !fill(&mut journal, &mut record)? {
                break;
            }
            let (number, page) = (word(&record, 0), &record[NUMBER_BYTES..][..page_bytes as usize]);
            let summed = page.iter().rev().skip(CHECKSUM_STEP - 1).step_by(CHECKSUM_STEP);
            let sum =
                summed.fold(word(&header, NONCE_AT), |sum, byte| sum.wrapping_add((*byte).into()));
            if sum != word(&record, NUMBER_BYTES + page.len()) {
                return Ok(None);
            }
            if number == 1 {
                found.counter.get_or_insert(word(page, CHANGE_COUNTER_AT));
            }
            if (1..=pages).contains(&number) {
                written.add_journaled(number, page);
                leaves.extend(trunk_leaves(page, pages).into_iter().flatten());
            }
        }
        let bytes = u64::from(records) * record.len() as u64;
        skip(&mut journal, bytes.next_multiple_of(sector_bytes.into()) - bytes)?;
        if !fill(&mut journal, &mut header)? {
            break;
        }
    }
    written.pages.extend(leaves);
    // Only the name of a super-journal may follow, which is shorter than a record.
    let rest = skip(&mut journal, record.len() as u64)? + HEADER_BYTES as u64;
    Ok((rest < record.len() as u64).then_some(found))
}

/// Returns the random number with which the present transaction has begun a rollback journal.
pub(super) fn read_nonce(journal: &File) -> Option<[u8; 4]> {
    let mut nonce = [0; 4];
    read_up_to(journal, NONCE_AT as u64, &mut nonce).ok().map(|_| nonce)
}

/// Adds the committed pages of a WAL to `written`. Returns whether it has commits, or `None` if a
/// restart has overwritten earlier ones.
pub(super) fn read_wal(wal: File, written: &mut WrittenPages) -> io::Result<Option<bool>> {
    let mut restarts = [0; 4];
    read_up_to(&wal, RESTARTS_AT, &mut restarts)?;
    if restarts != [0; 4] {
        return Ok(None);
    }
    let frames = WalView::read_file(wal, u32::MAX, None)?.map(|(_, frames)| frames);
    Ok(Some(frames.inspect(|frames| frames.add_to(written)).is_some()))
}

/// Returns false if the journal ends before `into` is full.
fn fill(journal: &mut impl Read, into: &mut [u8]) -> io::Result<bool> {
    match journal.read_exact(into) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| true),
    }
}

/// Returns the number of bytes that were there to skip.
fn skip(journal: &mut impl Read, bytes: u64) -> io::Result<u64> {
    io::copy(&mut journal.take(bytes), &mut io::sink())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rusqlite::Connection;

    use super::*;

    /// Compares the journals of plain SQLite with what their transactions have really changed.
    #[test]
    fn a_journal_names_each_changed_page_and_its_original() {
        let dir = tempfile::tempdir().unwrap();
        let [path, journal, kept] = ["a", "a-journal", "kept"].map(|name| dir.path().join(name));
        let connection = Connection::open(&path).unwrap();
        connection.execute_batch("PRAGMA page_size = 512; CREATE TABLE t(v)").unwrap();
        let insert = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 99)
            INSERT INTO t SELECT randomblob(900) FROM n";
        let steps = [insert, "UPDATE t SET v = randomblob(700)", "DELETE FROM t WHERE rowid % 3"];
        for round in 0..24 {
            let (before, sync) = (fs::read(&path).unwrap(), ["FULL", "OFF"][round / 3 % 2]);
            let (sql, end) = (steps[round % 3], if round % 4 == 3 { "ROLLBACK" } else { "COMMIT" });
            let begin = format!("PRAGMA cache_size = 5; PRAGMA synchronous = {sync}; BEGIN; {sql}");
            connection.execute_batch(&format!("{begin}; INSERT INTO t VALUES(0)")).unwrap();
            let mut open = fs::File::open(&journal).unwrap();
            connection.execute_batch(end).unwrap();
            io::copy(&mut open, &mut fs::File::create(&kept).unwrap()).unwrap();

            let (bytes, mut written) = (fs::read(&kept).unwrap(), WrittenPages::default());
            let start = read_journal(&*bytes, &mut written).unwrap().unwrap();
            assert_eq!(start.pages as usize * 512, before.len());
            assert!(end == "ROLLBACK" || start.counter == Some(word(&before, CHANGE_COUNTER_AT)));
            assert_eq!(start.is_rolled_back, end == "ROLLBACK" && sync == "FULL");
            let after = fs::read(&path).unwrap();
            for (number, (old, new)) in (1..).zip(before.chunks(512).zip(after.chunks(512))) {
                assert!(old == new || written.pages.contains(number), "{round}: page {number}");
                assert!(written.originals.get(&number).is_none_or(|original| original == old));
            }
            for at in (0..bytes.len().min(2000)).step_by(round + 1) {
                let mut damaged = bytes[..bytes.len().min(4000)].to_vec();
                damaged[at] ^= 0x81;
                read_journal(&*damaged, &mut WrittenPages::default()).unwrap();
            }
        }
    }
}
