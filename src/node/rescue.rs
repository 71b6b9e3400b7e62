//! `quorlited rescue DIR FILE` exports all data of a stopped node as one SQLite file.
//!
//! The command is meant for when the other nodes are lost. A node's database may be missing
//! acknowledged writes, because only a leader knows which of the last entries are committed. A
//! rescue therefore applies every entry in the log, including entries that were never acknowledged.
//!
//! The data directory is only read. Its files are copied to a temporary directory, because opening
//! SQLite or the log writes to them. `replay` then applies the log to the newest state of the
//! copied database and WAL that checksums verify. If that state is damaged, `salvage` applies the
//! log to the surviving pages instead, and the remaining rows are copied one by one into a new
//! file.

use std::ffi::OsString;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::directory::{StartError, forget, skipped, start_error};
use super::salvage::{RemainsReplay, ReplayStart};
use crate::common::disk::durable;
use crate::common::disk::lock::DirectoryLock;
use crate::common::os;
use crate::common::os::fs::{self, DirBuilder, File};
use crate::common::util::advice::advice;
use crate::engine::check::load;
use crate::engine::files::mark::Mark;
use crate::engine::files::remains::{DatabaseRemains, PageStatus};
use crate::engine::files::wal_state::UnmarkedFrames;
use crate::engine::replay::{Replay, Unapplied};
use crate::engine::salvage;
use crate::engine::state_pages::StatePages;
use crate::replication::raft::{EntryId, Index};
use crate::replication::storage::bodies::Bodies;
use crate::replication::storage::salvage::Salvage;
use crate::replication::storage::{Log, copies};

/// Suffixes of files that SQLite would treat as part of the new database.
const COMPANIONS: [&str; 2] = ["-wal", "-journal"];

/// Advice that is printed if data was lost.
const DAMAGED_PAGES: &str = "A backup or an archive may have what is lost. If the node starts, \
     `quorlite repair --from BACKUP` restores damaged pages and keeps all writes";

const UNVERIFIED_FRAMES: &str = "The WAL has transactions that no checksum in db/mark.spare \
     confirms, and they are left out. They may be older or newer. To compare, copy the directory \
     db, and open the copy with sqlite3";

/// Maximum number of page numbers in a report. More would fill the screen.
const LISTED_PAGES_MAX: usize = 10;

/// The granularity at which the kernel reports read errors.
const BLOCK_BYTES: usize = 4096;

/// Bytes of log entries that are read at a time.
const READ_BYTES: usize = 4 << 20;

/// The subdirectories of the data directory that are copied.
const DATABASE: &str = "db";
const LOG: &str = "raft";

/// Suffix of the temporary directory's name.
const TEMP_SUFFIX: &str = ".rescue";

/// The result of a rescue.
pub struct Rescued {
    /// A report for the operator.
    pub text: String,
    /// Whether all data on the disk was recovered.
    pub is_whole: bool,
}

/// Writes the database plus all later log entries to a new file. Creates none on error.
pub fn rescue(directory: &Path, file: &Path) -> Result<Rescued, StartError> {
    check_target(directory, file)?;
    let _lock = DirectoryLock::take_to_read(directory).map_err(start_error)?;
    export(directory, file)
}

/// Like [`rescue`], for a `file` in the data directory. The caller holds that directory's lock.
pub(super) fn in_place(directory: &Path, file: &Path) -> Result<Rescued, StartError> {
    // A crash may have left the temporary directory behind.
    fs::remove_dir_all(RescueTempDir::path_for(file)).ok();
    export(directory, file)
}

fn export(directory: &Path, file: &Path) -> Result<Rescued, StartError> {
    let temp = RescueTempDir::create(file)?;
    let rescued = write(directory, file, &temp);
    // Report the original paths, not those of the copies.
    rescued.map_err(|error| StartError(temp.with_original_paths(directory, &error.to_string())))
}

