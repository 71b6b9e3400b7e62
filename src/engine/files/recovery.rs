//! Crash recovery: at startup, restores the database files to exactly the log entry that the
//! checkpoint record (`Mark`) names. The later entries can then be applied from the log exactly
//! once.
//!
//! `examine` compares the files with the record, and removes no data. `finish` then removes the WAL
//! frames that the record does not cover, and the leftovers of an interrupted replacement of the
//! database. Both run while SQLite does not have the database open, and both are idempotent.

use std::io;
use std::path::{Path, PathBuf};

use rusqlite::Connection;

use super::checkpoint::Marked;
use super::checksum::DatabaseChecksum;
use super::mark::{self, AppliedState, Mark, MarkError, NAME_SUFFIX, Stamp, State, number_in};
use super::{spare_mark, sums_table, wal, wal_index};
use crate::common::disk::durable;
use crate::common::os::fs;
use crate::common::util::advice::advice;
use crate::migrate;

/// Size of a newly created database: one empty page.
pub(super) const EMPTY_BYTES: u64 = 4096;

/// Advice for the operator when no node can start from the database in `dir`.
pub(crate) fn remedy(dir: &Path) -> String {
    let directory = dir.parent().unwrap_or(dir).display();
    format!(
        "to save the rows that are left, run `{}`. Then run `{}`, which sets the data aside. In a \
         cluster, start the node with -join. Otherwise start it, and run `quorlite restore \
         rescued.db`, or restore a backup or an archive",
        advice!("quorlited rescue {} rescued.db", directory),
        advice!("quorlited forget {}", directory)
    )
}

/// Why a node cannot start from its database directory.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// An I/O or permission error. Fix it and restart.
    #[error("cannot recover the database: {0}")]
    Files(io::Error),
    /// SQLite could not create the initial, empty database.
    #[error("cannot make an empty database: {0}")]
    Create(rusqlite::Error),
    /// The checkpoint record is missing or damaged, so the database's state is unknown.
    #[error(
        "cannot start from {folder}: {error}; without it nothing is known of the database: {}",
        remedy(.folder)
    )]
    Mark {
        /// The directory that should contain the record.
        folder: PathBuf,
        /// What is wrong with the record.
        error: MarkError,
    },
    /// The database files do not match the checkpoint record.
    #[error(
        "{database} is not as this node left it: {how}; {}. To keep what another program has \
         written, use sqlite3's .backup and load the copy, which is unchecked and may lack the \
         latest writes",
        remedy(&.database.with_file_name(""))
    )]
    Changed {
        /// The database file.
        database: PathBuf,
        /// What differs.
        how: String,
    },
}

/// Restores the database to the state in its checkpoint record, or creates an empty database on
/// first start.
///
/// # Errors
/// All but [`RecoveryError::Files`] and [`RecoveryError::Create`] need an operator.
pub fn recover(dir: &Path) -> Result<Marked, RecoveryError> {
    finish(examine(dir)?)
}

/// Finds the state of the files, or creates an empty database on first start.
pub(crate) fn examine(dir: &Path) -> Result<Marked, RecoveryError> {
    durable::create_folder(dir).map_err(RecoveryError::Files)?;
    let (mut mark, mut checksum) = match Mark::read_with_checksum(dir) {
        Ok(read) => read,
        Err(MarkError::Missing) if is_before_first_mark(dir)? => create(dir)?,
        Err(MarkError::Read(error)) => return Err(RecoveryError::Files(error)),
        Err(error) => return Err(RecoveryError::Mark { folder: dir.to_owned(), error }),
    };
    let database = mark.path(dir);
    let stamp = Stamp::of(&database).map_err(|error| missing(&database, error))?;
    let checked = match mark.state {
        // SQLite would delete the WAL of such a file (pager.c, `pagerOpenWalIfPresent`).
        State::Draining { .. } if stamp.bytes <= 1 => {
            Err(RecoveryError::Changed { database: database.clone(), how: "it is empty".into() })
        }
        State::Draining { frames, salts } => check_wal(&database, frames, salts),
        State::Whole(expected) if expected == stamp => Ok(()),
        State::Whole(Stamp { bytes, modified })
            if modified == stamp.modified && bytes > stamp.bytes =>
        {
            lengthen(&database, bytes).map_err(RecoveryError::Files)
        }
        State::Whole(expected) => {
            let how = describe_change(&database, expected, stamp, checksum.is_some());
            Err(RecoveryError::Changed { database: database.clone(), how })
        }
    };
    if let Err(changed @ RecoveryError::Changed { .. }) = checked {
        (mark, checksum) = identify_state(dir, mark, checksum)?.ok_or(changed)?;
        mark.state = State::Whole(stamp);
        durable::sync_file(&database).map_err(RecoveryError::Files)?;
    } else {
        checked?;
    }
    let is_older = migrate::page_sums::is_old_directory(dir);
    let mut marked = Marked::with_checksum(dir.to_owned(), mark, checksum);
    if is_older {
        // The page checksums have just been converted to the current format, so the next start will
        // expect a checkpoint record that matches them.
        store_mark(&mut marked).map_err(RecoveryError::Files)?;
    }
    Ok(marked)
}

