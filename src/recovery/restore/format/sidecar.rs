//! The record of a backup file. The *sidecar* `FILE.json` holds the size and hash of the backup
//! FILE, when and where it was taken, its position in the cluster's history, and whether that
//! cluster required a login and enforced foreign keys.
//!
//! `backup` uses sidecars to decide which files it may overwrite or prune, and prints the same
//! fields with `--json`. Everything that reads a backup refuses one that differs from its sidecar.
//! `restore -o` writes a sidecar too, which records where the restored data came from.
//! An edit cannot be distinguished from damage, so the user declares it by removing the sidecar.
//! The exception is a file that was restored in place, to which its application is meant to write.
//!
//! A file of that name that is not a sidecar belongs to the user and is never touched. `protect`
//! needs the sidecar of a file that was restored in place, so that one then has a hidden name.
//! `migrate::sidecars` finds the records that earlier releases stored in other places.

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::source_settings::SourceSettings;
use crate::common::os;
use crate::common::os::fs::{self, File, Metadata};
use crate::common::util::streams;
use crate::engine::files::lineage::{Ancestor, Lineage, SOURCES_MAX};
use crate::engine::files::verdict::DataVersion;
use crate::engine::write::mirror::with_suffix;
use crate::migrate;

/// The read limit. Real sidecars have a few KiB, and about 20 with a sample of rows.
const BYTES_MAX: u64 = 64 << 10;

/// The start of every sidecar, because the keys are sorted.
const SIDECAR_START: &[u8] = b"{\n  \"bytes\": ";

/// The metadata of a backup.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Sidecar {
    pub(crate) facts: BackupFacts,
    /// The complete JSON, including unknown fields, which `--json` passes on.
    stored: Value,
}

/// The fields of a sidecar. A field that is missing or has the wrong type gets its default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupFacts {
    /// The file name under which the backup was written.
    pub(crate) name: Option<String>,
    /// Orders the backups that share a file name pattern such as `app-%Y%m%d.db`, independently of
    /// the clock. 0 for a file from `restore -o`, which belongs to no such series.
    pub(crate) sequence: Option<u64>,
    pub(crate) bytes: Option<u64>,
    pub(crate) sha256: Option<String>,
    #[serde(rename = "verified")]
    pub(crate) is_verified: bool,
    /// In RFC 3339, UTC.
    pub(crate) taken_at: Option<String>,
    pub(crate) duration_seconds: f64,
    /// The node from which the backup was taken.
    pub(crate) node: Option<String>,
    pub(crate) raft_index: Option<u64>,
    pub(crate) raft_term: Option<u64>,
    pub(crate) etag: Option<String>,
    /// The random ids of the Raft terms that led to this state, which show whether one backup
    /// descends from another. Release 0.5.0 did not record them.
    #[serde(skip_serializing_if = "Lineage::is_empty")]
    pub(crate) lineage: Lineage,
    /// The states from which a file from `restore -o` descends.
    #[serde(skip_serializing_if = "Lineage::is_empty")]
    pub(crate) origin: Lineage,
    /// The inode of that file, which tells it from another one that has taken its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) inode: Option<u64>,
    /// If that file was put in place for an application, its modification time then, in nanoseconds
    /// since 1970. A write changes that time, whereas a bad disk does not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) placed_at: Option<i64>,
    /// The database of `backup --in`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) source_file: Option<SourceFile>,
    /// What a restore into another cluster must know about the backup's own.
    #[serde(skip_serializing_if = "SourceSettings::is_default")]
    pub(crate) settings: SourceSettings,
    /// All format options, of which the file format is one.
    #[serde(flatten)]
    pub(crate) form: BackupForm,
}

/// What tells whether a plain SQLite file still has the database of which a backup was taken. See
/// `client::backup::source_file`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SourceFile {
    pub(crate) salt: String,
    /// A hash of the salt, the inode and the birth time.
    pub(crate) identity: String,
    pub(crate) change_counter: u32,
    pub(crate) schema_version: i64,
    /// The sealed hashes of some rows, in base64.
    pub(crate) sample: String,
}