fn check_target(directory: &Path, file: &Path) -> Result<(), StartError> {
    let refuse = |text: String| Err(StartError(text));
    if !fs::is_dir(directory) {
        return refuse(format!("{} is not a directory", directory.display()));
    }
    if fs::symlink_metadata(file).is_ok() {
        return refuse(format!("{} exists already: give a new name", file.display()));
    }
    for suffix in COMPANIONS {
        let mut companion = file.to_owned();
        companion.as_mut_os_string().push(suffix);
        if fs::is_present(&companion) {
            let text = "SQLite would take it for a part of the new file. Give another name";
            return refuse(format!("{} exists: {text}", companion.display()));
        }
    }
    let dir = file.parent().unwrap_or(Path::new("/"));
    let dir = fs::canonicalize(dir).map_err(|error| start_error(durable::at(dir, &error)))?;
    let source = fs::canonicalize(directory).map_err(start_error)?;
    if dir.starts_with(&source) {
        let text = "the data directory stays as it is. Give a file elsewhere";
        return refuse(format!("{} is in {}: {text}", file.display(), directory.display()));
    }
    Ok(())
}

/// A database that is ready to become the output file.
struct RescuedState {
    database: PathBuf,
    /// The index at which the database files were and the index of the last applied entry, if
    /// known.
    entries: Option<(Index, Index)>,
    /// Why later entries are missing.
    problems: Vec<String>,
    /// Other data that is missing or unreliable.
    losses: Vec<String>,
    /// Remarks that imply no loss of data.
    notes: Vec<String>,
}

/// Builds the output file from the temporary copy.
fn write(directory: &Path, file: &Path, temp: &RescueTempDir) -> Result<Rescued, StartError> {
    // An intact database needs space for only one copy.
    let frames = temp.fill(directory, file, 1)?;
    let mut state = match replay_intact(directory, temp)? {
        Some(state) => state,
        None => salvage_damaged(directory, file, temp)?,
    };
    if frames.has_unverified && !state.problems.is_empty() {
        state.losses.push(UNVERIFIED_FRAMES.to_owned());
    }
    finish(&state.database, file)?;
    let text = temp.with_original_paths(directory, &report(directory, file, &state));
    let is_whole = state.problems.is_empty() && state.losses.is_empty();
    Ok(Rescued { text: text + forget::settings_warning(directory), is_whole })
}

/// Applies the log to an intact database. Returns `None` if the database is damaged.
fn replay_intact(
    directory: &Path,
    temp: &RescueTempDir,
) -> Result<Option<RescuedState>, StartError> {
    let Ok(mut replay) = Replay::open(&temp.database()) else { return Ok(None) };
    let checkpoint = replay.machine().applied();
    let salvaged = temp.read_log(directory, checkpoint)?;
    let log_damage = describe_log_damage(&salvaged, replay.machine().applied_state().begins_log);
    let stopped = apply_all(&mut replay, &salvaged.log, directory);
    if !replay.is_intact() {
        return Ok(None);
    }
    let problems = stopped?.into_iter().chain(log_damage).collect();
    let entries = Some((checkpoint.index, replay.machine().applied().index));
    let database = replay.finish().map_err(StartError)?;
    let Ok(notes) = integrity_warnings(&database) else { return Ok(None) };
    Ok(Some(RescuedState { database, entries, problems, losses: Vec::new(), notes }))
}

/// Applies the log to the surviving pages of a damaged database, and copies the readable rows into
/// a new file.
fn salvage_damaged(
    directory: &Path,
    file: &Path,
    temp: &RescueTempDir,
) -> Result<RescuedState, StartError> {
    // Copy again, because the first attempt has modified the copies. Both the surviving pages and
    // the new file need space.
    temp.fill(directory, file, 2)?;
    let mut remains = DatabaseRemains::from_dir(&temp.database()).map_err(start_error)?;
    durable::remove_dir_tree(&temp.database()).map_err(start_error)?;
    let applied_state = remains.applied_state.clone();
    let (salvaged, start) = log_for(&remains, directory, temp)?;
    let (log, body_of) = (salvaged.log.reader(), |sha256: &str| body_in(directory, sha256));
    let mut replay = RemainsReplay::new(&mut remains, &body_of, start, log.start().index);
    let result = replay.run(&log, log.last().index);
    let applied = replay.applied;
    let stopped = result.err().map(|error| stopped_at(applied + 1, error)).transpose()?;
    let log_damage = describe_log_damage(
        &salvaged,
        applied_state.as_ref().is_some_and(|state| state.begins_log),
    );
    let problems = stopped.into_iter().chain(log_damage).collect();
    let entries = applied_state.map(|applied_state| (applied_state.applied.index, applied));
    let (mut notes, mut losses) = describe_pages(&remains);
    let (state, database): (Arc<dyn StatePages>, _) = (Arc::new(remains), temp.dir.join("rows"));
    losses.extend(salvage::copy_rows(&state, &database, Box::new(|| true)).map_err(start_error)?);
    match integrity_warnings(&database) {
        Ok(warnings) => notes.extend(warnings),
        Err(error) => {
            losses.push(format!("Repair the file with sqlite3 before a restore: {error}"));
        }
    }
    if losses.is_empty() {
        notes.push(
            "The database was damaged, but no row was lost. The indexes were rebuilt".to_owned(),
        );
    } else {
        losses.push(DAMAGED_PAGES.to_owned());
    }
    Ok(RescuedState { database, entries, problems, losses, notes })
}

