//! Reads the database that the last load (an upload of a SQLite file) replaced, so that the load
//! can be undone.
//!
//! The checkpoint record (`Mark`) names that file, and nothing writes to it any more. The file
//! still has its WAL if a reader kept the last checkpoint from completing, and the WAL is then
//! merged into the stream.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::pages::{Journal, Pages};
use super::snapshot::{self, NO_LIMITS, OpenSnapshots};
use crate::common::disk::durable;
use crate::common::os::fs::{self, File};
use crate::engine::files::mark::{Mark, Stamp};
use crate::engine::files::{undo_checksum, wal};
use crate::replication::raft::EntryId;

/// The previous database, open for reading. A later load does not affect this reader.
pub struct Previous {
    /// The name of its file, which changes with every load.
    pub name: String,
    /// Its length, and when it was last written.
    pub stamp: Stamp,
    /// Its bytes as one file.
    pub file: Box<dyn Read>,
}

impl Previous {
    /// Opens the previous database in `dir`. Returns `None` if none is kept.
    pub fn open(dir: &Path) -> io::Result<Option<Self>> {
        let Some(path) = path_in(dir)? else { return Ok(None) };
        let previous = Self::open_file(&path).map_err(|error| durable::at(&path, &error))?;
        // A load writes the checkpoint record before it removes the WAL. If the record still names
        // this file, its WAL was not removed while it was being opened.
        if path_in(dir)?.as_ref() != Some(&path) {
            return Err(io::Error::other("another load has just replaced it"));
        }
        Ok(Some(Self { file: undo_checksum::check(&path, previous.file), ..previous }))
    }

    /// Durably deletes the previous database in `dir`. The checkpoint record may keep its name.
    pub(crate) fn remove(dir: &Path) -> io::Result<()> {
        let mark = Mark::read(dir).map_err(|error| io::Error::other(error.to_string()))?;
        let Some(path) = mark.undo.map(|name| dir.join(name)) else { return Ok(()) };
        // The main file goes first, because it must never be read without its WAL.
        for file in [&path, &wal::path_of(&path), &wal::shared_memory_of(&path)] {
            durable::remove(file)?;
        }
        Ok(())
    }

    fn open_file(path: &Path) -> io::Result<Self> {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let wal = wal::path_of(path);
        let wal_stamp = fs::exists(&wal)?.then(|| Stamp::of(&wal)).transpose()?;
        let Some(wal_stamp) = wal_stamp.filter(|wal_stamp| wal_stamp.bytes > 0) else {
            return Ok(Self { name, stamp: Stamp::of(path)?, file: Box::new(File::open(path)?) });
        };
        let snapshot = snapshot::connect(path)
            .and_then(|connection| {
                connection.pin(EntryId::default(), &OpenSnapshots::new(NO_LIMITS))
            })
            .map_err(|fault| io::Error::other(fault.to_string()))?;
        let stamp = Stamp { bytes: snapshot.bytes(), ..wal_stamp };
        Ok(Self { name, stamp, file: Box::new(Pages::new(snapshot, Journal::Wal)?) })
    }
}

/// The path of the previous database. `None` if none is kept, or if an operator has deleted the
/// file to free space.
fn path_in(dir: &Path) -> io::Result<Option<PathBuf>> {
    let mark = Mark::read(dir).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(mark.undo.map(|name| dir.join(name)).filter(|path| fs::is_present(path)))
}

#[cfg(test)]
mod tests {
    use rusqlite::Connection;
    use rusqlite::config::DbConfig;

    use super::*;

    #[test]
    fn pages_that_stayed_in_the_wal_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let (path, copy) = (dir.path().join("old"), dir.path().join("copy"));
        let old = Connection::open(&path).unwrap();
        old.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).unwrap();
        old.execute_batch("PRAGMA journal_mode=WAL; CREATE TABLE t AS SELECT 7 a").unwrap();
        drop(old);
        fs::remove_file(wal::shared_memory_of(&path)).unwrap();
        let mut previous = Previous::open_file(&path).unwrap();
        let bytes = io::copy(&mut previous.file, &mut File::create(&copy).unwrap()).unwrap();
        assert_eq!(bytes, previous.stamp.bytes);
        let copy = Connection::open(copy).unwrap();
        assert_eq!(copy.query_row("SELECT a FROM t", [], |row| row.get(0)), Ok(7));
    }
}
