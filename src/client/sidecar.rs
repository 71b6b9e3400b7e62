//! Reads and writes sidecars. The sidecar `NAME.json` holds the metadata of the backup NAME: its
//! size and hash, when and where it was taken, and its position in the cluster's history.
//!
//! `backup` uses sidecars to decide which files it may overwrite or prune, and prints the same
//! fields with `--json`. `restore` uses them to detect a changed file.
//!
//! A sidecar is trusted only if it is readable and matches its backup. A file of that name that is
//! not a sidecar belongs to the user and is never touched. The client's `sqlite3` command must
//! leave no extra file, so it stores the sidecar in an extended attribute of the backup, or else in
//! a hidden file.

use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::failure::Failure;
use super::terminal::Terminal;
use crate::common::os::fs::{self, File};
use crate::common::util::hex;
use crate::common::util::streams;
use crate::engine::db::lineage::Lineage;
use crate::engine::db::mirror::with_suffix;
use crate::engine::db::verdict::DataVersion;
use crate::recovery::restore::edits::ModificationTime;
use crate::recovery::restore::hidden_sidecar::{self, FileIdentity};
use crate::recovery::restore::sidecar_attribute;

/// The read limit. Real sidecars have at most 4 KiB.
const BYTES_MAX: u64 = 64 << 10;

/// The start of every sidecar, because the keys are sorted.
const SIDECAR_START: &[u8] = b"{\n  \"bytes\": ";

/// The metadata of a backup.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Sidecar {
    pub(super) facts: BackupFacts,
    /// The complete JSON, including unknown fields, which `--json` passes on.
    stored: Value,
}

/// The fields of a sidecar. A field that is missing or has the wrong type gets its default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct BackupFacts {
    /// The file name under which the backup was written.
    pub(super) name: Option<String>,
    /// Orders the backups that share a file name pattern such as `app-%Y%m%d.db`, independently of
    /// the clock.
    pub(super) sequence: Option<u64>,
    pub(super) bytes: Option<u64>,
    pub(super) sha256: Option<String>,
    #[serde(rename = "verified")]
    pub(super) is_verified: bool,
    /// In RFC 3339, UTC.
    pub(super) taken_at: Option<String>,
    pub(super) duration_seconds: f64,
    /// The node from which the backup was taken.
    pub(super) node: Option<String>,
    pub(super) raft_index: Option<u64>,
    pub(super) raft_term: Option<u64>,
    pub(super) etag: Option<String>,
    /// The random ids of the Raft terms that led to this state, which show whether one backup
    /// descends from another. Release 0.5.0 did not record them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lineage: Option<String>,
    /// All format options, of which the file format is one.
    #[serde(flatten)]
    pub(super) form: BackupForm,
}

/// The format options with which a backup was requested.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct BackupForm {
    /// The value of `--fmt`: `binary`, `delete` or `sql`.
    #[serde(rename = "fmt")]
    pub(super) format: Option<String>,
    pub(super) vacuum: Option<bool>,
    pub(super) compressed: Option<bool>,
    /// The tables of a dump. Empty means all. `None` if the names are withheld because the backup
    /// is encrypted.
    pub(super) tables: Option<Vec<String>>,
    /// The abbreviated public keys to which the backup is encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) recipients: Option<Vec<String>>,
}

/// Where a sidecar is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SidecarLocation {
    #[default]
    Visible,
    /// In an extended attribute or, if that is unsupported, in a hidden file. For scripts that
    /// expect only the backup.
    Hidden,
}

impl SidecarLocation {
    pub(super) fn path_for(self, backup: &Path) -> PathBuf {
        match self {
            SidecarLocation::Visible => with_suffix(backup, ".json"),
            SidecarLocation::Hidden => hidden_sidecar::path_for(backup),
        }
    }

    pub(super) fn other(self) -> SidecarLocation {
        match self {
            SidecarLocation::Visible => SidecarLocation::Hidden,
            SidecarLocation::Hidden => SidecarLocation::Visible,
        }
    }
}

/// Returns the path of this backup's sidecar file, or the visible path if it has none.
pub(super) fn path_of(backup: &Path) -> PathBuf {
    let visible = SidecarLocation::Visible.path_for(backup);
    if Sidecar::read_at(&visible).is_some() {
        return visible;
    }
    hidden_sidecar::find(backup).unwrap_or(visible)
}

/// Whether a program has written to a backup since its sidecar was stored.
pub(super) fn was_edited(backup: &Path) -> bool {
    let recorded = Sidecar::read(backup)
        .and_then(|sidecar| ModificationTime::deserialize(sidecar.stored.get("modified")?).ok());
    let file = attribute_in_use(backup).is_none().then(|| path_of(backup));
    recorded.is_some_and(|time| time.shows_edit(backup, file.as_deref()))
}