/// Reads the log from the checkpoint onwards, and determines how its start relates to the pages. If
/// the pages may belong to different states, reading starts at the beginning of the log where
/// possible.
fn log_for(
    remains: &DatabaseRemains,
    directory: &Path,
    temp: &RescueTempDir,
) -> Result<(Salvage, ReplayStart), StartError> {
    let checkpoint = remains.applied_state.as_ref().map(|applied_state| applied_state.applied);
    let starts = Salvage::starts(&directory.join(LOG));
    if let Some(&first) = starts.first()
        && !remains.is_consistent
    {
        let salvaged = temp.read_log(directory, first)?;
        let is_whole =
            salvaged.loss.is_none() && (salvaged.garbled.is_none() || salvaged.known_end.is_some());
        if checkpoint.map_or(is_whole, |id| salvaged.log.term_at(id.index) == Some(id.term)) {
            return Ok((salvaged, ReplayStart::Early));
        }
    }
    let start = if checkpoint.is_some() { ReplayStart::Exact } else { ReplayStart::Unknown };
    let after = checkpoint.or(starts.first().copied()).unwrap_or_default();
    Ok((temp.read_log(directory, after)?, start))
}

/// Returns the report lines about lost pages, and the lines about pages that may be wrong or
/// outdated.
fn describe_pages(remains: &DatabaseRemains) -> (Vec<String>, Vec<String>) {
    let describe = |status, what: &str| {
        let listed = remains.pages_with(status).take(LISTED_PAGES_MAX).map(|page| page.to_string());
        let (count, listed) =
            (remains.pages_with(status).count(), Vec::from_iter(listed).join(", "));
        Vec::from_iter((count > 0).then(|| format!("Pages {what}: {count} (page {listed})")))
    };
    let unverified =
        "whose checksums are lost or unreliable, so that their rows may be wrong or outdated";
    let mut warnings = describe(PageStatus::Unverified, unverified);
    if !remains.is_consistent {
        let what = if remains.applied_state.is_some() { "The WAL" } else { "db/mark" };
        warnings.push(format!("{what} is damaged or missing, so rows may be missing or outdated"));
    }
    (describe(PageStatus::Lost, "that fail their checksums"), warnings)
}

/// Describes the damage to the log, if there is any.
fn describe_log_damage(salvaged: &Salvage, begins_log: bool) -> Option<String> {
    // A snapshot from the leader may have replaced the whole log, which then need not contain the
    // checkpoint's entry.
    let loss =
        if salvaged.misses_checkpoint() && begins_log { None } else { salvaged.loss.clone() };
    loss.or_else(|| salvaged.garbled.clone())
}

/// Applies entries until one fails, and returns the reason for that failure. Returns `Err` if the
/// problem is the output disk rather than an entry.
fn apply_all(
    replay: &mut Replay,
    log: &Log,
    directory: &Path,
) -> Result<Option<String>, StartError> {
    replay.skipped = skipped::read(&directory.join("raft")).map_err(start_error)?;
    let body_of = |sha256: &str| body_in(directory, sha256);
    let next = |replay: &mut Replay| replay.machine().applied().index + 1;
    while next(replay) <= log.last().index {
        let entries = log.entries(next(replay), READ_BYTES).map_err(start_error)?;
        if let Err(error) = replay.apply(&entries, &body_of) {
            return stopped_at(next(replay), error).map(Some);
        }
    }
    Ok(None)
}

