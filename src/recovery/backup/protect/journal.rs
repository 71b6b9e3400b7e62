//! The local state of a protected file, which survives a crash and a power cut.
//!
//! Each log entry is synced here before it is uploaded, together with the checksums of the pages
//! that it changes. After a restart, the same entry is uploaded again if the target lacks it. An
//! upload that arrives late can therefore never contradict a later entry.
//!
//! Entries stay for a target that is behind, up to a limit. Beyond it, that target gets a full backup
//! instead.
//!
//! | file | content |
//! |---|---|
//! | `sums` | each page's checksum, the [`SavedState`] as JSON, its length, and a CRC-32C |
//! | `journal` | the records since then, each with its length and CRC-32C |
//! | `body-SHA256` | the compressed changes of a large entry, until it is uploaded |
//!
//! A record is one zstd frame with the state as JSON and the entry's body, each preceded by its
//! length, and then the number and checksum of each changed page. Numbers are little-endian.

use std::io::{self, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::verdict::Rejection;
use crate::common::disk::durable::{self, TemporaryPath};
use crate::common::os::fs::{self, File};
use crate::engine::entries::body_of;
use crate::engine::files::mark::AppliedState;
use crate::engine::follow::record::FileRecord;
use crate::engine::follow::sums::{PageSum, PageSums, SUM_BYTES};
use crate::engine::follow::view::FileIdentity;
use crate::recovery::restore::format::log_file::{ZSTD_LEVEL, is_load};
use crate::replication::raft::EntryKind;
use crate::replication::storage::Entry;

const SUMS: &str = "sums";
const JOURNAL: &str = "journal";
const BODY: &str = "body-";

/// The size of a length and a CRC-32C.
const FRAME_BYTES: u64 = 8;

/// The journal is folded into `sums` at this size, or once this many checksums are held in memory.
const JOURNAL_BYTES_MAX: u64 = 4 << 20;
const RECENT_SUMS_MAX: usize = 32 << 10;

/// The entries that wait for a target may be as large as the database, up to this size.
const BACKLOG_BYTES_MAX: u64 = 64 << 20;

/// What is known about the file after a log entry.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct SavedState {
    /// The random name under which the file appears at the target, like a cluster.
    pub(super) cluster: String,
    pub(super) applied_state: AppliedState,
    pub(super) page_bytes: u32,
    pub(super) pages: u32,
    pub(super) file: FileIdentity,
    /// SQLite's change counter, if the file has a rollback journal.
    pub(super) counter: Option<u32>,
    /// Release 0.8.0 has not recorded this.
    pub(super) record: Option<FileRecord>,
    pub(super) checked: PassedCheck,
    pub(super) rejection: Option<Rejection>,
}

impl SavedState {
    pub(super) fn bytes(&self) -> u64 {
        u64::from(self.pages) * u64::from(self.page_bytes)
    }
}

/// The last integrity check.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct PassedCheck {
    pub(super) unix_ms: i64,
    /// The last entry before the check.
    pub(super) entry: u64,
    pub(super) rows: u64,
    /// The pages that were not free.
    pub(super) pages: u32,
}

/// Changed pages with their new checksums.
type ChangedSums = Vec<(u32, PageSum)>;

pub(super) struct Journal {
    dir: PathBuf,
    length: u64,
    entries: Vec<StoredEntry>,
    pub(super) state: SavedState,
    may_have_bodies: bool,
}

struct StoredEntry {
    index: u64,
    /// The offset of its record.
    at: u64,
    /// The SHA-256 of its detached body.
    body: Option<Box<str>>,
}

impl StoredEntry {
    fn new(entry: &Entry, at: u64) -> Self {
        Self { index: entry.id.index, at, body: body_of(entry).map(Into::into) }
    }
}

struct Record {
    state: SavedState,
    /// `None` if the record only updates the state.
    entry: Option<Entry>,
    sums: ChangedSums,
    /// The offset of the next record.
    end: u64,
}