/// The format options with which a backup was requested.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct BackupForm {
    /// The value of `--fmt`: `binary`, `delete` or `sql`.
    #[serde(rename = "fmt")]
    pub(crate) format: Option<String>,
    pub(crate) vacuum: Option<bool>,
    pub(crate) compressed: Option<bool>,
    /// The tables of a dump. Empty means all. `None` if the names are withheld because the backup
    /// is encrypted.
    pub(crate) tables: Option<Vec<String>>,
    /// The abbreviated public keys to which the backup is encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) recipients: Option<Vec<String>>,
}

/// Where the sidecar of an existing backup was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SidecarLocation {
    File(PathBuf),
    /// In an extended attribute of the backup, where release 0.7.0 could store it.
    Attribute,
}

impl SidecarLocation {
    /// Returns the words with which a message refers to the sidecar.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::File(path) => path.display().to_string(),
            Self::Attribute => "its sidecar attribute".to_owned(),
        }
    }

    /// Explains how to use a backup that differs from this sidecar because it was edited.
    pub(crate) fn remedy(&self) -> String {
        match self {
            Self::File(path) => format!("remove {} if it was edited on purpose", path.display()),
            Self::Attribute => {
                "if it was edited on purpose, use a copy made by plain `cp`".to_owned()
            }
        }
    }
}

/// Returns the path of a new backup's sidecar.
pub(crate) fn path_for(backup: &Path) -> PathBuf {
    with_suffix(backup, ".json")
}

/// Returns the path of a restored file's sidecar if another file needs that of [`path_for`].
pub(crate) fn hidden_path_for(file: &Path) -> PathBuf {
    let mut name = OsString::from(".quorlite-sidecar-");
    name.push(file.file_name().unwrap_or_default());
    file.with_file_name(name)
}

/// Whether `path` is the sidecar of another file, although a database may have had that name.
pub(crate) fn is_at(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == "json") && Sidecar::read_at(path).is_some()
}

/// Returns the path of the file that holds this backup's sidecar, or else [`path_for`].
pub(crate) fn path_of(backup: &Path) -> PathBuf {
    match Sidecar::find(backup) {
        Some((_, SidecarLocation::File(path))) => path,
        Some((_, SidecarLocation::Attribute)) | None => path_for(backup),
    }
}

/// Returns a file's modification time in the form of `placed_at`.
pub(crate) fn modified_at(file: &Metadata) -> i64 {
    file.mtime().saturating_mul(1_000_000_000).saturating_add(file.mtime_nsec())
}

/// Returns the origin of a file if a restore has written it. A sidecar that is older than the file
/// belongs to an earlier file with that inode.
pub(crate) fn restored_from(file: &Path) -> Option<Lineage> {
    let file = fs::canonicalize(file).ok()?;
    let (path, metadata) = (path_of(&file), fs::metadata(&file).ok()?);
    let written = fs::metadata(&path).ok()?.modified().ok()?;
    let is_stale = metadata.created().is_ok_and(|created| created > written);
    let facts = Sidecar::read_at(&path)?.facts;
    // A file that has shrunk may have been emptied and created again.
    let is_own = !is_stale
        && facts.inode == Some(metadata.ino())
        && facts.bytes.is_some_and(|bytes| bytes <= metadata.len());
    (is_own && !facts.origin.is_empty()).then_some(facts.origin)
}

/// Fails if the backup may have a sidecar that this user cannot open. Ignoring it would skip the
/// checksum, and might serve data without the login that it needs.
pub(crate) fn check_readable(backup: &Path) -> io::Result<()> {
    let path = path_for(backup);
    let Some(Err(error)) = fs::is_file(&path).then(|| File::open(&path)) else { return Ok(()) };
    let text = format!(
        "its sidecar {} cannot be opened: {error}. Give it the permissions of the backup, or remove \
         it to do without its checks",
        path.display()
    );
    Err(io::Error::new(error.kind(), text))
}

/// Whether a sidecar's path may be overwritten: it is free, or holds a valid or damaged sidecar.
pub(crate) fn is_replaceable(path: &Path) -> bool {
    let Some(text) = read(path) else { return fs::symlink_metadata(path).is_err() };
    // A file that is empty or all zeros, as a power cut may leave it, holds nothing to protect.
    text.iter().all(|&byte| byte == 0) || Sidecar::parse(&text).is_some() || is_damaged(&text)
}

