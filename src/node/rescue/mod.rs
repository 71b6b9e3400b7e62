//! `quorlited rescue DIR FILE` exports all data of a stopped node as one SQLite file.
//!
//! It is meant for when the other nodes are lost. A node's database may lack acknowledged writes,
//! because only a leader knows which of the last entries are committed. So rescue applies every
//! entry, including those that were never acknowledged.
//!
//! The data directory is only read. `scratch` copies its files, because opening SQLite or the log
//! writes to them. `replay` applies the log to the copied database.

mod scratch;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use self::scratch::Scratch;
use super::directory::{StartError, sentence, skipped};
use super::replay::{Replay, Unapplied};
use crate::db::load;
use crate::raft::Index;
use crate::storage::bodies::Bodies;
use crate::storage::lock::DirectoryLock;
use crate::storage::{Log, copies, durable};

/// Suffixes of files that SQLite would treat as part of the new database.
const COMPANIONS: [&str; 2] = ["-wal", "-journal"];

/// What a damaged page means for the file, and the way around it.
const DAMAGED_PAGES: &str = "Rows in damaged pages may be wrong or missing. If the node starts, \
     `quorlite repair --from BACKUP` puts those pages back and keeps all writes. Otherwise \
     compare the file with a backup, or restore a backup or an archive instead.";

const READ_BYTES: usize = 4 << 20;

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
    let _lock = DirectoryLock::take_to_read(directory).map_err(sentence)?;
    export(directory, file)
}

/// Like [`rescue`], for a `file` in the data directory. The caller holds that directory's lock.
pub(super) fn in_place(directory: &Path, file: &Path) -> Result<Rescued, StartError> {
    // A crash may have left it.
    fs::remove_dir_all(Scratch::folder_for(file)).ok();
    export(directory, file)
}

fn export(directory: &Path, file: &Path) -> Result<Rescued, StartError> {
    let scratch = Scratch::copy(directory, file)?;
    let rescued = write(directory, file, &scratch);
    // Report the original paths, not those of the copies.
    rescued.map_err(|error| StartError(scratch.in_words_of(directory, &error.to_string())))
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
        let beside = with_ending(file, ending);
        if beside.exists() {
            let text = "SQLite would take it for a part of the new file. Give another name";
            return refuse(format!("{} exists: {text}", beside.display()));
        }
    }
    let folder = file.parent().unwrap_or(Path::new("/"));
    let folder = fs::canonicalize(folder).map_err(|error| sentence(durable::at(folder, &error)))?;
    let source = fs::canonicalize(directory).map_err(sentence)?;
    if folder.starts_with(&source) {
        let text = "the data directory stays as it is. Give a file elsewhere";
        return refuse(format!("{} is in {}: {text}", file.display(), directory.display()));
    }
    Ok(())
}

fn with_ending(file: &Path, ending: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(ending);
    PathBuf::from(name)
}

/// Builds the output file from the scratch copy.
fn write(directory: &Path, file: &Path, scratch: &Scratch) -> Result<Rescued, StartError> {
    let mut replay = Replay::open(&scratch.database()).map_err(StartError)?;
    let checkpoint = replay.machine().applied();
    let found = scratch.salvage(directory, checkpoint)?;
    // A database from the leader may have replaced the whole log.
    let is_replaced = found.is_elsewhere() && replay.machine().standing().begins_log;
    let stopped = apply_all(&mut replay, &found.log, directory)?;
    let flaw = found.loss.filter(|_| !is_replaced).or(found.garbled);
    let applied = replay.machine().applied();
    let damage = replay.damage().map(|what| format!("{what}. {DAMAGED_PAGES}"));
    let with_damage =
        |why: String| StartError(damage.iter().fold(why, |why, damage| format!("{why}\n{damage}")));
    let database = replay.finish().map_err(with_damage)?;
    let warnings = finish(&database, file).map_err(|error| with_damage(error.0))?;
    let troubles = stopped.into_iter().chain(flaw);
    let troubles: Vec<String> =
        troubles.map(|text| scratch.in_words_of(directory, &text)).collect();
    let text = report((directory, file), (checkpoint.index, applied.index), &troubles, &warnings);
    let is_whole = troubles.is_empty() && damage.is_none();
    Ok(Rescued {
        text: damage.into_iter().fold(text, |text, damage| text + &damage + "\n"),
        is_whole,
    })
}

/// Applies entries until one fails, and returns the reason for that failure. Returns `Err` if the
/// problem is the output disk rather than an entry.
fn apply_all(
    replay: &mut Replay,
    log: &Log,
    directory: &Path,
) -> Result<Option<String>, StartError> {
    replay.skipped = skipped::read(&directory.join("raft")).map_err(sentence)?;
    let folder = directory.join("bodies");
    // `Bodies::open` would create a missing directory.
    let bodies = folder.is_dir().then(|| Bodies::open(&folder)).transpose().map_err(sentence)?;
    let body_of = |sha256: &str| {
        let bodies = bodies.as_ref().filter(|bodies| bodies.is_whole(sha256).unwrap_or(false));
        let path = bodies.and_then(|bodies| bodies.path_of(sha256));
        path.ok_or_else(|| format!("the file bodies/{sha256} that it needs is missing or damaged"))
    };
    let next = |replay: &mut Replay| replay.machine().applied().index + 1;
    while next(replay) <= log.last().index {
        let entries = log.entries(next(replay), READ_BYTES).map_err(sentence)?;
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
    copies::make_private(database).map_err(sentence)?;
    durable::sync_file(database).map_err(sentence)?;
    copies::rename_new(database, file).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            StartError(format!("{} exists by now: give a new name", file.display()))
        }
        _ => sentence(error),
    })?;
    // The rows are all there, which is what a rescue is for.
    let broken = verdict.index_damage.as_deref().map(load::broken_index);
    Ok(verdict.warnings.into_iter().chain(broken).collect())
}

fn report(
    (directory, file): (&Path, &Path),
    (checkpoint, applied): (Index, Index),
    troubles: &[String],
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
    for trouble in troubles {
        lines.push(format!("{trouble}. What the log has from there on is not in {file}."));
    }
    lines.extend(warnings.iter().map(|warning| format!("The database is sound, but: {warning}.")));
    lines.push(format!(
        "{directory} is as it was. To go on from {file}, start a node with a new data directory and \
         run: quorlite restore {file}"
    ));
    lines.join("\n") + "\n"
}
