//! The checkpoint record (`Mark`): the small file `db/mark`, which states which log entry the
//! database files correspond to. Each checkpoint rewrites it, and crash recovery starts from it.
//!
//! It is the only record of which database file is current, the last entry applied to that file,
//! and whether its WAL is needed. If both it and its second copy, `mark.spare`, are damaged or
//! missing, recovery fails rather than guess. This module must not open a database.
//!
//! The file holds one line of JSON and a checksum line, and is always replaced atomically. The
//! field `seal` holds the checksum of the whole database. Older releases neither read nor write
//! that field.
//!
//! ```text
//! {"version":1,"database":"database-1.sqlite",...,"state":{"whole":{...}}}
//! crc32c 0badc0de
//! ```

use std::io;
use std::path::{Path, PathBuf};

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use super::checksum::DatabaseChecksum;
pub use super::restores::Restores;
use super::spare_mark;
use crate::common::disk::durable;
use crate::common::os::fs;
use crate::replication::raft::EntryId;

/// The file name of the checkpoint record.
pub const NAME: &str = "mark";

/// Prefix and suffix of a database file name. An increasing number goes between them.
const NAME_PREFIX: &str = "database-";
pub(super) const NAME_SUFFIX: &str = ".sqlite";

/// Whether `path` is a database in the data directory of a node.
pub(crate) fn is_database_of_node(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with(NAME_PREFIX)
        && name.ends_with(NAME_SUFFIX)
        && fs::is_file(&path.with_file_name(NAME))
}

/// Version of the file format.
const VERSION: u64 = 1;

/// The version of a record that contains a cluster state (users, settings and locks), which release
/// 0.4.0 would otherwise drop.
const VERSION_WITH_STATE: u64 = 2;

/// Makes release 0.4.0 reject a snapshot that contains a cluster state.
const PREFIX_WITH_STATE: &[u8] = b"version 2 ";

/// Maximum size of the file. A membership of a thousand nodes needs a tenth of this.
const BYTES_MAX: u64 = 4 << 20;

/// Replicated settings that SQLite does not store in its file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// `PRAGMA foreign_keys`.
    pub foreign_keys: bool,
}

/// The applied state: a database's position in the log, and the replicated metadata at that
/// position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedState {
    /// The last entry applied.
    #[serde(with = "StoredEntryId")]
    pub applied: EntryId,
    /// The last entry that changed data; never after `applied`.
    #[serde(with = "StoredEntryId")]
    pub changed: EntryId,
    /// The random seed of `changed`. Unlike terms and indexes, seeds do not repeat after a data
    /// directory is restored from a copy. 0 if the stored record has no such field.
    #[serde(default)]
    pub changed_seed: u64,
    /// The last applied timestamp, in Unix milliseconds. It is the lower bound for new stamps.
    pub clock: i64,
    /// The membership as of `applied`, as a JSON object. Additional keys hold the lineage (the
    /// states that the database descends from), the leadership history, and the cluster state,
    /// which contains secrets.
    pub membership: String,
    /// The settings as of `applied`.
    pub settings: Settings,
    /// The running checksum of replicated page changes. `None` while the log holds SQL.
    pub chain: Option<u64>,
    /// Set when the database came from a leader. If the local log does not contain `applied`, the
    /// log must restart after that entry. Cleared once the log has reached that entry.
    #[serde(default)]
    pub begins_log: bool,
    /// The latest restores up to `applied`.
    #[serde(default, skip_serializing_if = "Restores::is_empty")]
    pub restores: Restores,
}

/// Whether recovery needs the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The database is the main file and exactly the first frames of its WAL, which are synced.
    Draining {
        /// Number of valid frames, at least 1.
        frames: u32,
        /// The salts in the WAL's header.
        salts: [u32; 2],
    },
    /// The main file holds the whole database. Recovery discards any WAL.
    Whole(Stamp),
}

/// File metadata used to detect that another program changed the main file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The file's length.
    pub bytes: u64,
    /// When it was last written, nanoseconds since 1970.
    #[serde(serialize_with = "write_digits", deserialize_with = "read_digits")]
    pub modified: i128,
}