/// Whether this looks like a sidecar damaged by a power cut or a bad disk.
fn is_damaged(text: &[u8]) -> bool {
    if !text.starts_with(b"{") || serde_json::from_slice::<Value>(text).is_ok() {
        return false;
    }
    // A sidecar truncated before any distinctive key is recognised by its start.
    let is_start = SIDECAR_START.starts_with(text) || text.starts_with(SIDECAR_START);
    let text = String::from_utf8_lossy(text);
    is_start || text.contains("\"sha256\"") || text.contains("\"sequence\"")
}

/// Reads a file that may be a sidecar.
pub(crate) fn read(path: &Path) -> Option<Vec<u8>> {
    // Opening a FIFO would otherwise block.
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path).ok()?;
    file.metadata().ok()?.is_file().then(|| read_text(file).ok())?
}

pub(in crate::recovery::restore) fn read_text(source: impl Read) -> io::Result<Vec<u8>> {
    streams::read_prefix(source, BYTES_MAX)
}

impl Sidecar {
    pub(crate) fn new(facts: BackupFacts) -> Sidecar {
        Sidecar { stored: json!(facts), facts }
    }

    /// Reads the sidecar of this backup. Returns `None` if it is missing or invalid.
    pub(crate) fn read(backup: &Path) -> Option<Sidecar> {
        Sidecar::find(backup).map(|(sidecar, _)| sidecar)
    }

    /// Like [`Self::read`], but also returns where the sidecar is.
    pub(crate) fn find(backup: &Path) -> Option<(Sidecar, SidecarLocation)> {
        let read = |path: PathBuf| Some((Sidecar::read_at(&path)?, SidecarLocation::File(path)));
        let current = read(path_for(backup)).or_else(|| read(hidden_path_for(backup)));
        current.or_else(|| migrate::sidecars::find(backup))
    }

    /// Reads the sidecar that is stored in the file `path`.
    pub(crate) fn read_at(path: &Path) -> Option<Sidecar> {
        read(path).as_deref().and_then(Sidecar::parse)
    }

    pub(crate) fn parse(text: &[u8]) -> Option<Sidecar> {
        let stored: Map<_, _> = serde_json::from_slice(text).ok()?;
        // Drop invalid fields individually, so that one of them cannot hide the checksum.
        let mut usable = stored.clone();
        usable.retain(|key, value| BackupFacts::deserialize(json!({ key: value })).is_ok());
        let facts = BackupFacts::deserialize(Value::from(usable)).ok()?;
        let is_sidecar = facts.sha256.is_some() && facts.sequence.is_some();
        is_sidecar.then(|| Sidecar { facts, stored: stored.into() })
    }

    /// The text of the file.
    pub(crate) fn text(&self) -> String {
        format!("{:#}\n", self.stored)
    }

    /// Returns the sidecar's JSON object, extended by the fields of the object `more`.
    pub(crate) fn with(&self, more: Value) -> Value {
        let mut object = self.stored.clone();
        if let (Value::Object(object), Value::Object(more)) = (&mut object, more) {
            object.extend(more);
        }
        object
    }

    /// Returns the ETag if it is a valid header value.
    pub(crate) fn etag(&self) -> Option<&str> {
        self.facts.etag.as_deref().filter(|tag| tag.bytes().all(|byte| byte.is_ascii_graphic()))
    }

    /// Identifies the state of the database that the backup holds.
    pub(crate) fn data_version(&self) -> DataVersion {
        DataVersion::from_etag(self.etag().unwrap_or_default(), &self.facts.lineage)
    }

    /// The states from which a database descends once the file is loaded into it. Without them, the
    /// cluster's next backups would appear to have diverged from the earlier ones.
    pub(crate) fn origin(&self) -> Lineage {
        let (mut origin, version) = (self.facts.origin.clone(), self.data_version());
        if !version.cluster.is_empty() {
            let (cluster, now) = (&version.cluster, os::unix_milliseconds().unsigned_abs());
            origin.ancestors.push(Ancestor::TermRange(cluster.clone(), version.term_range()));
            origin.ancestors.push(Ancestor::Alive(cluster.clone(), now));
        }
        origin.ancestors.extend(version.as_sources().take(SOURCES_MAX));
        origin
    }

