//! Crash recovery: restores the database files to exactly the entry that the mark names.
//!
//! It runs before SQLite opens the database, trusts only the mark, and is idempotent. It removes
//! the WAL index, unmarked WAL frames and leftovers of an interrupted replacement. Any other
//! difference is an error.

use std::path::{Path, PathBuf};
use std::{fs, io};

use rusqlite::Connection;

use super::checkpoint::Marked;
use super::mark::{self, Mark, MarkError, Stamp, Standing, State};
use super::page_sums::{Sums, Verdict};
use super::seal::Seal;
use super::wal;
use crate::storage::durable;

/// Prefix and suffix of a database file name. An increasing number goes between them.
const NAME_BEFORE: &str = "database-";
const NAME_AFTER: &str = ".sqlite";

/// Size of a newly created database: one empty page.
const EMPTY_BYTES: u64 = 4096;

/// Advice for the operator when the database does not match its mark.
const REMEDY: &str = "to use the file as it is, copy it elsewhere with sqlite3's .backup, start \
     with an empty data directory and load the copy; in a cluster, set this node's data aside with \
     `quorlited forget DIR`, and let it join again with -join";

/// Why a node cannot start from its database folder.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// An I/O or permission error. Fix it and restart.
    #[error("cannot recover the database: {0}")]
    Files(io::Error),
    /// SQLite could not make the first, empty database.
    #[error("cannot make an empty database: {0}")]
    Create(rusqlite::Error),
    /// The mark is missing or damaged, so the database's state is unknown.
    #[error(
        "cannot start from {folder}: {error}; without it nothing is known of the database: \
         {REMEDY}"
    )]
    Mark {
        /// The folder it should be in.
        folder: PathBuf,
        /// What is wrong with it.
        error: MarkError,
    },
    /// The database files do not match the mark.
    #[error("{database} is not as this node left it: {how}; {REMEDY}")]
    Changed {
        /// The database file.
        database: PathBuf,
        /// What differs.
        how: String,
    },
}

/// Restores the database to the state in its mark, or creates an empty one on first start.
///
/// # Errors
/// All but [`RecoveryError::Files`] and [`RecoveryError::Create`] need an operator.
pub fn recover(folder: &Path) -> Result<Marked, RecoveryError> {
    durable::create_folder(folder).map_err(RecoveryError::Files)?;
    let mut mark = match Mark::read(folder) {
        Ok(mark) => mark,
        Err(MarkError::Missing) if is_before_first_mark(folder)? => create(folder)?,
        Err(MarkError::Read(error)) => return Err(RecoveryError::Files(error)),
        Err(error) => {
            return Err(RecoveryError::Mark { folder: folder.to_owned(), error });
        }
    };
    let database = mark.path(folder);
    let stamp = Stamp::of(&database).map_err(|error| missing(&database, error))?;
    remove(&wal::shared_memory_of(&database))?;
    match mark.state {
        State::Draining { frames, salts } => cut_wal(&database, frames, salts)?,
        State::Whole(expected) => {
            if expected != stamp || Mark::seal_in(folder).is_none() {
                reseal(folder, &mut mark, expected, stamp)?;
            }
            remove(&wal::path_of(&database))?;
        }
    }
    sweep(folder, &mark)?;
    Ok(Marked::new(folder.to_owned(), mark))
}

/// The name of the database file that comes after `current`.
pub fn next_name(current: &str) -> String {
    let number = number_in(current).unwrap_or(0);
    format!("{NAME_BEFORE}{}{NAME_AFTER}", number + 1)
}

/// Removes temporary files and database files that the mark does not name.
pub fn sweep(folder: &Path, mark: &Mark) -> Result<(), RecoveryError> {
    for name in names_in(folder)? {
        let keeps = |database: &str, endings: &[&str]| {
            name.strip_prefix(database).is_some_and(|ending| endings.contains(&ending))
        };
        let is_kept = keeps(&mark.database, &["", "-wal", "-shm"])
            || mark.undo.as_ref().is_some_and(|undo| keeps(undo, &["", "-wal"]));
        if is_ours(&name) && !is_kept {
            remove(&folder.join(&name))?;
        }
    }
    Ok(())
}

fn create(folder: &Path) -> Result<Mark, RecoveryError> {
    for name in names_in(folder)? {
        remove(&folder.join(name))?;
    }
    let name = next_name("");
    let path = folder.join(&name);
    let unfinished = durable::temporary_path(&path);
    make_empty(&unfinished).map_err(RecoveryError::Create)?;
    durable::sync_file(&unfinished).map_err(RecoveryError::Files)?;
    durable::rename(&unfinished, &path).map_err(RecoveryError::Files)?;
    let stamp = Stamp::of(&path).map_err(RecoveryError::Files)?;
    let mark = Mark {
        database: name,
        undo: None,
        standing: Standing::default(),
        state: State::Whole(stamp),
    };
    let seal = Seal::of(&path, |_, _| ()).map_err(RecoveryError::Files)?;
    mark.write_sealed(folder, seal).map_err(RecoveryError::Files)?;
    Ok(mark)
}

