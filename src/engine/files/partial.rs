//! Overwrites what is left of a damaged database with a peer's database, in place, so that the disk
//! needs no space for both. This is the file side of a refill, which runs before the node starts
//! and transfers only the blocks that differ.
//!
//! The file is first moved out of the database directory, so that the checkpoint record (`Mark`)
//! never names a mix of two states. After a crash, the node has either no record or the one that
//! `recovery::quarantine` wrote. The next attempt continues with the same file.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::checksum::{self, DatabaseChecksum};
use super::header::DatabaseHeader;
use super::mark::{self, AppliedState, BadMark, Mark, Stamp, State};
use super::recovery::{self, EMPTY_BYTES};
use super::{spare_mark, sums_table, wal};
use crate::common::disk::durable;
use crate::common::os::fs::{self, File};

/// The subdirectory of the data directory to which an unusable database is moved.
pub(crate) const QUARANTINE_DIR: &str = "damaged-database";

/// The name, in `QUARANTINE_DIR`, of the file that is being overwritten.
const NAME: &str = "partial";

/// The unit in which a device fails to read, and therefore the unit that is compared and written.
const BLOCK_BYTES: usize = 4096;

/// The database files of a data directory, in whatever state.
pub(crate) struct OldDatabase {
    /// The `db` directory.
    dir: PathBuf,
    /// The path of `QUARANTINE_DIR`.
    aside: PathBuf,
}

impl OldDatabase {
    pub(crate) fn new(directory: &Path) -> Self {
        Self { dir: directory.join("db"), aside: directory.join(QUARANTINE_DIR) }
    }

    /// Whether both the checkpoint record and its spare copy are lost. A record that a newer
    /// release wrote does not count as lost.
    pub(crate) fn has_lost_mark(&self) -> bool {
        let is_newer = |text: &[u8]| matches!(Mark::from_text(text), Err(BadMark::Newer(_)));
        let is_lost = || match durable::read(&self.dir.join(mark::NAME)) {
            Ok(Some(text)) => !is_newer(&text),
            Ok(None) => self.current().is_some() || self.is_being_overwritten(),
            Err(error) => durable::is_bad_block(&error),
        };
        Mark::read(&self.dir).is_err()
            && is_lost()
            && !spare_mark::texts(&self.dir).any(|text| is_newer(&text))
    }

    /// Whether an earlier attempt has begun to overwrite the database.
    pub(crate) fn is_being_overwritten(&self) -> bool {
        fs::is_dir(&self.dir) && self.base() == Some(self.aside.join(NAME))
    }

    /// The disk space that [`Self::begin_overwrite`] would reuse.
    pub(crate) fn bytes(&self) -> u64 {
        self.base().map_or(0, |path| length_of(&path) + length_of(&wal::path_of(&path)))
    }

    /// Moves the database aside and opens it to be overwritten. This cannot be undone.
    pub(crate) fn begin_overwrite(self) -> io::Result<PartialDatabase> {
        let (path, has_mark) = (self.aside.join(NAME), Mark::read(&self.dir).is_ok());
        let mut base = self.base();
        durable::create_folder(&self.aside)?;
        if has_mark && let Some(current) = self.current() {
            if !recovery::quarantine(&self.dir, &self.aside).map_err(io::Error::other)? {
                return Err(io::Error::other("an older release has written the mark"));
            }
            base = current.file_name().map(|name| self.aside.join(name));
        } else if !has_mark {
            // An outdated spare copy of the record would become valid again once the database has
            // moved.
            durable::remove(&self.dir.join(spare_mark::NAME))?;
        }
        if let Some(base) = base {
            durable::remove(&wal::path_of(&base))?;
            durable::rename(&base, &path)?;
            durable::sync_folder_of(&base)?;
        }
        durable::remove(&self.aside.join(sums_table::NAME))?;
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&path);
        let file = file.map_err(|error| durable::at(&path, &error))?;
        let checksum = DatabaseChecksum(0);
        Ok(PartialDatabase {
            old_database: self,
            file,
            offset: 0,
            pages: 0,
            page_bytes: 0,
            checksum,
        })
    }

    /// The file that probably has the most in common with the peers' database.
    fn base(&self) -> Option<PathBuf> {
        let partial = Some(self.aside.join(NAME)).filter(|path| fs::is_present(path));
        self.current().or(partial).or_else(|| Some(self.aside.join(newest_in(&self.aside)?)))
    }

    /// The database in use, unless it is empty.
    fn current(&self) -> Option<PathBuf> {
        let marked = Mark::read(&self.dir).ok().map(|mark| mark.database);
        let path = self.dir.join(marked.or_else(|| newest_in(&self.dir))?);
        (length_of(&path) > EMPTY_BYTES).then_some(path)
    }
}

/// A file that equals the peer's database up to `offset`.
pub(crate) struct PartialDatabase {
    old_database: OldDatabase,
    file: File,
    offset: u64,
    /// The number of pages before `offset`.
    pages: u32,
    page_bytes: usize,
    /// Computed from the bytes that were verified on arrival, and not read back from the disk.
    checksum: DatabaseChecksum,
}