/// Makes the files hold exactly the state of `marked`. Any other data in them is discarded.
pub(crate) fn finish(mut marked: Marked) -> Result<Marked, RecoveryError> {
    store_mark(&mut marked).and_then(|()| truncate_wal(&marked)).map_err(RecoveryError::Files)?;
    sweep(marked.folder(), marked.mark())?;
    Ok(marked)
}

/// Writes the checkpoint record if the one on disk differs. Also tries to rewrite a record that is
/// damaged, has no database checksum, or differs from the content of `mark.spare`.
fn store_mark(marked: &mut Marked) -> io::Result<()> {
    let (dir, mark) = (marked.folder(), marked.mark().clone());
    let stored = Mark::read_with_checksum(dir).ok().filter(|(stored, _)| *stored == mark);
    let Some((_, checksum)) = stored else {
        if let State::Draining { .. } = mark.state {
            durable::sync_file(&wal::path_of(&marked.database()))?;
            durable::sync_folder(dir)?;
        }
        return marked.replace(mark);
    };
    let text = mark.to_text(checksum).into_bytes();
    let is_marked = Mark::read_text(dir).is_ok_and(|stored| stored == text);
    if !is_marked && checksum.is_some() {
        log::warn!("the mark in {} is damaged or missing: its copy is used", dir.display());
    }
    let is_settled = is_marked && checksum.is_some() && spare_mark::texts(dir).eq([text]);
    if !is_settled && (checksum.is_some() || !marked.is_unverified()) {
        // Ignore a failure: a node must start on a full disk, and the record that was read is still
        // correct.
        marked.replace(mark).ok();
    }
    Ok(())
}

/// Removes the WAL frames that the record does not cover. No sync is needed, because the start
/// after a crash repeats this.
fn truncate_wal(marked: &Marked) -> io::Result<()> {
    let database = marked.database();
    let path = wal::path_of(&database);
    match marked.mark().state {
        State::Draining { frames, .. } => {
            wal::cut(&path, &wal::header(&path)?.ok_or(io::ErrorKind::InvalidData)?, frames)?;
        }
        // Another program has the WAL open, and would continue to use the file if it were removed.
        State::Whole(_) if wal_index::is_shared(&database) && fs::is_present(&path) => {
            wal::set_length(&path, 0)?;
        }
        State::Whole(_) => durable::remove(&path)?,
    }
    wal_index::reset(&database)
}

/// Whether [`quarantine`] is possible. It is not in a directory that an older release wrote.
pub(crate) fn can_quarantine(dir: &Path) -> bool {
    matches!(Mark::read_with_checksum(dir), Ok((_, Some(_))))
        && fs::is_present(&dir.join(spare_mark::NAME))
}

