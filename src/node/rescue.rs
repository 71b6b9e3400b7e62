//! `quorlited rescue DIR FILE` exports all data of a stopped node as one SQLite file.
//!
//! It is meant for when the other nodes are lost. A node's database may lack acknowledged writes,
//! because only a leader knows which of the last entries are committed. So rescue applies every
//! entry, including those that were never acknowledged.
//!
//! The data directory is only read. Its files are copied, because opening SQLite or the log
//! writes to them. `replay` applies the log to the copied database.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::directory::{StartError, forget, skipped, start_error};
use super::replay::{Replay, Unapplied};
use crate::db::load;
use crate::db::mark::Mark;
use crate::os;
use crate::raft::Index;
use crate::storage::bodies::Bodies;
use crate::storage::lock::DirectoryLock;
use crate::storage::salvage::Salvage;
use crate::storage::{Log, copies, durable};

/// Suffixes of files that SQLite would treat as part of the new database.
const COMPANIONS: [&str; 2] = ["-wal", "-journal"];

/// What a damaged page means for the file, and the way around it.
const DAMAGED_PAGES: &str = "Rows in damaged pages may be wrong or missing. If the node starts, \
     `quorlite repair --from BACKUP` puts those pages back and keeps all writes. Otherwise \
     compare the file with a backup, or restore a backup or an archive instead.";

const READ_BYTES: usize = 4 << 20;

/// Folders of the data directory that are copied.
const DATABASE: &str = "db";
const LOG: &str = "raft";

/// Suffix of the scratch directory's name.
const ENDING: &str = ".rescue";

/// The result of a rescue.
pub struct Rescued {
    /// A report for the operator.
    pub text: String,
    /// Whether all data on the disk was recovered.
    pub is_whole: bool,
}

/// Writes the last checkpoint plus all later log entries to a new file. Creates none on error.
pub fn rescue(directory: &Path, file: &Path) -> Result<Rescued, StartError> {
    check_target(directory, file)?;
    let _lock = DirectoryLock::take_to_read(directory).map_err(start_error)?;
    export(directory, file)
}

/// Like [`rescue`], for a `file` in the data directory. The caller holds that directory's lock.
pub(super) fn in_place(directory: &Path, file: &Path) -> Result<Rescued, StartError> {
    // A crash may have left it.
    fs::remove_dir_all(RescueScratch::folder_for(file)).ok();
    export(directory, file)
}

fn export(directory: &Path, file: &Path) -> Result<Rescued, StartError> {
    let scratch = RescueScratch::copy(directory, file)?;
    let rescued = write(directory, file, &scratch);
    // Report the original paths, not those of the copies.
    rescued.map_err(|error| StartError(scratch.with_original_paths(directory, &error.to_string())))
}

fn check_target(directory: &Path, file: &Path) -> Result<(), StartError> {
    let refuse = |text: String| Err(StartError(text));
    if !directory.is_dir() {
        return refuse(format!("{} is not a directory", directory.display()));
    }
    if fs::symlink_metadata(file).is_ok() {
        return refuse(format!("{} exists already: give a new name", file.display()));
    }
    for ending in COMPANIONS {
        let mut beside = file.to_owned();
        beside.as_mut_os_string().push(ending);
        if beside.exists() {
            let text = "SQLite would take it for a part of the new file. Give another name";
            return refuse(format!("{} exists: {text}", beside.display()));
        }
    }
    let folder = file.parent().unwrap_or(Path::new("/"));
    let folder =
        fs::canonicalize(folder).map_err(|error| start_error(durable::at(folder, &error)))?;
    let source = fs::canonicalize(directory).map_err(start_error)?;
    if folder.starts_with(&source) {
        let text = "the data directory stays as it is. Give a file elsewhere";
        return refuse(format!("{} is in {}: {text}", file.display(), directory.display()));
    }
    Ok(())
}