/// Whether the backup has a valid sidecar `NAME.json`, which takes precedence over hidden ones.
pub(super) fn is_visible(backup: &Path) -> bool {
    Sidecar::read_at(&SidecarLocation::Visible.path_for(backup)).is_some()
}

/// Returns the sidecar in the backup's extended attribute, unless a visible sidecar takes
/// precedence.
fn attribute_in_use(backup: &Path) -> Option<Vec<u8>> {
    if is_visible(backup) { None } else { sidecar_attribute::read(backup) }
}

/// Returns the words with which a message refers to this backup's sidecar.
pub(super) fn name_in_messages(backup: &Path) -> String {
    match attribute_in_use(backup) {
        Some(_) => "its sidecar attribute".to_owned(),
        None => path_of(backup).display().to_string(),
    }
}

/// Whether a sidecar's path may be overwritten: it is free, or holds a valid or damaged sidecar.
pub(super) fn is_replaceable(path: &Path) -> bool {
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

fn read(path: &Path) -> Option<Vec<u8>> {
    // Opening a FIFO would otherwise block.
    let no_wait = i32::try_from(OFlags::NONBLOCK.bits()).ok()?;
    let file = File::options().read(true).custom_flags(no_wait).open(path).ok()?;
    file.metadata().ok()?.is_file().then(|| streams::read_prefix(file, BYTES_MAX).ok())?
}

/// Formats a time as RFC 3339, in whole seconds.
pub(super) fn format_time(at: Timestamp) -> String {
    format!("{at:.0}")
}

impl Sidecar {
    pub(super) fn new(facts: BackupFacts) -> Sidecar {
        Sidecar { stored: json!(facts), facts }
    }

    /// Reads the sidecar of this backup. Returns `None` if it is missing or invalid.
    pub(super) fn read(backup: &Path) -> Option<Sidecar> {
        match attribute_in_use(backup) {
            Some(json) => Sidecar::parse(&json),
            None => Sidecar::read_at(&path_of(backup)),
        }
    }

    /// Reads the sidecar that is stored in the file `path`.
    pub(super) fn read_at(path: &Path) -> Option<Sidecar> {
        read(path).as_deref().and_then(Sidecar::parse)
    }

    /// Returns the sidecar, if any, after checking the backup's size and hash against it.
    ///
    /// # Errors
    /// `Status::BadFile` if the backup has changed, which a structural check might miss.
    /// `Status::LocalFile` if it is unreadable.
    pub(super) fn read_verified(
        backup: &Path,
        terminal: Terminal,
    ) -> Result<Option<Sidecar>, Failure> {
        let Some(sidecar) = Sidecar::read(backup) else { return Ok(None) };
        let is_match = backup.metadata().and_then(|metadata| {
            Ok(sidecar.has_size(metadata.len()) && sidecar.matches_hash(backup, terminal)?)
        });
        let unreadable = |error| Failure::unreadable(backup.display(), &error);
        if is_match.map_err(unreadable)? {
            return Ok(Some(sidecar));
        }
        let (shown, sidecar_name) = (backup.display(), name_in_messages(backup));
        let remedy = match attribute_in_use(backup) {
            Some(_) => "use a copy from `cp` to accept it as it is".to_owned(),
            None => format!("remove {sidecar_name} if that was on purpose"),
        };
        Err(Failure::bad_file(format!(
            "{shown} is not the file that {sidecar_name} describes: it has changed since it was taken \
             ({remedy})"
        )))
    }

    /// Adds the modification time of `backup`, which must not be written afterwards.
    pub(super) fn record_modification_time(&mut self, backup: &Path) {
        self.stored = self.with(json!({ "modified": ModificationTime::record(backup) }));
    }

    /// Stores the sidecar in an extended attribute of `backup`. Returns `false` if the file system
    /// does not support that.
    pub(super) fn write_attribute(&self, backup: &Path) -> bool {
        sidecar_attribute::write(backup, &self.stored.to_string())
    }

    fn parse(text: &[u8]) -> Option<Sidecar> {
        let stored: Map<_, _> = serde_json::from_slice(text).ok()?;
        // Drop invalid fields individually, so that one of them cannot hide the checksum.
        let mut usable = stored.clone();
        usable.retain(|key, value| BackupFacts::deserialize(json!({ key: value })).is_ok());
        let facts = BackupFacts::deserialize(Value::from(usable)).ok()?;
        let is_sidecar = facts.sha256.is_some() && facts.sequence.is_some();
        is_sidecar.then(|| Sidecar { facts, stored: stored.into() })
    }

    /// Returns the contents for a sidecar at `location`, without writing anything. A hidden sidecar
    /// also records the identity of the backup, which is currently at `path`.
    pub(super) fn stored_in(&self, location: SidecarLocation, path: &Path) -> Sidecar {
        match location {
            SidecarLocation::Visible => self.clone(),
            SidecarLocation::Hidden => {
                let stored = self.with(json!({ "identity": FileIdentity::read(path) }));
                Sidecar { facts: self.facts.clone(), stored }
            }
        }
    }

    pub(super) fn location(&self) -> SidecarLocation {
        self.stored.get("identity").map_or(SidecarLocation::Visible, |_| SidecarLocation::Hidden)
    }

    /// The text of the file.
    pub(super) fn text(&self) -> String {
        format!("{:#}\n", self.stored)
    }

    /// Returns the sidecar's JSON object, extended by the fields of the object `more`.
    pub(super) fn with(&self, more: Value) -> Value {
        let mut object = self.stored.clone();
        if let (Value::Object(object), Value::Object(more)) = (&mut object, more) {
            object.extend(more);
        }
        object
    }

    /// Returns the ETag if it is a valid header value.
    pub(super) fn etag(&self) -> Option<&str> {
        self.facts.etag.as_deref().filter(|tag| tag.bytes().all(|byte| byte.is_ascii_graphic()))
    }

    /// Identifies the state of the database that the backup holds.
    pub(super) fn data_version(&self) -> DataVersion {
        let lineage = Lineage::parse(self.facts.lineage.as_deref().unwrap_or_default());
        DataVersion::from_etag(self.etag().unwrap_or_default(), &lineage)
    }

    /// Whether both backups were requested with the same format options.
    pub(super) fn has_form_of(&self, other: &Sidecar) -> bool {
        self.facts.form == other.facts.form
    }

    pub(super) fn is_dump(&self) -> bool {
        self.facts.form.format.as_deref() == Some("sql")
    }

    /// The tables of a dump. Empty means all. `None` if the names are withheld because the backup
    /// is encrypted.
    pub(super) fn tables(&self) -> Option<Vec<&str>> {
        Some(self.facts.form.tables.as_ref()?.iter().map(String::as_str).collect())
    }

    /// The abbreviated public keys to which the backup is encrypted. Empty if it is unencrypted.
    pub(super) fn recipients(&self) -> &[String] {
        self.facts.form.recipients.as_deref().unwrap_or_default()
    }

    /// Whether `bytes` is the recorded size.
    pub(super) fn has_size(&self, bytes: u64) -> bool {
        self.facts.bytes == Some(bytes)
    }

    /// Hashes the whole backup and compares it with the recorded hash.
    pub(super) fn matches_hash(&self, backup: &Path, terminal: Terminal) -> io::Result<bool> {
        let progress = terminal.progress("reading", self.facts.bytes);
        let (mut file, mut hash) = (File::open(backup)?, Sha256::new());
        let mut buffer = vec![0; 256 << 10];
        while let count @ 1.. = streams::read(&mut file, &mut buffer)? {
            hash.update(&buffer[..count]);
            progress.add(count as u64);
        }
        Ok(self.facts.sha256 == Some(hex::encode(&hash.finalize())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::failure::Status;

    const QUIET: Terminal = Terminal { is_quiet: true };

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
        let sha256 = hex::encode(&Sha256::digest(b"abc"));
        let object = json!({"bytes": 3, "sha256": sha256, "sequence": 7, "etag": "\"x\""});
        let sidecar = sidecar_of(&object);
        std::fs::write(path_of(&path), sidecar.text()).unwrap();
        assert_eq!(Sidecar::read(&path).unwrap(), sidecar);
        assert!(is_replaceable(&path_of(&path)));
        assert!(sidecar.has_size(3) && !sidecar.has_size(4));
        assert!(sidecar.matches_hash(&path, QUIET).unwrap());
        assert!(!sidecar.facts.is_verified && sidecar.facts.sequence == Some(7));
        std::fs::write(&path, b"abd").unwrap();
        assert!(!sidecar.matches_hash(&path, QUIET).unwrap());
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

    #[test]
    fn an_unreadable_backup_is_not_reported_as_changed() {
        let dir = tempfile::tempdir().unwrap();
        // Opening a directory succeeds, but reading it fails.
        let path = dir.path().join("a.db");
        std::fs::create_dir(&path).unwrap();
        let bytes = path.metadata().unwrap().len();
        let sidecar = sidecar_of(&json!({"bytes": bytes, "sha256": "00", "sequence": 1}));
        std::fs::write(path_of(&path), sidecar.text()).unwrap();
        assert!(sidecar.matches_hash(&path, QUIET).is_err());
        assert_eq!(Sidecar::read_verified(&path, QUIET).unwrap_err().status, Status::LocalFile);
    }

    #[test]
    fn times_are_formatted_in_whole_seconds() {
        let at = Timestamp::from_nanosecond(1_700_000_005_923_456_789).unwrap();
        assert_eq!(format_time(at), "2023-11-14T22:13:25Z");
    }
}
