//! Migrates a data directory of rqlite with `quorlited adopt DIR`, and keeps a node from starting
//! empty in a directory that has not been adopted.
//!
//! rqlite's files are only read. `adopt` merges `db.sqlite` and its WAL into a new database file,
//! and leaves that file where `-auto-restore` keeps its fetched backup. The next start loads the
//! file before it accepts a write.
//!
//! rqlite does not record which log entry it applied last. The copy is therefore known to be
//! complete only if it has the checksum of the last snapshot, and no write or membership change
//! follows that snapshot in the log. Otherwise `adopt` explains what may be missing and exits with
//! status 3, or refuses if the copy is clearly behind.

mod raft_db;

use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde_json::Value;

use self::raft_db::EntryEffect;
use crate::common::config::{self, Config};
use crate::common::disk::durable;
use crate::common::disk::lock::{DirectoryLock, LockError};
use crate::common::os::fs::{self, DirBuilder, File};
use crate::common::util::advice::advice;
use crate::engine::check::load;
use crate::engine::files::mark;
use crate::integrations::extensions;
use crate::recovery::cluster::Restore;

/// rqlite's Raft log. Every version of rqlite has this file, locks it while running, and changes it
/// with each write.
const LOG: &str = "raft.db";

const DATABASE: &str = "db.sqlite";
const WAL: &str = "db.sqlite-wal";

/// The directories of rqlite's snapshots, in version 10 and in earlier versions.
const SNAPSHOTS: [&str; 2] = ["wsnapshots", "rsnapshots"];

/// Holds the checksum that the database had at the last snapshot, since rqlite 9.2.1.
const FINGERPRINT: &str = "clean_snapshot";

/// The size of the empty database that rqlite starts with: one page, and therefore no tables.
const BLANK_BYTES: u64 = 4096;

/// The advice includes a write because rqlite takes a snapshot at shutdown only if the database has
/// changed since the last snapshot.
const FLUSH_ADVICE: &str = "start rqlited, wait until it is ready, execute \"CREATE TABLE moving_out(x); \
                       DROP TABLE moving_out\", stop it with SIGTERM and adopt again";

/// A manual override of the membership. Both rqlite and Quorlite apply this file and then rename
/// it.
const PEERS: &str = "raft/peers.json";

/// The temporary directory in which the copy is made.
const TEMP_DIR: &str = "adopting";

const USAGE: &str = "Usage: quorlited adopt DIR (quorlited help compatibility explains it)\n";

/// The exit status if rqlite's log or another node may hold writes that are not in the copy.
const MAYBE_INCOMPLETE: u8 = 3;

