//! Prepares a pinned snapshot for upload: copies, vacuums, verifies and compresses it.
//!
//! Verifying or vacuuming needs a temporary file in the data directory, which is unlinked before
//! the upload. Otherwise the pages are streamed straight from the snapshot.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek as _};
use std::path::Path;
use std::sync::Mutex;

use super::config::{Pack, Plan};
use super::error::BackupError;
use crate::db::lineage::Lineage;
use crate::db::pages::{Journal, Pages};
use crate::db::pipe::Pipe;
use crate::db::snapshot::Snapshot;
use crate::db::start::Start;
use crate::db::{compress, copy, inventory, load};
use crate::encrypt::{CHUNK_BYTES, Keys};
use crate::node::Content;
use crate::os;
use crate::places::throttle::digest;
use crate::stats::{self, Stat};
use crate::stop::Stop;
use crate::storage::durable::{self, Temporary};

/// zstd's default compression level.
const ZSTD_LEVEL: i32 = 3;

/// Targets copy in turn, or each would count on the same free space.
static COPYING: Mutex<()> = Mutex::new(());

/// A copy that is ready to be sent.
pub(super) struct Staged {
    database: Database,
    /// The content tag of the database.
    pub(super) tag: String,
    pub(super) lineage: Lineage,
    /// Index of the last log entry in the copy.
    pub(super) index: u64,
    pub(super) term: u64,
    /// Milliseconds since 1970.
    pub(super) taken_at: i64,
    /// Bytes of the database.
    pub(super) bytes: u64,
    /// SHA-256 of the database, where that is known.
    pub(super) sha256: Option<String>,
    pub(super) is_verified: bool,
    /// Rows of each table, if it was verified.
    pub(super) tables: BTreeMap<String, u64>,
    /// Where the log continues the copy, if the log is archived.
    pub(super) start: Option<Start>,
}

/// Where the copy comes from.
enum Database {
    /// An unlinked temporary file.
    File(File),
    /// A snapshot of the live database, which can be read only once.
    Pinned(Option<Pages>),
}

/// A stream, and its length where that is known.
type Source = (Box<dyn Read + Send>, Option<u64>);

impl Staged {
    /// Whether it can be sent more than once.
    pub(super) fn is_lasting(&self) -> bool {
        matches!(self.database, Database::File(_))
    }

    /// Opens the stream to upload, from the start of the copy.
    pub(super) fn source(&mut self, packed: Pack) -> io::Result<Source> {
        match &mut self.database {
            Database::File(file) => {
                file.rewind()?;
                pack(file.try_clone()?, self.bytes, packed)
            }
            Database::Pinned(pages) => {
                let pages =
                    pages.take().ok_or_else(|| io::Error::other("the copy was sent before"))?;
                pack(pages, self.bytes, packed)
            }
        }
    }
}

/// Names a temporary file, and removes any that a crash left under this name.
fn temporary(folder: &Path, name: &str) -> io::Result<Temporary> {
    let path = folder.join(format!("{name}.{}", durable::TEMPORARY));
    durable::unlink(&path)?;
    Ok(Temporary::with_warning(path, "cannot remove a temporary backup file"))
}

/// Prepares a snapshot for upload, with temporary files in `folder`. A failure leaves none behind.
pub(super) fn stage(
    content: Content,
    plan: &Plan,
    folder: &Path,
    stop: &Stop,
) -> Result<Staged, BackupError> {
    let Content { snapshot, tag } = content;
    let (index, term, bytes) = (snapshot.at().index, snapshot.at().term, snapshot.bytes());
    let taken_at = i64::try_from(os::wall_clock().as_millis()).unwrap_or(i64::MAX);
    let start = plan.log.as_ref().map(|_| Start::of(&snapshot, &|| !stop.is_set()));
    let staged = Staged {
        database: Database::Pinned(None),
        tag,
        lineage: snapshot.standing().lineage(),
        index,
        term,
        taken_at,
        bytes,
        sha256: None,
        is_verified: false,
        tables: BTreeMap::new(),
        start: start.transpose()?,
    };
    if !plan.verify && !plan.vacuum {
        let database = Database::Pinned(Some(Pages::new(snapshot, Journal::Delete)?));
        return Ok(Staged { database, ..staged });
    }
    let turn = os::lock(&COPYING);
    check_room(&snapshot, plan, folder)?;
    let scratch = copy(snapshot, plan, folder, stop)?;
    drop(turn);
    let verified = if plan.verify { verify(&scratch, stop)? } else { None };
    let (is_verified, tables) = (verified.is_some(), verified.unwrap_or_default());
    let mut file = File::open(&*scratch).map_err(|error| durable::at(&scratch, &error))?;
    drop(scratch);
    let (bytes, sha256) = (file.metadata()?.len(), Some(digest(&mut file, stop)?));
    Ok(Staged { database: Database::File(file), bytes, sha256, is_verified, tables, ..staged })
}