/// Moves a database that cannot be opened to the directory `aside`, and leaves an empty database
/// instead. The checkpoint record keeps its log position and its database checksum. Because the
/// empty database does not match that checksum, the node counts as damaged until it has received
/// the leader's database.
///
/// Returns false, and changes nothing, for a directory that an older release wrote.
pub(crate) fn quarantine(dir: &Path, aside: &Path) -> Result<bool, RecoveryError> {
    let (true, Ok((old, checksum))) = (can_quarantine(dir), Mark::read_with_checksum(dir)) else {
        return Ok(false);
    };
    let (database, name) = (old.path(dir), next_name(&old.database));
    let stamp = install_empty(&dir.join(&name))?;
    let move_aside = || -> io::Result<()> {
        durable::create_folder(aside)?;
        for file in [dir.join(sums_table::NAME), wal::path_of(&database), database.clone()] {
            if fs::is_present(&file) {
                durable::rename(&file, &aside.join(file.file_name().unwrap_or_default()))?;
            }
        }
        Mark { database: name, state: State::Whole(stamp), ..old }
            .write_with_checksum(dir, checksum)
    };
    move_aside().map(|()| true).map_err(RecoveryError::Files)
}

/// The name of the database file that comes after `current`.
pub fn next_name(current: &str) -> String {
    mark::next_name(current)
}

/// Removes temporary files, and database files that the checkpoint record does not name.
pub fn sweep(dir: &Path, mark: &Mark) -> Result<(), RecoveryError> {
    for name in names_in(dir)? {
        let keeps = |database: &str, endings: &[&str]| {
            name.strip_prefix(database).is_some_and(|ending| endings.contains(&ending))
        };
        let is_kept = keeps(&mark.database, &["", "-wal", "-shm"])
            || mark.undo.as_ref().is_some_and(|undo| keeps(undo, &["", "-wal"]));
        if is_managed_file(&name) && !is_kept {
            remove(&dir.join(&name))?;
        }
    }
    Ok(())
}

/// Deletes everything in `dir`, and creates an empty database with its checkpoint record.
fn create(dir: &Path) -> Result<(Mark, Option<DatabaseChecksum>), RecoveryError> {
    for name in names_in(dir)? {
        remove(&dir.join(name))?;
    }
    let name = next_name("");
    let path = dir.join(&name);
    let state = State::Whole(install_empty(&path)?);
    let mark = Mark { database: name, undo: None, applied_state: AppliedState::default(), state };
    let checksum = DatabaseChecksum::compute(&path, |_, _| ()).map_err(RecoveryError::Files)?;
    mark.write_with_checksum(dir, checksum).map_err(RecoveryError::Files)?;
    Ok((mark, checksum))
}

fn install_empty(path: &Path) -> Result<Stamp, RecoveryError> {
    let unfinished = durable::temporary_path(path);
    remove(&unfinished)?;
    make_empty(&unfinished).map_err(RecoveryError::Create)?;
    durable::sync_file(&unfinished)
        .and_then(|()| durable::rename(&unfinished, path))
        .and_then(|()| Stamp::of(path))
        .map_err(RecoveryError::Files)
}

/// Creates an empty database. Closing it leaves one page and no WAL.
fn make_empty(path: &Path) -> rusqlite::Result<()> {
    let connection = Connection::open(path)?;
    connection.pragma_update(None, "page_size", 4096)?;
    connection.query_row("PRAGMA journal_mode=WAL", [], |_| Ok(()))?;
    connection.close().map_err(|(_, error)| error)
}

/// Whether the directory holds at most the leftovers of an interrupted first start, and therefore
/// no acknowledged data.
fn is_before_first_mark(dir: &Path) -> Result<bool, RecoveryError> {
    let first = next_name("");
    for name in names_in(dir)? {
        let untouched = name == first
            && Stamp::of(&dir.join(&name)).map_err(RecoveryError::Files)?.bytes == EMPTY_BYTES;
        let unfinished = name == format!("{}.{}", mark::NAME, durable::TEMPORARY)
            || name == sums_table::NAME
            || name.strip_prefix(&first).is_some_and(|ending| ending.starts_with(".tmp"));
        if !untouched && !unfinished {
            return Ok(false);
        }
    }
    Ok(true)
}

fn check_wal(database: &Path, frames: u32, salts: [u32; 2]) -> Result<(), RecoveryError> {
    let path = wal::path_of(database);
    let changed = |how: &str| RecoveryError::Changed {
        database: database.to_owned(),
        how: format!("its WAL, {}, {how}", path.display()),
    };
    let header = wal::header(&path).map_err(RecoveryError::Files)?;
    let header = header.ok_or_else(|| changed("holds committed data and is missing or damaged"))?;
    if header.salts != salts {
        return Err(changed("was started over"));
    }
    let good = wal::count_good_frames(&path, &header, frames).map_err(RecoveryError::Files)?;
    if good != frames {
        return Err(changed(&format!("has only {good} good frames of {frames}")));
    }
    Ok(())
}