/// Creates an empty database. Closing it leaves one page and no WAL.
fn make_empty(path: &Path) -> rusqlite::Result<()> {
    let connection = Connection::open(path)?;
    connection.pragma_update(None, "page_size", 4096)?;
    connection.query_row("PRAGMA journal_mode=WAL", [], |_| Ok(()))?;
    connection.close().map_err(|(_, error)| error)
}

/// Whether the folder holds at most the leftovers of an interrupted first start, and therefore no
/// acknowledged data.
fn is_before_first_mark(folder: &Path) -> Result<bool, RecoveryError> {
    let first = next_name("");
    for name in names_in(folder)? {
        let untouched = name == first
            && Stamp::of(&folder.join(&name)).map_err(RecoveryError::Files)?.bytes == EMPTY_BYTES;
        let unfinished = name == format!("{}.{}", mark::NAME, durable::TEMPORARY)
            || name.strip_prefix(&first).is_some_and(|ending| ending.starts_with(".tmp"));
        if !untouched && !unfinished {
            return Ok(false);
        }
    }
    Ok(true)
}

fn cut_wal(database: &Path, frames: u32, salts: [u32; 2]) -> Result<(), RecoveryError> {
    let changed = |how: String| RecoveryError::Changed { database: database.to_owned(), how };
    let path = wal::path_of(database);
    let Some(header) = wal::header(&path).map_err(RecoveryError::Files)? else {
        return Err(changed(format!(
            "its WAL, {}, holds committed data and is missing or damaged",
            path.display()
        )));
    };
    if header.salts != salts {
        return Err(changed(format!("its WAL, {}, was started over", path.display())));
    }
    let good = wal::count_good_frames(&path, &header, frames).map_err(RecoveryError::Files)?;
    if good != frames {
        return Err(changed(format!(
            "its WAL, {}, has only {good} good frames of {frames}",
            path.display()
        )));
    }
    wal::cut(&path, &header, frames).map_err(RecoveryError::Files)
}

/// Reads a main file that has a new stamp or no seal yet, and puts both into the mark. Fails if
/// the content has changed, and not only the time, as after copying the data directory.
fn reseal(
    folder: &Path,
    mark: &mut Mark,
    expected: Stamp,
    found: Stamp,
) -> Result<(), RecoveryError> {
    let (database, sealed) = (mark.path(folder), Mark::seal_in(folder));
    let changed = || RecoveryError::Changed {
        database: database.clone(),
        how: describe_change(expected, found, sealed.is_some()),
    };
    if expected.bytes != found.bytes {
        return Err(changed());
    }
    // The checksums of the pages are the only proof in a directory of an older release.
    let (sums, mut is_as_summed) = (Sums::open(folder, &mark.database), true);
    let compare =
        |page, sum| is_as_summed &= sums.compare(&mark.database, page, sum) == Verdict::Same;
    let seal = Seal::of(&database, compare)
        .map_err(|error| RecoveryError::Files(durable::at(&database, &error)))?;
    let is_proven = seal.is_some() && (seal == sealed || is_as_summed);
    if expected != found && !is_proven {
        return Err(changed());
    }
    mark.state = State::Whole(found);
    match mark.write_sealed(folder, seal).and_then(|()| sums.save(folder)) {
        Err(error) if expected != found => Err(RecoveryError::Files(error)),
        // A node must start on a full disk, and the old mark is still right.
        Ok(()) | Err(_) => Ok(()),
    }
}

fn describe_change(expected: Stamp, found: Stamp, is_sealed: bool) -> String {
    if expected.bytes != found.bytes {
        return format!(
            "it has {} bytes, not {}: another program wrote to it while the node was stopped",
            found.bytes, expected.bytes
        );
    }
    if is_sealed {
        return "its content differs: another program wrote to it while the node was stopped"
            .to_owned();
    }
    let time = jiff::Timestamp::from_nanosecond(expected.modified).unwrap_or_default();
    format!(
        "it was written to by another program while the node was stopped, or copied without its \
         times, which `cp -a` keeps; if it was only copied, `touch -d {time} FILE` gives it its \
         time back"
    )
}

fn missing(database: &Path, error: io::Error) -> RecoveryError {
    if error.kind() != io::ErrorKind::NotFound {
        return RecoveryError::Files(error);
    }
    RecoveryError::Changed { database: database.to_owned(), how: "it is missing".to_owned() }
}

fn names_in(folder: &Path) -> Result<Vec<String>, RecoveryError> {
    let read = || -> io::Result<Vec<String>> {
        fs::read_dir(folder)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    };
    read().map_err(|error| RecoveryError::Files(durable::at(folder, &error)))
}

fn is_ours(name: &str) -> bool {
    let unfinished = Path::new(name).extension().is_some_and(|ending| ending == durable::TEMPORARY);
    let main = name.split_once(NAME_AFTER).map(|(stem, _)| format!("{stem}{NAME_AFTER}"));
    unfinished || main.is_some_and(|main| number_in(&main).is_some())
}

fn number_in(name: &str) -> Option<u64> {
    name.strip_prefix(NAME_BEFORE)?.strip_suffix(NAME_AFTER)?.parse().ok()
}

fn remove(path: &Path) -> Result<(), RecoveryError> {
    durable::remove(path).map_err(RecoveryError::Files)
}