impl PartialDatabase {
    /// Replaces the next `bytes` bytes, which must be whole pages, with the result of calling
    /// `new_of` on their old content. Only blocks that differ or cannot be read are written.
    pub(crate) fn patch_next(
        &mut self,
        bytes: usize,
        new_of: impl FnOnce(&[u8]) -> io::Result<Vec<u8>>,
    ) -> io::Result<()> {
        let offsets = (self.offset..).step_by(BLOCK_BYTES);
        let (mut old, mut unreadable) = (vec![0; bytes], Vec::new());
        for (block, at) in old.chunks_mut(BLOCK_BYTES).zip(offsets.clone()) {
            match checksum::read_up_to(&self.file, at, block) {
                Ok(count) if count == block.len() => {}
                Err(error) if !durable::is_bad_block(&error) => return Err(error),
                Ok(_) | Err(_) => unreadable.push(at),
            }
        }
        let new = new_of(&old)?;
        self.add_to_checksum(&new)?;
        for ((old, new), at) in old.chunks(BLOCK_BYTES).zip(new.chunks(BLOCK_BYTES)).zip(offsets) {
            if old != new || unreadable.contains(&at) {
                self.file.write_all_at(new, at)?;
            }
        }
        self.offset += bytes as u64;
        Ok(())
    }

    fn add_to_checksum(&mut self, pages: &[u8]) -> io::Result<()> {
        if self.offset == 0 {
            let header = pages.first_chunk().and_then(|head| DatabaseHeader::parse(head).ok());
            self.page_bytes = header.ok_or(io::ErrorKind::InvalidData)?.page_bytes as usize;
        }
        let empty = checksum::sum(&vec![0; self.page_bytes]);
        for page in pages.chunks(self.page_bytes) {
            self.pages += 1;
            self.checksum.change(self.pages, empty, checksum::sum(page));
        }
        Ok(())
    }

    /// Installs the patched part of the file as the database. The next recovery removes the other
    /// files.
    pub(crate) fn finish(self, applied_state: AppliedState) -> io::Result<()> {
        let OldDatabase { dir, aside } = &self.old_database;
        self.file.set_len(self.offset)?;
        durable::sync(&self.file, &aside.join(NAME))?;
        let database = mark::next_name(&newest_in(dir).unwrap_or_default());
        let path = dir.join(&database);
        durable::rename(&aside.join(NAME), &path)?;
        durable::sync_folder(aside)?;
        let applied_state = AppliedState { begins_log: true, ..applied_state };
        Mark { database, undo: None, applied_state, state: State::Whole(Stamp::of(&path)?) }
            .write_with_checksum(dir, Some(self.checksum))
    }
}

/// The name of the database file with the highest number.
fn newest_in(dir: &Path) -> Option<String> {
    let names =
        fs::read_dir(dir).ok()?.filter_map(|file| file.ok()?.file_name().into_string().ok());
    names.filter_map(|name| Some((mark::number_in(&name)?, name))).max().map(|(_, name)| name)
}

fn length_of(path: &Path) -> u64 {
    Stamp::of(path).map_or(0, |stamp| stamp.bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn database(page_bytes: u32, blob_bytes: u32) -> Vec<u8> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let sql = format!(
            "PRAGMA page_size={page_bytes}; PRAGMA journal_mode=WAL;
             CREATE TABLE t AS SELECT randomblob({blob_bytes})"
        );
        rusqlite::Connection::open(file.path()).unwrap().execute_batch(&sql).unwrap();
        fs::read(file.path()).unwrap()
    }

    fn patch(directory: &Path, new: &[u8], steps: usize) -> PartialDatabase {
        let mut partial = OldDatabase::new(directory).begin_overwrite().unwrap();
        for window in new.chunks(64 << 10).take(steps) {
            partial.patch_next(window.len(), |_| Ok(window.to_vec())).unwrap();
        }
        partial
    }

    #[test]
    fn an_interrupted_patch_is_resumed_and_never_used_as_a_database() {
        let home = tempfile::tempdir().unwrap();
        let (directory, dir) = (home.path(), home.path().join("db"));
        let all = [database(4096, 150_000), database(512, 70_000), database(65536, 200_000)];
        recovery::recover(&dir).unwrap();
        patch(directory, &all[2], usize::MAX).finish(AppliedState::default()).unwrap();
        for (round, new) in all.iter().cycle().take(12).enumerate() {
            let loses_mark = round % 2 == 0;
            if loses_mark {
                fs::write(dir.join(mark::NAME), [0xff; 512]).unwrap();
                fs::write(dir.join(spare_mark::NAME), [0; 512]).unwrap();
            }
            drop(patch(directory, new, round / 2));
            assert!(OldDatabase::new(directory).is_being_overwritten(), "round {round}");
            assert_eq!(OldDatabase::new(directory).has_lost_mark(), loses_mark);
            assert!(!recovery::recover(&dir).is_ok_and(|marked| !marked.sums().is_unverified()));

            patch(directory, new, usize::MAX).finish(AppliedState::default()).unwrap();
            let marked = recovery::recover(&dir).unwrap();
            assert!(
                !marked.sums().is_unverified()
                    && !OldDatabase::new(directory).is_being_overwritten()
            );
            assert!(fs::read(marked.database()).unwrap() == *new, "round {round}");
        }
    }
}