impl Journal {
    /// Also returns the checksums of the pages, unless they are lost. The state is the default one
    /// if the directory is new.
    pub(super) fn open(dir: &Path) -> io::Result<(Self, Option<PageSums>)> {
        durable::sweep(dir)?;
        let path = dir.join(JOURNAL);
        let file = File::options().read(true).write(true).create(true).open(&path);
        let file = file.map_err(|error| durable::at(&path, &error))?;
        durable::sync_folder(dir)?;
        let (state, mut sums) = read_sums(&dir.join(SUMS))?.unzip();
        let (dir, state) = (dir.to_owned(), state.unwrap_or_default());
        let mut journal =
            Self { dir, length: 0, entries: Vec::new(), state, may_have_bodies: true };
        while let Some(Record { state, entry, sums: changed, end }) =
            read_record(&file, journal.length)?
        {
            let (index, known) = (state.applied_state.applied.index, journal.applied());
            if index > known {
                sums.take_if(|_| index > known + 1 || entry.as_ref().is_none_or(is_load));
                sums.iter_mut().for_each(|sums| sums.apply(state.pages, changed.iter().copied()));
            }
            journal.entries.extend(entry.map(|entry| StoredEntry::new(&entry, journal.length)));
            journal.length = end;
            if index >= known {
                journal.state = state;
            }
        }
        // A record that a crash has left unsynced must be durable before it is uploaded.
        journal.truncate(journal.length).map(|()| (journal, sums))
    }

    pub(super) fn applied(&self) -> u64 {
        self.state.applied_state.applied.index
    }

    /// Forgets everything, and continues from `state`.
    pub(super) fn reset(&mut self, state: SavedState) -> io::Result<()> {
        durable::remove(&self.dir.join(SUMS))?;
        self.state = state;
        self.truncate(0)
    }

    /// Durably records `state`. `body` is the entry that has led to it, and is empty if there is
    /// none.
    pub(super) fn append(
        &mut self,
        state: SavedState,
        body: &[u8],
        sums: &[(u32, PageSum)],
    ) -> io::Result<()> {
        let mut content = Vec::new();
        for part in [json!(state).to_string().as_bytes(), body] {
            content.extend(length_of(part)?);
            content.extend(part);
        }
        for (page, sum) in sums {
            content.extend(page.to_le_bytes());
            content.extend(sum.0.to_le_bytes());
        }
        // A stream of unknown size would set up two megabytes of tables for each small record.
        let packed = zstd::bulk::compress(&content, ZSTD_LEVEL)?;
        drop(content);
        let frame = [length_of(&packed)?, crc32c::crc32c(&packed).to_le_bytes()];
        let file = self.file()?;
        let written = file.write_all_at(frame.as_flattened(), self.length).and_then(|()| {
            file.write_all_at(&packed, self.length + FRAME_BYTES)?;
            durable::sync_contents(&file)
        });
        written.map_err(|error| durable::at(&self.dir.join(JOURNAL), &error))?;
        self.entries
            .extend(entry_of(&state, body).map(|entry| StoredEntry::new(&entry, self.length)));
        (self.state, self.length) = (state, self.length + FRAME_BYTES + packed.len() as u64);
        Ok(())
    }

    /// Returns the first entry from `index` on that the journal still has.
    pub(super) fn entry_from(&self, index: u64) -> io::Result<Option<Entry>> {
        let Some(entry) = self.entries.iter().find(|entry| entry.index >= index) else {
            return Ok(None);
        };
        Ok(read_record(&self.file()?, entry.at)?.and_then(|record| record.entry))
    }

    /// Returns the path for the body with this SHA-256, which the caller may create.
    pub(super) fn body_path(&mut self, sha256: &str) -> PathBuf {
        self.may_have_bodies = true;
        self.dir.join(format!("{BODY}{sha256}"))
    }