/// The checkpoint record, as stored in the file `mark`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Name of the database file, in the same directory as the record.
    pub database: String,
    /// Name of the database file before the last replacement, if it is kept.
    pub undo: Option<String>,
    /// The database's position in the log.
    #[serde(flatten)]
    pub applied_state: AppliedState,
    /// Which files hold the data up to that position.
    pub state: State,
}

/// Why the checkpoint record could not be read.
#[derive(Debug, thiserror::Error)]
pub enum MarkError {
    /// An I/O or permission error.
    #[error("cannot read {0}")]
    Read(io::Error),
    /// The file does not exist.
    #[error("the mark is missing")]
    Missing,
    /// The file is corrupt, for the given reason.
    #[error("the mark is damaged: {0}")]
    Damaged(String),
}

impl AppliedState {
    /// Whether the checksum chain has begun. Until then, the nodes' pages may differ. A new cluster
    /// begins it before its first write.
    pub(crate) fn has_chain(&self) -> bool {
        self.chain.is_some()
    }

    /// Serialises the applied state, to send with a copy of the database to another node.
    pub fn encode(&self) -> Vec<u8> {
        let mut value = json!(self);
        // The receiver decides this for its own log.
        value.as_object_mut().expect("a struct is an object").remove("begins_log");
        let prefix = if self.has_cluster_state() { PREFIX_WITH_STATE } else { b"" };
        [prefix, value.to_string().as_bytes()].concat()
    }

    /// Parses the output of [`AppliedState::encode`]. Returns `None` for invalid input.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let json = bytes.trim_prefix(PREFIX_WITH_STATE);
        serde_json::from_slice(json).ok().filter(Self::is_cluster_state_readable)
    }
}

impl Stamp {
    /// Stats a file without opening it, because closing it would drop SQLite's POSIX locks.
    pub fn of(path: &Path) -> io::Result<Self> {
        let status = fs::on_path(path, || rustix::fs::stat(path))
            .map_err(|error| durable::at(path, &error.into()))?;
        Ok(Self {
            bytes: u64::try_from(status.st_size).unwrap_or_default(),
            modified: i128::from(status.st_mtime) * 1_000_000_000
                + i128::from(status.st_mtime_nsec),
        })
    }
}

impl Mark {
    /// Reads the checkpoint record in `dir`, falling back to its spare copy.
    pub fn read(dir: &Path) -> Result<Self, MarkError> {
        Self::read_with_checksum(dir).map(|(mark, _)| mark)
    }

    pub(super) fn read_with_checksum(
        dir: &Path,
    ) -> Result<(Self, Option<DatabaseChecksum>), MarkError> {
        let error = match Self::read_text(dir).map(|text| Self::from_text(&text)) {
            Ok(Ok(read)) => return Ok(read),
            Ok(Err(newer @ BadMark::Newer(_))) => {
                return Err(MarkError::Damaged(newer.to_string()));
            }
            Ok(Err(bad)) => MarkError::Damaged(bad.to_string()),
            Err(error) => error,
        };
        let copy = spare_mark::texts(dir).next().and_then(|text| Self::from_text(&text).ok());
        // If a load crashed between writing the record and its spare copy, the copy still names the
        // database from before the load, and must not be used.
        let has_successor = |mark: &Self| fs::is_present(&dir.join(next_name(&mark.database)));
        copy.filter(|(mark, _)| !has_successor(mark)).ok_or(error)
    }

    pub(super) fn read_text(dir: &Path) -> Result<Vec<u8>, MarkError> {
        let path = dir.join(NAME);
        let length = match fs::metadata(&path) {
            Ok(metadata) => metadata.len(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(MarkError::Missing);
            }
            Err(error) => return Err(MarkError::Read(durable::at(&path, &error))),
        };
        if length > BYTES_MAX {
            return Err(MarkError::Damaged(format!("it has {length} bytes")));
        }
        fs::read(&path).map_err(|error| MarkError::Read(durable::at(&path, &error)))
    }