/// Builds the output file from the scratch copy.
fn write(directory: &Path, file: &Path, scratch: &RescueScratch) -> Result<Rescued, StartError> {
    let mut replay = Replay::open(&scratch.database()).map_err(StartError)?;
    let checkpoint = replay.machine().applied();
    let found = Salvage::read(&directory.join(LOG), &scratch.folder.join(LOG), checkpoint);
    let found = found.map_err(start_error)?;
    // A database from the leader may have replaced the whole log.
    let is_replaced = found.misses_checkpoint() && replay.machine().standing().begins_log;
    let stopped = apply_all(&mut replay, &found.log, directory)?;
    let log_damage = if is_replaced { found.garbled } else { found.loss.or(found.garbled) };
    let applied = replay.machine().applied();
    let damage = replay.damage().map(|what| format!("{what}. {DAMAGED_PAGES}"));
    let with_damage =
        |why: String| StartError(damage.iter().fold(why, |why, damage| format!("{why}\n{damage}")));
    let database = replay.finish().map_err(with_damage)?;
    let warnings = finish(&database, file).map_err(|error| with_damage(error.0))?;
    let problems = stopped.into_iter().chain(log_damage);
    let problems: Vec<String> =
        problems.map(|text| scratch.with_original_paths(directory, &text)).collect();
    let text = report((directory, file), (checkpoint.index, applied.index), &problems, &warnings);
    let text = text + forget::settings_warning(directory);
    let is_whole = problems.is_empty() && damage.is_none();
    let text = damage.into_iter().fold(text, |text, damage| text + &damage + "\n");
    Ok(Rescued { text, is_whole })
}

/// Applies entries until one fails, and returns the reason for that failure. Returns `Err` if the
/// problem is the output disk rather than an entry.
fn apply_all(
    replay: &mut Replay,
    log: &Log,
    directory: &Path,
) -> Result<Option<String>, StartError> {
    replay.skipped = skipped::read(&directory.join("raft")).map_err(start_error)?;
    let folder = directory.join("bodies");
    // `Bodies::open` would create a missing directory.
    let bodies = folder.is_dir().then(|| Bodies::open(&folder)).transpose().map_err(start_error)?;
    let body_of = |sha256: &str| {
        let bodies = bodies.as_ref().filter(|bodies| bodies.is_whole(sha256).unwrap_or(false));
        let path = bodies.and_then(|bodies| bodies.path_of(sha256));
        path.ok_or_else(|| format!("the file bodies/{sha256} that it needs is missing or damaged"))
    };
    let next = |replay: &mut Replay| replay.machine().applied().index + 1;
    while next(replay) <= log.last().index {
        let entries = log.entries(next(replay), READ_BYTES).map_err(start_error)?;
        match replay.apply(&entries, &body_of) {
            Ok(()) => {}
            Err(Unapplied::Disk(why)) => return Err(StartError(why)),
            Err(why) => {
                return Ok(Some(format!("Entry {} cannot be applied: {why}", next(replay))));
            }
        }
    }
    Ok(None)
}

/// Checks and syncs the database, then renames it to `file`. Returns the check's warnings.
fn finish(database: &Path, file: &Path) -> Result<Vec<String>, StartError> {
    let verdict = load::examine(database, || true).map_err(|error| {
        StartError(format!("{} is not written, since it would be damaged: {error}", file.display()))
    })?;
    copies::make_private(database).map_err(start_error)?;
    durable::sync_file(database).map_err(start_error)?;
    copies::rename_new(database, file).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            StartError(format!("{} exists by now: give a new name", file.display()))
        }
        _ => start_error(error),
    })?;
    // The rows are all there, which is what a rescue is for.
    let broken = verdict.index_damage.as_deref().map(load::broken_index);
    Ok(verdict.warnings.into_iter().chain(broken).collect())
}

fn report(
    (directory, file): (&Path, &Path),
    (checkpoint, applied): (Index, Index),
    problems: &[String],
    warnings: &[String],
) -> String {
    let (directory, file) = (directory.display(), file.display());
    let mut lines = vec![format!(
        "{file} holds the database of {directory} as of entry {applied} of its log. The last \
         checkpoint stood at entry {checkpoint}."
    )];
    if applied > checkpoint {
        let text = "One node alone does not know which entries after the checkpoint were committed: \
                    some may hold writes that were never acknowledged.";
        lines.push(text.to_owned());
    }
    for problem in problems {
        lines.push(format!("{problem}. What the log has from there on is not in {file}."));
    }
    lines.extend(warnings.iter().map(|warning| format!("The database is sound, but: {warning}.")));
    lines.push(format!(
        "{directory} is as it was. To go on from {file}, start a node with a new data directory and \
         run: quorlite restore {file}"
    ));
    lines.join("\n") + "\n"
}