/// Restores the length of a file whose end the disk has lost. The missing pages then fail their
/// checksums and are repaired like any others.
fn lengthen(database: &Path, bytes: u64) -> io::Result<()> {
    let lengthen = |file: fs::File| {
        let modified = file.metadata()?.modified()?;
        file.set_len(bytes).and_then(|()| file.set_modified(modified))
    };
    let file = fs::File::options().write(true).open(database);
    file.and_then(lengthen).map_err(|error| durable::at(database, &error))
}

/// Reads a main file that does not match the checkpoint record, and identifies the state that it
/// contains by its checksum.
///
/// This is the record's own state if the directory was merely copied, or a later state if another
/// program has checkpointed the WAL into the file. Returns `None` if that program has also written.
fn identify_state(
    dir: &Path,
    mark: Mark,
    expected_checksum: Option<DatabaseChecksum>,
) -> Result<Option<(Mark, Option<DatabaseChecksum>)>, RecoveryError> {
    let database = mark.path(dir);
    // In a directory from an older release, only the page checksums can verify the file.
    let mut sums = migrate::page_sums::read(dir).unwrap_or_default().into_iter();
    let mut matches_sums = true;
    let checksum = DatabaseChecksum::compute(&database, |_, sum| {
        matches_sums &= sums.next() == Some(Some(sum));
    })
    .map_err(|error| RecoveryError::Files(durable::at(&database, &error)))?;
    if checksum.is_none() {
        return Ok(None);
    }
    if checksum == expected_checksum || (matches_sums && sums.next().is_none()) {
        return Ok(Some((mark, checksum)));
    }
    let later = spare_mark::last_after(dir, &mark, |other| Some(other) == checksum);
    Ok(later.map(|(later, _)| {
        log::warn!(
            "another program has opened {} after a crash, and changed no data; it is as of entry {}",
            database.display(),
            later.applied_state.applied.index
        );
        (later, checksum)
    }))
}

fn describe_change(database: &Path, expected: Stamp, actual: Stamp, has_checksum: bool) -> String {
    if expected.bytes != actual.bytes {
        return format!(
            "it has {} bytes, not {}: another program wrote to it while the node was stopped",
            actual.bytes, expected.bytes
        );
    }
    let time = jiff::Timestamp::from_nanosecond(expected.modified).unwrap_or_default();
    let touch = advice!("touch -d {} {}", time, database.display());
    if has_checksum {
        return format!(
            "its content differs: another program wrote to it while the node was stopped. If it \
             was only copied, a page is damaged: after `{touch}` the node starts and \
             can heal that"
        );
    }
    format!(
        "it was written to by another program while the node was stopped, or copied without its \
         times, which `cp -a` keeps; if it was only copied, `{touch}` restores its modification \
         time"
    )
}

fn missing(database: &Path, error: io::Error) -> RecoveryError {
    if error.kind() != io::ErrorKind::NotFound {
        return RecoveryError::Files(error);
    }
    RecoveryError::Changed { database: database.to_owned(), how: "it is missing".to_owned() }
}

fn names_in(dir: &Path) -> Result<Vec<String>, RecoveryError> {
    let read = || -> io::Result<Vec<String>> {
        fs::read_dir(dir)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    };
    read().map_err(|error| RecoveryError::Files(durable::at(dir, &error)))
}

/// Whether `sweep` may remove this file: it is temporary, or belongs to a numbered database.
fn is_managed_file(name: &str) -> bool {
    let unfinished = Path::new(name).extension().is_some_and(|ending| ending == durable::TEMPORARY);
    let main = name.split_once(NAME_SUFFIX).map(|(stem, _)| format!("{stem}{NAME_SUFFIX}"));
    unfinished || main.is_some_and(|main| number_in(&main).is_some())
}

fn remove(path: &Path) -> Result<(), RecoveryError> {
    durable::remove(path).map_err(RecoveryError::Files)
}