    /// Atomically replaces the checkpoint record in `dir`. A crash or error leaves either the old
    /// or the new record.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        self.write_with_checksum(dir, None)
    }

    /// Like `write`, with the checksum of the database.
    pub(super) fn write_with_checksum(
        &self,
        dir: &Path,
        checksum: Option<DatabaseChecksum>,
    ) -> io::Result<()> {
        let text = self.to_text(checksum);
        durable::replace(&dir.join(NAME), text.as_bytes())?;
        spare_mark::reset(dir, &text)
    }

    /// The path of the database file.
    pub fn path(&self, dir: &Path) -> PathBuf {
        dir.join(&self.database)
    }

    pub(in crate::engine) fn to_text(&self, checksum: Option<DatabaseChecksum>) -> String {
        // `json!` sorts the keys, which is the order that every release has written.
        let mut value = json!(self);
        value["version"] = json!(if self.applied_state.has_cluster_state() {
            VERSION_WITH_STATE
        } else {
            VERSION
        });
        value["seal"] = json!(checksum.map(|checksum| checksum.0));
        let line = value.to_string();
        let sum = crc32c::crc32c(line.as_bytes());
        format!("{line}\ncrc32c {sum:08x}\n")
    }

    pub(in crate::engine) fn from_text(
        bytes: &[u8],
    ) -> Result<(Self, Option<DatabaseChecksum>), BadMark> {
        let text = std::str::from_utf8(bytes).map_err(|_| BadMark::NotText)?;
        let (line, rest) = text.split_once('\n').ok_or(BadMark::CutShort)?;
        let sum = crc32c::crc32c(line.as_bytes());
        if rest != format!("crc32c {sum:08x}\n") {
            return Err(BadMark::Checksum);
        }
        let value: Value = serde_json::from_str(line)?;
        match value["version"].as_u64() {
            Some(VERSION | VERSION_WITH_STATE) => {}
            Some(later) => return Err(BadMark::Newer(later)),
            None => return Err(BadMark::NoVersion),
        }
        let is_usable = |mark: &Self| {
            mark.undo.iter().chain([&mark.database]).all(|name| is_file_name(name))
                && mark.applied_state.is_cluster_state_readable()
        };
        let checksum = value["seal"].as_u64().map(DatabaseChecksum);
        Ok((
            Self::deserialize(value).ok().filter(is_usable).ok_or(BadMark::MissingField)?,
            checksum,
        ))
    }
}

/// Why a text is not a valid checkpoint record. `Newer` calls for an upgrade, and the other
/// variants mean damage.
#[derive(Debug, thiserror::Error)]
pub(in crate::engine) enum BadMark {
    #[error("version {0} needs a newer Quorlite")]
    Newer(u64),
    #[error("it is not text")]
    NotText,
    #[error("it is cut short")]
    CutShort,
    #[error("its checksum is wrong")]
    Checksum,
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("it has no version")]
    NoVersion,
    #[error("a field is missing")]
    MissingField,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "EntryId")]
pub(crate) struct StoredEntryId {
    term: u64,
    index: u64,
}

/// Writes a number as a string, because `serde_json` holds only 64 bits.
fn write_digits<S: Serializer>(number: &i128, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(number)
}

fn read_digits<'de, D: Deserializer<'de>>(from: D) -> Result<i128, D::Error> {
    String::deserialize(from)?.parse().map_err(D::Error::custom)
}

/// The name of the database file that comes after `current`.
pub(super) fn next_name(current: &str) -> String {
    let number = number_in(current).unwrap_or(0);
    format!("{NAME_PREFIX}{}{NAME_SUFFIX}", number + 1)
}

pub(super) fn number_in(name: &str) -> Option<u64> {
    name.strip_circumfix(NAME_PREFIX, NAME_SUFFIX)?.parse().ok()
}