/// Describes why the entry at `index` cannot be applied. Returns `Err` if the cause is the local
/// disk.
fn stopped_at(index: Index, error: Unapplied) -> Result<String, StartError> {
    match error {
        Unapplied::Disk(reason) => Err(StartError(reason)),
        Unapplied::Entry(reason) => Ok(format!("Entry {index} cannot be applied: {reason}")),
    }
}

fn body_in(directory: &Path, sha256: &str) -> Result<PathBuf, String> {
    let dir = directory.join("bodies");
    // `Bodies::open` would create a missing directory.
    let bodies = fs::is_dir(&dir).then(|| Bodies::open(&dir).ok()).flatten();
    let bodies = bodies.filter(|bodies| bodies.is_whole(sha256).unwrap_or(false));
    let path = bodies.and_then(|bodies| bodies.path_of(sha256));
    path.ok_or_else(|| format!("the file bodies/{sha256} that it needs is missing or damaged"))
}

/// Checks the database's integrity and returns the warnings. Fails if it is damaged.
fn integrity_warnings(database: &Path) -> Result<Vec<String>, load::LoadError> {
    let verdict = load::examine(database, || true)?;
    // Damage to an index is only a warning, because all rows are present, which is the goal of a
    // rescue.
    let broken = verdict.index_damage.as_deref().map(load::broken_index_message);
    let warnings = verdict.warnings.into_iter().chain(broken);
    Ok(warnings.map(|warning| format!("The database is intact, but: {warning}")).collect())
}

/// Syncs the database, then renames it to `file`.
fn finish(database: &Path, file: &Path) -> Result<(), StartError> {
    copies::make_private(database).map_err(start_error)?;
    durable::sync_file(database).map_err(start_error)?;
    copies::rename_new(database, file).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            StartError(format!("{} exists by now: give a new name", file.display()))
        }
        _ => start_error(error),
    })
}

fn report(directory: &Path, file: &Path, state: &RescuedState) -> String {
    let (directory, file) = (directory.display(), file.display());
    let mut lines = vec![match state.entries {
        Some((checkpoint, applied)) => format!(
            "{file} holds the database of {directory} as of entry {applied} of its log. Its \
             database files stood at entry {checkpoint}."
        ),
        None => format!("{file} holds what is left of the database of {directory}."),
    }];
    if state.entries.is_none_or(|(checkpoint, applied)| applied > checkpoint) {
        let text = "One node alone does not know which later entries were committed: \
                    some may hold writes that were never acknowledged.";
        lines.push(text.to_owned());
    }
    for problem in &state.problems {
        lines.push(format!("{problem}. What the log has from there on is not in {file}."));
    }
    lines.extend(state.notes.iter().chain(&state.losses).map(|line| format!("{line}.")));
    lines.push(format!(
        "{directory} is unchanged. To continue from {file}, start a node with a new data directory \
         and run: {}",
        advice!("quorlite restore {}", file)
    ));
    lines.join("\n") + "\n"
}

/// A temporary copy of a stopped node's files, next to the output file. It is deleted on drop.
struct RescueTempDir {
    dir: PathBuf,
}

impl Drop for RescueTempDir {
    fn drop(&mut self) {
        // The next run reports a leftover directory.
        fs::remove_dir_all(&self.dir).ok();
    }
}

impl RescueTempDir {
    fn path_for(file: &Path) -> PathBuf {
        let mut name = OsString::from(".");
        name.push(file.file_name().unwrap_or_default());
        name.push(TEMP_SUFFIX);
        file.with_file_name(name)
    }