    /// Whether both backups were requested with the same format options.
    pub(crate) fn has_form_of(&self, other: &Sidecar) -> bool {
        self.facts.form == other.facts.form
    }

    pub(crate) fn is_dump(&self) -> bool {
        self.facts.form.format.as_deref() == Some("sql")
    }

    /// The tables of a dump. Empty means all. `None` if the names are withheld because the backup
    /// is encrypted.
    pub(crate) fn tables(&self) -> Option<Vec<&str>> {
        Some(self.facts.form.tables.as_ref()?.iter().map(String::as_str).collect())
    }

    /// The abbreviated public keys to which the backup is encrypted. Empty if it is unencrypted.
    pub(crate) fn recipients(&self) -> &[String] {
        self.facts.form.recipients.as_deref().unwrap_or_default()
    }

    /// Whether a program has written to `file` since it was restored in place. `None` if this does
    /// not describe such a file. A copy has another inode, so damage on its way is not mistaken for
    /// a write.
    pub(crate) fn is_written(&self, file: &Metadata) -> Option<bool> {
        if self.facts.inode != Some(file.ino()) {
            return None;
        }
        Some(self.facts.placed_at? != modified_at(file))
    }

    /// Returns the facts that still hold after an application has written to the file.
    pub(crate) fn after_writes(self) -> Sidecar {
        let BackupFacts { origin, settings, .. } = self.facts;
        Sidecar::new(BackupFacts { origin, settings, ..BackupFacts::default() })
    }

    /// Whether this describes the file's present content, which [`Self::after_writes`] does not.
    pub(crate) fn has_checksum(&self) -> bool {
        self.facts.sha256.is_some()
    }

    /// Whether `bytes` is the recorded size.
    pub(crate) fn has_size(&self, bytes: u64) -> bool {
        self.facts.bytes == Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sidecar_of(object: &Value) -> Sidecar {
        Sidecar::parse(object.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn a_release_0_5_sidecar_round_trips_and_tolerates_invalid_fields() {
        let mut object = json!({
            "bytes": 3, "compressed": false, "duration_seconds": 1.0, "etag": null, "fmt": "sql",
            "name": "a", "node": "n", "raft_index": 7, "raft_term": 2, "sequence": 1, "sha256": "00",
            "tables": [], "taken_at": "2026-11-20T03:00:01Z", "vacuum": false, "verified": true,
        });
        let facts = sidecar_of(&object).facts;
        assert_eq!(Sidecar::new(facts.clone()).stored, object);
        (object["etag"], object["recipients"], object["newer"]) = (json!(5), json!(5), json!(5));
        assert_eq!(sidecar_of(&object), Sidecar { facts, stored: object });
    }

    #[test]
    fn sidecars_are_distinguished_from_other_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.db");
        std::fs::write(&path, b"abc").unwrap();
        assert!(Sidecar::read(&path).is_none() && is_replaceable(&path_of(&path)));
        let object = json!({"bytes": 3, "sha256": "00", "sequence": 7, "etag": "\"x\""});
        let sidecar = sidecar_of(&object);
        std::fs::write(path_of(&path), sidecar.text()).unwrap();
        assert_eq!(Sidecar::read(&path).unwrap(), sidecar);
        assert!(is_replaceable(&path_of(&path)));
        assert!(sidecar.has_size(3) && !sidecar.has_size(4));
        assert!(!sidecar.facts.is_verified && sidecar.facts.sequence == Some(7));
        for others in ["[1]", "{}", "{ // mine\n}", "{\"sequence\": 1}", "nonsense"] {
            std::fs::write(path_of(&path), others).unwrap();
            assert!(Sidecar::read(&path).is_none() && !is_replaceable(&path_of(&path)), "{others}");
        }
        let cut = &sidecar.text()[..30];
        let damaged = "{\"sequ\0\0\": 1, \"sha256\": \"\"";
        for unusable in ["", "\0\0", "{", cut, damaged] {
            std::fs::write(path_of(&path), unusable).unwrap();
            assert!(
                Sidecar::read(&path).is_none() && is_replaceable(&path_of(&path)),
                "{unusable:?}"
            );
        }
        let broken = sidecar_of(&json!({"etag": "a\nb", "sha256": "", "sequence": 1}));
        assert_eq!(broken.etag(), None);
    }
}
