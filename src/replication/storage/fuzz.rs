//! A fuzz target for recovery of the Raft log. It builds segment files with valid checksums, except
//! where the input requests bad ones.
//!
//! The input describes each record. A record may be out of order, break the checksum chain or have
//! a corrupt body. The last file may be truncated and have trailing garbage. A log that opens must
//! reopen with the same contents, also after further appends.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::record::{self, Header, Kind, RecordContext};
use super::{Entry, Log, OpenError, Options, inspect};
use crate::common::os;
use crate::replication::raft::{EntryId, EntryKind, HardState};

/// The header salt. Its value does not matter.
const SALT: u32 = 7;

/// The record kinds, selected by the low bits of a record's first input byte.
const KINDS: [Kind; 8] = [
    Kind::Entry(EntryKind::Command),
    Kind::Entry(EntryKind::Membership),
    Kind::Entry(EntryKind::Noop),
    Kind::HardState,
    Kind::Truncate,
    Kind::Compact,
    Kind::Reset,
    Kind::Head,
];

/// Flags in the high bits of a record's first input byte: start a new segment, break the chain,
/// corrupt the body, or claim that all earlier records were synced.
const NEW_SEGMENT: u8 = 0x80;
const BAD_CHAIN: u8 = 0x40;
const BAD_BODY: u8 = 0x20;
const SYNCED: u8 = 0x10;

/// Small limits, so that even small logs have several segments.
const OPTIONS: Options =
    Options { segment_bytes: 1 << 10, ahead_bytes: 256, recent_bytes_max: 1 << 10 };

/// A temporary directory that is removed on drop.
pub(crate) struct FuzzDir(PathBuf);

impl FuzzDir {
    pub(crate) fn new() -> Self {
        // The name has a fixed length and a suffix of digits only, so that encoding it takes the
        // same code path in every run.
        let path = std::env::temp_dir().join(format!("quorlite-fuzz-{:020}", os::random_u64()));
        fs::create_dir(&path).expect("there is room for a folder");
        Self(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for FuzzDir {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).ok();
    }
}

pub(crate) fn log(data: &[u8]) {
    let dir = FuzzDir::new();
    for (sequence, bytes) in (1..).zip(segments(data)) {
        let name = format!("{sequence:010}-{:020}.log", 1);
        fs::write(dir.path().join(name), bytes).expect("there is room for a file");
    }
    inspect::inspect(dir.path()).expect("the files can be read").for_each(drop);
    let Some(first) = read(dir.path()) else { return };
    let again = read(dir.path()).expect("a log that has opened opens");
    assert_eq!(first, again, "opened again");
    let last = first.entries.last().map_or(first.start, |entry| entry.id);
    let grown = grow(dir.path(), last);
    let read = read(dir.path()).expect("a log that was written to opens");
    assert_eq!(read.start, first.start, "where it starts, after writing");
    assert_eq!(read.hard_state, first.hard_state, "hard state, after writing");
    assert_eq!(read.entries, [first.entries, grown].concat(), "entries, after writing");
}

/// Everything that a log holds.
#[derive(Debug, PartialEq)]
struct LogContents {
    hard_state: HardState,
    start: EntryId,
    entries: Vec<Entry>,
    memberships: Vec<Entry>,
}

/// Reads the whole log. If it does not open, checks that no file changed and returns `None`.
fn read(dir: &Path) -> Option<LogContents> {
    let before = contents(dir);
    let (log, recovered) = match Log::open(dir, OPTIONS) {
        Ok(opened) => opened,
        Err(OpenError::Io(error)) => panic!("the files can be read: {error}"),
        Err(refused) => {
            assert_eq!(contents(dir), before, "{refused}, and something was changed");
            return None;
        }
    };
    assert_eq!((log.start(), log.last()), (recovered.start, recovered.last), "the ends");
    let indexes = recovered.start.index + 1..=recovered.last.index;
    let entries: Vec<Entry> = indexes
        .map(|index| log.read(index).expect("an entry that was found can be read"))
        .collect();
    for entry in &entries {
        assert_eq!(log.term_at(entry.id.index), Some(entry.id.term), "a term");
    }
    let is_membership = |entry: &&Entry| entry.kind == EntryKind::Membership;
    let memberships: Vec<Entry> = entries.iter().filter(is_membership).cloned().collect();
    assert_eq!(memberships, recovered.memberships, "the memberships");
    Some(LogContents {
        hard_state: recovered.hard_state,
        start: recovered.start,
        entries,
        memberships,
    })
}

fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let entries = fs::read_dir(dir).expect("the folder is there");
    let paths = entries.map(|entry| entry.expect("it can be read").path());
    let mut files: Vec<_> =
        paths.map(|path| (path.clone(), fs::read(path).expect("it can be read"))).collect();
    files.sort();
    files
}