    fn create(file: &Path) -> Result<Self, StartError> {
        let dir = Self::path_for(file);
        DirBuilder::new().mode(0o700).create(&dir).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => StartError(format!(
                "{} is there already, from another run for {}: remove it if that has ended",
                dir.display(),
                file.display()
            )),
            _ => start_error(durable::at(&dir, &error)),
        })?;
        Ok(Self { dir })
    }

    /// Makes fresh copies of the database files, if there is space for the log and for `databases`
    /// times the database. The checkpoint record (`Mark`) of the copy is advanced to cover the
    /// whole verified part of the WAL.
    fn fill(
        &self,
        directory: &Path,
        file: &Path,
        databases: u64,
    ) -> Result<UnmarkedFrames, StartError> {
        durable::remove_dir_tree(&self.database()).map_err(start_error)?;
        let files = list_files(directory)?;
        check_disk_space(directory, file, &files, databases)?;
        durable::create_folder(&self.database()).map_err(start_error)?;
        for (name, _) in files.iter().filter(|(name, _)| name.starts_with(DATABASE)) {
            let (from, to) = (directory.join(name), self.dir.join(name));
            copy_with_time(&from, &to).map_err(|error| start_error(durable::at(&from, &error)))?;
        }
        UnmarkedFrames::mark_in_copy(&self.database()).map_err(start_error)
    }

    fn read_log(&self, directory: &Path, after: EntryId) -> Result<Salvage, StartError> {
        durable::remove_dir_tree(&self.dir.join(LOG)).map_err(start_error)?;
        Salvage::read(&directory.join(LOG), &self.dir.join(LOG), after).map_err(start_error)
    }

    fn database(&self) -> PathBuf {
        self.dir.join(DATABASE)
    }

    /// Replaces temporary paths in a message with the original paths.
    fn with_original_paths(&self, directory: &Path, text: &str) -> String {
        text.replace(&self.dir.display().to_string(), &directory.display().to_string())
    }
}

/// Lists the files to copy, relative to the data directory, with their sizes.
fn list_files(directory: &Path) -> Result<Vec<(PathBuf, u64)>, StartError> {
    // Skip the old database that a load has replaced.
    let undo = Mark::read(&directory.join(DATABASE)).ok().and_then(|mark| mark.undo);
    let is_undone = |name: &str| undo.as_ref().is_some_and(|undo| name.starts_with(undo));
    let mut files = Vec::new();
    for part in [DATABASE, LOG] {
        let dir = directory.join(part);
        if !fs::is_dir(&dir) {
            continue;
        }
        let at = |error: io::Error| start_error(durable::at(&dir, &error));
        for dir_entry in fs::read_dir(&dir).map_err(at)? {
            let dir_entry = dir_entry.map_err(at)?;
            let metadata = match dir_entry.metadata() {
                Err(error) if durable::is_bad_block(&error) => continue,
                metadata => metadata.map_err(at)?,
            };
            if metadata.is_file() && !is_undone(&dir_entry.file_name().to_string_lossy()) {
                files.push((Path::new(part).join(dir_entry.file_name()), metadata.len()));
            }
        }
    }
    if files.is_empty() {
        return Err(StartError(format!("{} holds no node's data", directory.display())));
    }
    Ok(files)
}

/// Checks that there is space for the copies and for replaying the log into the WAL and database.
fn check_disk_space(
    directory: &Path,
    file: &Path,
    files: &[(PathBuf, u64)],
    databases: u64,
) -> Result<(), StartError> {
    let all: u64 = files.iter().map(|(_, bytes)| bytes).sum();
    let database = files.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0);
    let needed = databases * database
        + 2 * (all - database)
        + 2 * os::folder_bytes(&directory.join("bodies"));
    let dir = file.parent().unwrap_or(Path::new("/"));
    let free = os::free_bytes(dir).map_err(|error| start_error(durable::at(dir, &error)))?;
    if free >= needed {
        return Ok(());
    }
    Err(StartError(format!(
        "{} has {free} bytes free, and {needed} are needed for the file",
        dir.display()
    )))
}

/// Copies a file with its modification time, because the database's checkpoint record stores that
/// time. Unreadable blocks become zeros.
fn copy_with_time(from: &Path, to: &Path) -> io::Result<()> {
    let (metadata, copy) = (fs::metadata(from)?, File::create(to)?);
    let modified = metadata.modified()?;
    let from = match File::open(from) {
        Err(error) if durable::is_bad_block(&error) => return Ok(()),
        opened => opened?,
    };
    let mut block = [0; BLOCK_BYTES];
    for at in (0..metadata.len()).step_by(BLOCK_BYTES) {
        let left = usize::try_from(metadata.len() - at).unwrap_or(BLOCK_BYTES);
        let block = &mut block[..left.min(BLOCK_BYTES)];
        match from.read_exact_at(block, at) {
            Err(error) if durable::is_bad_block(&error) => block.fill(0),
            read => read?,
        }
        copy.write_all_at(block, at)?;
    }
    copy.set_modified(modified)
}