/// Writes the copy to a file, and vacuums it if the plan says so.
fn copy(snapshot: Snapshot, plan: &Plan, folder: &Path, stop: &Stop) -> io::Result<Temporary> {
    let scratch = temporary(folder, &format!("auto-backup-{}", plan.label))?;
    copy::copy(&snapshot, &scratch, goes_on(stop))?;
    // Release the snapshot early, so that SQLite can reset the WAL.
    drop(snapshot);
    count(&scratch)?;
    if !plan.vacuum {
        return Ok(scratch);
    }
    let vacuumed = temporary(folder, &format!("auto-vacuum-{}", plan.label))?;
    copy::vacuum_into(&scratch, &vacuumed, goes_on(stop))?;
    count(&vacuumed)?;
    Ok(vacuumed)
}

/// Checks the copy and returns the row count of each table. Returns `None` if an index is broken.
/// Such a copy is worth keeping, because it has all rows.
fn verify(path: &Path, stop: &Stop) -> Result<Option<BTreeMap<String, u64>>, BackupError> {
    let verdict = load::examine(path, goes_on(stop)).map_err(BackupError::Unsound)?;
    if let Some(how) = verdict.index_damage {
        log::error!("the automatic backup is kept, but not verified: {}", load::broken_live(&how));
        return Ok(None);
    }
    for warning in verdict.warnings {
        log::warn!("the automatic backup is intact, but: {warning}");
    }
    let elements = inventory::elements(path).map_err(BackupError::Unsound)?;
    let rows = elements.into_iter().filter_map(|element| Some((element.name, element.rows?)));
    Ok(Some(rows.collect()))
}

fn goes_on(stop: &Stop) -> impl FnMut() -> bool + Send + 'static {
    let stop = stop.clone();
    move || !stop.is_set()
}

/// Adds the file's size to the counter of bytes written for backups.
fn count(path: &Path) -> io::Result<()> {
    let written = fs::metadata(path).map_err(|error| durable::at(path, &error))?;
    stats::add(Stat::WrittenBackups, written.len());
    Ok(())
}

fn check_room(snapshot: &Snapshot, plan: &Plan, folder: &Path) -> Result<(), BackupError> {
    let copies = if plan.vacuum { 2 } else { 1 };
    let needed = snapshot.bytes().saturating_mul(copies).saturating_add(plan.min_free);
    let free = os::free_bytes(folder).map_err(|error| durable::at(folder, &error))?;
    if free < needed {
        return Err(BackupError::NoRoomHere { folder: folder.to_owned(), needed, free });
    }
    Ok(())
}

fn pack(source: impl Read + Send + 'static, bytes: u64, pack: Pack) -> io::Result<Source> {
    Ok(match pack {
        Pack::None => (Box::new(source), Some(bytes)),
        Pack::Gzip => (Box::new(compress::compress(source)?), None),
        Pack::Zstd => {
            let packed = zstd::stream::read::Encoder::new(source, ZSTD_LEVEL)?;
            (Box::new(packed), None)
        }
    })
}

/// Encrypts on a thread of its own, beside the upload.
pub(super) fn encrypt(
    mut source: Box<dyn Read + Send>,
    keys: &Keys,
) -> io::Result<Box<dyn Read + Send>> {
    let Some(recipients) = keys.recipients.clone() else { return Ok(source) };
    Ok(Box::new(Pipe::start("encrypt", move |sink| {
        let mut writer = recipients.encrypt_into(sink)?;
        io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, &mut source), &mut writer)?;
        writer.finish().map(drop)
    })?))
}