    /// Frees disk space and memory. One target must have all entries, and all others those up to
    /// `archived`. Returns the last entry that is no longer kept for them.
    pub(super) fn compact(&mut self, sums: &mut PageSums, mut archived: u64) -> io::Result<u64> {
        let backlog_max = self.state.bytes().clamp(JOURNAL_BYTES_MAX, BACKLOG_BYTES_MAX);
        let body_bytes = |sha256| fs::metadata(self.dir.join(format!("{BODY}{sha256}"))).ok();
        let bodies = self.bodies_after(archived).filter_map(body_bytes).map(|body| body.len());
        if self.length - self.end_of(archived) + bodies.sum::<u64>() > backlog_max {
            archived = self.applied();
        }
        if self.may_have_bodies {
            for entry in fs::read_dir(&self.dir)? {
                let entry = entry?;
                if let Some(sha256) = entry.file_name().to_string_lossy().strip_prefix(BODY)
                    && !self.bodies_after(archived).any(|needed| needed == sha256)
                {
                    durable::unlink(&entry.path())?;
                }
            }
            self.may_have_bodies = self.bodies_after(archived).count() > 0;
        }
        let end = self.end_of(archived);
        if end >= JOURNAL_BYTES_MAX || sums.recent_count() >= RECENT_SUMS_MAX {
            let mut writer = SumsWriter::create(&self.dir)?;
            (1..=sums.pages).try_for_each(|page| writer.push(sums.get(page)?))?;
            *sums = writer.finish(&self.state)?;
            self.drop_start(end)?;
        }
        Ok(archived)
    }

    fn bodies_after(&self, index: u64) -> impl Iterator<Item = &str> {
        let later = self.entries.iter().filter(move |entry| entry.index > index);
        later.filter_map(|entry| entry.body.as_deref())
    }

    /// The offset of the first entry after `index`.
    fn end_of(&self, index: u64) -> u64 {
        self.entries.iter().find(|entry| entry.index > index).map_or(self.length, |entry| entry.at)
    }

    /// Removes the records before the offset `end`.
    fn drop_start(&mut self, end: u64) -> io::Result<()> {
        let (mut old, path) = (self.file()?, self.dir.join(JOURNAL));
        old.seek(SeekFrom::Start(end))?;
        let replaced = durable::replace_from(&path, &mut (&mut old).take(self.length - end));
        // The last sync may have failed after the file was replaced.
        if old.is_gone_from(&path) {
            self.entries.retain(|entry| entry.at >= end);
            self.entries.iter_mut().for_each(|entry| entry.at -= end);
            self.length -= end;
        }
        replaced
    }

    fn truncate(&mut self, length: u64) -> io::Result<()> {
        let file = self.file()?;
        file.set_len(length)?;
        self.entries.retain(|entry| entry.at < length);
        self.length = length;
        durable::sync(&file, &self.dir.join(JOURNAL))
    }

    /// It does not stay open, because a process may protect thousands of files.
    fn file(&self) -> io::Result<File> {
        let path = self.dir.join(JOURNAL);
        File::options()
            .read(true)
            .write(true)
            .open(&path)
            .map_err(|error| durable::at(&path, &error))
    }
}

/// Returns `None` at the end of the file, and for a record that is not intact.
fn read_record(file: &File, at: u64) -> io::Result<Option<Record>> {
    let Some((length, sum)) = read_frame(file, at)? else { return Ok(None) };
    let end = at + FRAME_BYTES + u64::from(length);
    if end > file.metadata()?.len() {
        return Ok(None);
    }
    let mut packed = vec![0; length as usize];
    file.read_exact_at(&mut packed, at + FRAME_BYTES)?;
    let content = (crc32c::crc32c(&packed) == sum).then(|| zstd::decode_all(&*packed).ok());
    Ok(content.flatten().and_then(|content| parse_record(&content, end)))
}