/// Accepts only a plain file name, so that the record cannot point outside its directory.
fn is_file_name(name: &str) -> bool {
    !name.is_empty() && !name.contains('/') && name != ".."
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(state: State) -> Mark {
        Mark {
            database: "database-3.sqlite".to_owned(),
            undo: Some("database-2.sqlite".to_owned()),
            applied_state: AppliedState {
                applied: EntryId { term: 4, index: 1 << 60 },
                changed: EntryId { term: 3, index: 7 },
                changed_seed: u64::MAX,
                clock: 1_795_000_000_000,
                membership: "{\"a\":\"line\\nbreak\"}".to_owned(),
                settings: Settings { foreign_keys: true },
                chain: Some(u64::MAX),
                begins_log: true,
                restores: Restores::default(),
            },
            state,
        }
    }

    #[test]
    fn reads_back_what_it_writes() {
        let whole = State::Whole(Stamp { bytes: 8192, modified: -1_700_000_000_123_456_789 });
        for state in [State::Draining { frames: 9, salts: [u32::MAX, 0] }, whole] {
            let mark = mark(state);
            assert_eq!(Mark::from_text(mark.to_text(None).as_bytes()).unwrap().0, mark);
        }
    }

    #[test]
    fn any_changed_or_missing_byte_is_noticed() {
        let text = mark(State::Draining { frames: 9, salts: [1, 2] }).to_text(None).into_bytes();
        for at in 0..text.len() {
            let mut flipped = text.clone();
            flipped[at] ^= 4;
            assert!(Mark::from_text(&flipped).is_err(), "byte {at} flipped");
            assert!(Mark::from_text(&text[..at]).is_err(), "cut at {at}");
        }
    }

    fn with_checksum_line(line: &str) -> String {
        format!("{line}\ncrc32c {:08x}\n", crc32c::crc32c(line.as_bytes()))
    }

    #[test]
    fn the_format_is_stable() {
        let applied_state = r#""chain":18446744073709551615,"changed":{"index":7,"term":3},"changed_seed":18446744073709551615,"clock":1795000000000"#;
        let applied = r#""applied":{"index":1152921504606846976,"term":4}"#;
        let membership = r#""membership":"{\"a\":\"line\\nbreak\"}""#;
        let settings = r#""settings":{"foreign_keys":true}"#;
        for (state, checksum, sealed, written) in [
            (
                State::Draining { frames: 9, salts: [1, 2] },
                None,
                "null",
                r#"{"draining":{"frames":9,"salts":[1,2]}}"#,
            ),
            (
                State::Whole(Stamp { bytes: 8192, modified: -5 }),
                Some(DatabaseChecksum(6)),
                "6",
                r#"{"whole":{"bytes":8192,"modified":"-5"}}"#,
            ),
        ] {
            let line = format!(
                r#"{{{applied},"begins_log":true,{applied_state},"database":"database-3.sqlite",{membership},"seal":{sealed},{settings},"state":{written},"undo":"database-2.sqlite","version":1}}"#
            );
            assert_eq!(mark(state).to_text(checksum), with_checksum_line(&line));
            let sent =
                format!("{{{applied},{applied_state},{membership},{settings}}}").into_bytes();
            assert_eq!(mark(state).applied_state.encode(), sent);
            let received = AppliedState { begins_log: false, ..mark(state).applied_state };
            assert_eq!(AppliedState::decode(&sent), Some(received));
        }
    }

    #[test]
    fn newer_fields_are_optional_but_paths_must_stay_in_the_directory() {
        let line = r#"{"applied":{"index":6,"term":2},"changed":{"index":4,"term":2},"clock":1,"database":"d","membership":"","settings":{"foreign_keys":false},"state":{"whole":{"bytes":8192,"modified":"1"}},"undo":null,"version":1}"#;
        let AppliedState { changed_seed, chain, begins_log, .. } =
            Mark::from_text(with_checksum_line(line).as_bytes()).unwrap().0.applied_state;
        assert_eq!((changed_seed, chain, begins_log), (0, None, false));
        for (good, bad) in [(r#""d""#, r#""../d""#), ("null", r#""..""#), (r#""clock":1,"#, "")] {
            assert!(
                Mark::from_text(with_checksum_line(&line.replace(good, bad)).as_bytes()).is_err(),
                "{bad}"
            );
        }
    }
}