/// A temporary copy of a stopped node's files, next to the output file. It is deleted on drop.
struct RescueScratch {
    folder: PathBuf,
}

impl Drop for RescueScratch {
    fn drop(&mut self) {
        // The next run reports a leftover directory.
        fs::remove_dir_all(&self.folder).ok();
    }
}

impl RescueScratch {
    fn folder_for(file: &Path) -> PathBuf {
        let mut name = OsString::from(".");
        name.push(file.file_name().unwrap_or_default());
        name.push(ENDING);
        file.with_file_name(name)
    }

    /// Copies the database's files, if there is enough disk space for the whole rescue.
    fn copy(directory: &Path, file: &Path) -> Result<Self, StartError> {
        let folder = Self::folder_for(file);
        DirBuilder::new().mode(0o700).create(&folder).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => StartError(format!(
                "{} is there already, from another run for {}: remove it if that has ended",
                folder.display(),
                file.display()
            )),
            _ => start_error(durable::at(&folder, &error)),
        })?;
        let scratch = Self { folder };
        let files = files_of(directory)?;
        check_disk_space(directory, file, &files)?;
        durable::create_folder(&scratch.database()).map_err(start_error)?;
        for (name, _) in files.iter().filter(|(name, _)| name.starts_with(DATABASE)) {
            let (from, to) = (directory.join(name), scratch.folder.join(name));
            copy_with_time(&from, &to).map_err(|error| start_error(durable::at(&from, &error)))?;
        }
        Ok(scratch)
    }

    fn database(&self) -> PathBuf {
        self.folder.join(DATABASE)
    }

    /// Replaces scratch paths in a message with the original paths.
    fn with_original_paths(&self, directory: &Path, text: &str) -> String {
        text.replace(&self.folder.display().to_string(), &directory.display().to_string())
    }
}

/// Lists the files to copy, relative to the data directory, with their sizes.
fn files_of(directory: &Path) -> Result<Vec<(PathBuf, u64)>, StartError> {
    // Skip the old database that a load has replaced.
    let undo = Mark::read(&directory.join(DATABASE)).ok().and_then(|mark| mark.undo);
    let is_undone = |name: &str| undo.as_ref().is_some_and(|undo| name.starts_with(undo));
    let mut files = Vec::new();
    for part in [DATABASE, LOG] {
        let folder = directory.join(part);
        if !folder.is_dir() {
            continue;
        }
        let at = |error: io::Error| start_error(durable::at(&folder, &error));
        for found in fs::read_dir(&folder).map_err(at)? {
            let found = found.map_err(at)?;
            let metadata = found.metadata().map_err(at)?;
            if metadata.is_file() && !is_undone(&found.file_name().to_string_lossy()) {
                files.push((Path::new(part).join(found.file_name()), metadata.len()));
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
) -> Result<(), StartError> {
    let all: u64 = files.iter().map(|(_, bytes)| bytes).sum();
    let database = files.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0);
    let needed = all + (all - database) + 2 * os::folder_bytes(&directory.join("bodies"));
    let folder = file.parent().unwrap_or(Path::new("/"));
    let free = os::free_bytes(folder).map_err(|error| start_error(durable::at(folder, &error)))?;
    if free >= needed {
        return Ok(());
    }
    Err(StartError(format!(
        "{} has {free} bytes free, and {needed} are needed for the file",
        folder.display()
    )))
}

/// Copies a file with its modification time, which the database's mark records.
fn copy_with_time(from: &Path, to: &Path) -> io::Result<()> {
    fs::copy(from, to)?;
    let modified = File::open(from)?.metadata()?.modified()?;
    OpenOptions::new().write(true).open(to)?.set_modified(modified)
}