/// Why a directory cannot be adopted, or why a node refuses to start in it.
#[derive(Debug, thiserror::Error)]
pub(super) enum AdoptError {
    #[error(
        "{0} holds rqlite's data, and a node started here would be empty. If this was the only \
         node or the leader, stop rqlited and run: {adopt}. Otherwise give this node \
         an empty directory, and let it join or restore a backup of the running rqlite. See: \
         quorlited help compatibility",
        adopt = advice!("quorlited adopt {}", .0.display())
    )]
    NotAdopted(PathBuf),
    #[error(
        "rqlite's log has changed since it was adopted: stop rqlited and run: {}",
        advice!("quorlited adopt {}", .0.display())
    )]
    Outdated(PathBuf),
    #[error(
        "the database adopted in {0} must begin a cluster alone, or an empty node could lead. \
         Start this node once without -join, -bootstrap-expect and -disco-mode. Start the others \
         when it is ready"
    )]
    NotAlone(PathBuf),
    #[error("{0} is not a data directory of rqlite: it has no {LOG}")]
    NotRqlite(PathBuf),
    #[error("rqlited is running in {0}: stop it first")]
    Running(PathBuf),
    #[error(
        "{0} has no {DATABASE}: this rqlite keeps its database in memory or elsewhere. Take a \
         backup of the running rqlite, and restore that. See: quorlited help compatibility"
    )]
    NoDatabase(PathBuf),
    #[error(
        "{0} holds the data of a Quorlite node already. To use rqlite's data instead, first move \
         that aside: {forget}",
        forget = advice!("quorlited forget {}", .0.display())
    )]
    Used(PathBuf),
    #[error("{0} would give the new cluster members that it does not have: move that file away")]
    Peers(PathBuf),
    #[error(
        "{0} is not adopted: {1}. Adopt another node's directory, or restore a backup of the \
         running rqlite"
    )]
    Corrupt(PathBuf, load::LoadError),
    #[error(
        "{0} is not adopted: {DATABASE} shows no trace of writes that rqlite has logged. To have \
         them applied, {FLUSH_ADVICE}"
    )]
    Behind(PathBuf),
    #[error("failed to load extensions: {0}")]
    Extensions(#[from] extensions::ExtensionLoadError),
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Called at startup. Fails if a node with these flags could serve data other than what rqlite has
/// left in the directory.
pub(super) fn check_start(config: &Config) -> Result<(), AdoptError> {
    let directory = &config.folder;
    let (adopted, log) = (Restore::adopted(directory)?, log_stamp(directory)?);
    if is_used(directory) && adopted.is_none() {
        if log.is_some() {
            log::warn!(
                "{} also holds rqlite's files, which this node neither reads nor updates. See: \
                 quorlited help compatibility",
                directory.display()
            );
        }
    } else if log.is_some() && log != adopted {
        let error = if adopted.is_some() { AdoptError::Outdated } else { AdoptError::NotAdopted };
        return Err(error(directory.clone()));
    }
    if adopted.is_some() && super::restore::joins(config) {
        return Err(AdoptError::NotAlone(directory.clone()));
    }
    Ok(())
}

/// Runs `quorlited adopt`. Returns the exit status and the text to print. Only `quorlited` should
/// call this.
#[doc(hidden)]
#[must_use]
pub fn adopt(arguments: &[OsString]) -> (u8, String) {
    let directory = match arguments {
        [word] if config::is_help(word) => return (0, USAGE.to_owned()),
        [word] if config::is_path(word) => Path::new(word),
        _ => return (2, USAGE.to_owned()),
    };
    adopt_directory(directory).unwrap_or_else(|error| (1, format!("{error}\n")))
}

fn adopt_directory(directory: &Path) -> Result<(u8, String), AdoptError> {
    let log = lock_log(directory)?;
    let _lock = DirectoryLock::take(directory)?;
    if is_used(directory) {
        return Err(AdoptError::Used(directory.to_owned()));
    }
    if !directory.join(DATABASE).exists() {
        return Err(AdoptError::NoDatabase(directory.to_owned()));
    }
    if directory.join(PEERS).exists() {
        return Err(AdoptError::Peers(directory.join(PEERS)));
    }
    extensions::load_for_client()?;
    let temp_dir = directory.join(TEMP_DIR);
    // A crash may have left the temporary directory. If it cannot be removed, creating it fails
    // below.
    fs::remove_dir_all(&temp_dir).ok();
    DirBuilder::new()
        .mode(0o700)
        .create(&temp_dir)
        .map_err(|error| durable::at(&temp_dir, &error))?;
    let adopted = copy(directory, &temp_dir, &log);
    fs::remove_dir_all(&temp_dir).ok();
    adopted
}

/// Builds and checks the copy, and stages it for the next start. Returns the exit status and the
/// report.
fn copy(directory: &Path, temp_dir: &Path, log: &File) -> Result<(u8, String), AdoptError> {
    let copy_file = |name: &str| {
        let (from, to) = (directory.join(name), temp_dir.join(name));
        let source = File::open(&from).map_err(|error| durable::at(&from, &error))?;
        // Avoid `fs::copy`, which would make the copy read-only if the source is.
        let copied = File::create(&to).and_then(|file| source.copy_to(&file));
        copied.map_err(|error| durable::at(&to, &error))
    };
    copy_file(DATABASE)?;
    let had_wal = directory.join(WAL).try_exists()? && copy_file(WAL)? > 0;
    let database = temp_dir.join(DATABASE);
    let is_snapshot = has_fingerprint(directory, &database)?;
    let warnings = load::absorb_wal(&database)
        .and_then(|()| load::check(&database, || true))
        .map_err(|error| AdoptError::Corrupt(directory.join(DATABASE), error))?;
    let bytes = fs::metadata(&database)?.len();
    let snapshot = newest_snapshot(directory);
    let effect = raft_db::effect_after(log, snapshot.map_or(0, |(entry, _)| entry));
    let has_writes = effect == Some(EntryEffect::Write);
    // rqlite begins with a blank database whenever it has to restore its snapshot or has none.
    let is_behind = if is_snapshot {
        has_writes
    } else {
        bytes <= BLANK_BYTES && (has_writes || snapshot.is_some())
    };
    if is_behind && !had_wal {
        return Err(AdoptError::Behind(directory.to_owned()));
    }
    Restore::adopt(directory, &database, &log_stamp(directory)?.unwrap_or_default())?;
    let caveat = local_caveat(had_wal, is_snapshot, effect);
    let mut caveats =
        Vec::from_iter(caveat.map(|reason| format!("{reason}. To be sure, {FLUSH_ADVICE}.")));
    caveats.extend(cluster_caveat(snapshot));
    Ok((
        if caveats.is_empty() { 0 } else { MAYBE_INCOMPLETE },
        report(directory, bytes, &warnings, &caveats),
    ))
}

/// Whether `database` has the checksum that rqlite recorded: CRC-32C, or CRC-32 before version 10.
fn has_fingerprint(directory: &Path, database: &Path) -> io::Result<bool> {
    let Some(recorded) = read_json(&directory.join(FINGERPRINT)) else { return Ok(false) };
    let (mut new, mut old) = (0, flate2::Crc::new());
    let mut file = BufReader::new(File::open(database)?);
    while let bytes @ [_, ..] = file.fill_buf()? {
        new = crc32c::crc32c_append(new, bytes);
        old.update(bytes);
        let length = bytes.len();
        file.consume(length);
    }
    Ok(recorded["crc32"] == new || recorded["crc32"] == old.sum())
}

fn read_json(path: &Path) -> Option<Value> {
    serde_json::from_reader(BufReader::new(File::open(path).ok()?)).ok()
}

/// Locks rqlite's log, so that rqlited cannot start until the returned file is closed. Fails if
/// rqlited is running.
fn lock_log(directory: &Path) -> Result<File, AdoptError> {
    let path = directory.join(LOG);
    let file = File::open(&path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => AdoptError::NotRqlite(directory.to_owned()),
        _ => durable::at(&path, &error).into(),
    })?;
    match flock(&file, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(file),
        Err(Errno::WOULDBLOCK) => Err(AdoptError::Running(directory.to_owned())),
        Err(error) => Err(durable::at(&path, &error.into()).into()),
    }
}