/// Appends and syncs some entries after `last`.
fn grow(dir: &Path, last: EntryId) -> Vec<Entry> {
    let (mut log, _) = Log::open(dir, OPTIONS).expect("it has opened before");
    let entries = (1..=3).map(|more| Entry {
        id: EntryId { term: last.term, index: last.index + more },
        kind: EntryKind::Command,
        body: Arc::from(vec![b'x'; 300]),
    });
    let entries: Vec<Entry> = entries.collect();
    for entry in &entries {
        log.append(entry);
        log.sync().expect("there is room for an entry");
    }
    entries
}

/// Builds the contents of the segment files that the fuzzer's input describes.
fn segments(data: &[u8]) -> Vec<Vec<u8>> {
    let mut rest = data;
    let mut next = || rest.split_off_first().copied();
    // The last file loses this many bytes, and then the unused input is appended to it.
    let cut = usize::from(next().unwrap_or(0));
    let mut files = Vec::new();
    let mut file = Vec::new();
    let (mut chain, mut last) = (0, EntryId::default());
    begin(&mut file, &mut chain, last);
    while let (Some(first), Some(term), Some(step), Some(length)) = (next(), next(), next(), next())
    {
        if first & NEW_SEGMENT != 0 {
            files.push(std::mem::take(&mut file));
            begin(&mut file, &mut chain, last);
        }
        let kind = KINDS[usize::from(first & 7)];
        // Usually the next index, or a slightly lower one.
        let index = last.index.saturating_add_signed(i64::from(step.cast_signed()) + 1);
        let id = EntryId { term: u64::from(term), index };
        let mut body: Vec<u8> = (0..length).map_while(|_| next()).collect();
        let synced = if first & SYNCED != 0 { file.len() as u64 } else { 0 };
        let chained = if first & BAD_CHAIN != 0 { !chain } else { chain };
        let context = RecordContext { salt: SALT, synced, chain: chained };
        let header = Header::new(kind, id, &body, context);
        if first & BAD_BODY != 0
            && let Some(byte) = body.first_mut()
        {
            *byte ^= 1;
        }
        record::push(&mut file, &header, &body);
        chain = header.checksum;
        if !matches!(kind, Kind::HardState | Kind::Compact | Kind::Head) {
            last = id;
        }
    }
    file.truncate(file.len() - cut.min(file.len()));
    file.extend_from_slice(rest);
    files.push(file);
    files
}

/// Starts a segment with its head and hard state records.
fn begin(file: &mut Vec<u8>, chain: &mut u32, previous: EntryId) {
    let mut body = b"quorlog\n".to_vec();
    body.extend([1_u32, SALT].iter().flat_map(|number| number.to_le_bytes()));
    for (kind, id, salt, body) in [
        (Kind::Head, previous, 0, body.as_slice()),
        (Kind::HardState, EntryId { term: previous.term, index: 0 }, SALT, b""),
    ] {
        let header = Header::new(kind, id, body, RecordContext { salt, synced: 0, chain: *chain });
        record::push(file, &header, body);
        *chain = header.checksum;
    }
}