fn entry_of(state: &SavedState, body: &[u8]) -> Option<Entry> {
    let (id, kind) = (state.applied_state.applied, EntryKind::Command);
    (!body.is_empty()).then(|| Entry { id, kind, body: body.into() })
}

fn parse_record(mut rest: &[u8], end: u64) -> Option<Record> {
    let mut part = || {
        let length = u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?);
        rest.split_off(..length as usize)
    };
    let (state, body): (SavedState, _) = (serde_json::from_slice(part()?).ok()?, part()?);
    let entry = entry_of(&state, body);
    let parse_sum = |[a, b, c, d, sum @ ..]: [u8; 4 + SUM_BYTES]| {
        (u32::from_le_bytes([a, b, c, d]), PageSum(u64::from_le_bytes(sum)))
    };
    let sums = rest.as_chunks().0.iter().copied().map(parse_sum).collect();
    Some(Record { state, entry, sums, end })
}

fn length_of(bytes: &[u8]) -> io::Result<[u8; 4]> {
    u32::try_from(bytes.len()).map(u32::to_le_bytes).map_err(io::Error::other)
}

/// Reads a length and a CRC-32C, unless the file ends before.
fn read_frame(file: &File, at: u64) -> io::Result<Option<(u32, u32)>> {
    let mut frame = [[0; 4]; 2];
    match file.read_exact_at(frame.as_flattened_mut(), at) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(|()| Some(frame.map(u32::from_le_bytes).into())),
    }
}

/// Returns `None` if the file is missing or damaged.
fn read_sums(path: &Path) -> io::Result<Option<(SavedState, PageSums)>> {
    let Some(mut file) = durable::optional(path, File::open(path))? else { return Ok(None) };
    let end = file.metadata()?.len().saturating_sub(FRAME_BYTES);
    let Some((length, sum)) = read_frame(&file, end)? else { return Ok(None) };
    let mut checked = crc32c::Crc32cWriter::new(io::sink());
    io::copy(&mut (&mut file).take(end), &mut checked)?;
    let Some(at) = end.checked_sub(length.into()).filter(|_| checked.crc32c() == sum) else {
        return Ok(None);
    };
    let mut text = vec![0; length as usize];
    file.read_exact_at(&mut text, at)?;
    Ok(serde_json::from_slice(&text).ok().map(|state: SavedState| {
        let sums = PageSums::new(path.to_owned(), state.page_bytes, state.pages);
        (state, sums)
    }))
}

/// Replaces the file `sums` atomically.
pub(super) struct SumsWriter {
    path: TemporaryPath,
    into: BufWriter<crc32c::Crc32cWriter<File>>,
}

impl SumsWriter {
    pub(super) fn create(dir: &Path) -> io::Result<Self> {
        let path = TemporaryPath::new(durable::temporary_path(&dir.join(SUMS)));
        let file = File::options().read(true).write(true).create(true).truncate(true).open(&*path);
        let file = file.map_err(|error| durable::at(&path, &error))?;
        Ok(Self { path, into: BufWriter::new(crc32c::Crc32cWriter::new(file)) })
    }

    /// Adds the checksum of the next page.
    pub(super) fn push(&mut self, sum: PageSum) -> io::Result<()> {
        self.into.write_all(&sum.0.to_le_bytes())
    }

    pub(super) fn finish(mut self, state: &SavedState) -> io::Result<PageSums> {
        let text = json!(state).to_string();
        self.into.write_all(text.as_bytes())?;
        let checked = self.into.into_inner().map_err(io::Error::from)?;
        let frame = [length_of(text.as_bytes())?, checked.crc32c().to_le_bytes()];
        let mut file = checked.into_inner();
        file.write_all(frame.as_flattened())?;
        durable::sync(&file, &self.path)?;
        let path = self.path.with_file_name(SUMS);
        durable::rename(&self.path, &path)?;
        self.path.keep();
        Ok(PageSums::new(path, state.page_bytes, state.pages))
    }
}