/// The size and modification time of rqlite's log, which change whenever rqlite writes; `None` if
/// the directory is not rqlite's.
fn log_stamp(directory: &Path) -> io::Result<Option<String>> {
    let path = directory.join(LOG);
    match fs::metadata(&path) {
        Ok(file) => Ok(Some(format!("{} {}.{:09}\n", file.len(), file.mtime(), file.mtime_nsec()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(durable::at(&path, &error)),
    }
}

/// Whether a Quorlite node has run here. The directory `raft` is no evidence, because rqlite has
/// one too.
fn is_used(directory: &Path) -> bool {
    directory.join("identity").exists() || directory.join("db").join(mark::NAME).exists()
}

/// The index of the last entry in rqlite's newest snapshot, and the number of members at that time.
fn newest_snapshot(directory: &Path) -> Option<(u64, usize)> {
    let read = |snapshot: fs::DirEntry| {
        // An unfinished snapshot ends in `.tmp`.
        let dir = Some(snapshot.path()).filter(|path| path.extension().is_none())?;
        let meta = read_json(&dir.join("meta.json"))?;
        Some((meta["Index"].as_u64()?, meta["Configuration"]["Servers"].as_array()?.len()))
    };
    let dirs = SNAPSHOTS.iter().flat_map(|name| fs::read_dir(directory.join(name)));
    dirs.flatten().flatten().filter_map(read).max()
}

/// Why the copy may be missing writes that this node has accepted; `None` if it is known to have
/// them all.
fn local_caveat(
    had_wal: bool,
    is_snapshot: bool,
    effect: Option<EntryEffect>,
) -> Option<&'static str> {
    Some(match effect {
        _ if had_wal => {
            "rqlite's WAL was not empty, so it may not have stopped cleanly. The rows in the WAL \
             are in the copy, but its log may hold more"
        }
        None => {
            "rqlite's log is damaged or incomplete, and may contain writes that are missing from \
             the copy"
        }
        Some(EntryEffect::Write) => "rqlite's log has writes that no snapshot shows to be applied",
        Some(EntryEffect::Members) => {
            "The members have changed since the last snapshot, so another node may have later writes"
        }
        Some(EntryEffect::Nothing) if is_snapshot => return None,
        Some(EntryEffect::Nothing) => {
            "No checksum shows that the database is that of the last snapshot (rqlite notes one \
             since version 9.2.1)"
        }
    })
}

/// Why another node may have later writes; `None` if the cluster had only one node.
fn cluster_caveat(snapshot: Option<(u64, usize)>) -> Option<String> {
    match snapshot {
        Some((_, 1)) => None,
        Some((entry, members)) => Some(format!(
            "This was one of {members} nodes, and its files do not show whether it was the leader. \
             A follower may be missing the last writes. Its last snapshot is of entry {entry}: if \
             all nodes have stopped cleanly, use the one whose entry is the highest."
        )),
        None => Some(
            "There is no snapshot that shows whether this node was alone. A follower may be \
             missing the last writes."
                .to_owned(),
        ),
    }
}

/// The text that `adopt` prints. `caveats` explain why the copy may be missing writes.
fn report(directory: &Path, bytes: u64, warnings: &[String], caveats: &[String]) -> String {
    let mut text = format!(
        "A copy of rqlite's database ({bytes} bytes) is ready in {}. rqlite's files are as they \
         were.\n",
        directory.display()
    );
    text.extend(
        warnings.iter().map(|warning| format!("The database is intact, but: {warning}.\n")),
    );
    text.extend(caveats.iter().map(|caveat| format!("{caveat}\n")));
    text + "Start quorlited on this directory, without -join, -bootstrap-expect and -disco-mode. \
            When it is ready, let any other nodes join with empty directories.\n"
}
