//! The `identity` file, which ties a data directory to one node id and one cluster.
//!
//! The file holds one JSON object and its checksum:
//!
//! ```text
//! {"version":1,"id":"1","incarnation":"9a3e...","cluster":"5f0c...","forced":{...}}
//! crc32c 0badc0de
//! ```
//!
//! * `id` is the node id that users see. It never changes.
//! * `incarnation` is a random name, chosen when the directory is created. Votes are tied to it.
//! * `cluster` is set when the node joins a cluster. It never changes, so a node cannot vote in two
//!   clusters. It is cleared only if the cluster was never founded (see `joining::bootstrap`).
//! * `seen` is the address at which a new node has found an existing cluster. The node then never
//!   founds another cluster.
//! * `recalled` is the address of a cluster that has asked this node to rejoin it (see
//!   `node::identity`).
//! * `restored` is the index of the log entry that loaded the backup of `-auto-restore`.
//! * `settings` is the version that the cluster's settings had when the node joined.
//! * `forced` is the membership from a manual recovery (see `peers_file`).
//!
//! The file is written before the node votes or acknowledges an entry, and is replaced atomically.
//! `identity.copy` has the same bytes. The copy is written first, so it is never the older of the
//! two. Neither file may be copied to another directory, because two nodes would then vote under
//! one identity.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::membership::{Member, Membership, read_incarnation};
use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs;
use crate::engine::files::recovery;
use crate::replication::raft::{Index, NodeId};

const NAME: &str = "identity";

/// The name of the duplicate that is used if `identity` is damaged or missing.
pub(in crate::node) const COPY: &str = "identity.copy";

/// Version of the file format.
const VERSION: u64 = 1;

/// File size limit. A membership of a thousand nodes needs a tenth of it.
const BYTES_MAX: u64 = 4 << 20;

/// The content of the `identity` file. The module comment describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct IdentityFile {
    #[serde(skip)]
    path: PathBuf,
    pub(in crate::node) id: String,
    #[serde(deserialize_with = "read_incarnation")]
    pub(in crate::node) incarnation: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    forced: Option<Membership>,
    #[serde(skip_serializing_if = "Option::is_none")]
    seen: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    recalled: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    restored: Option<Index>,
    #[serde(skip_serializing_if = "Option::is_none")]
    settings: Option<u64>,
}

#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum IdentityError {
    /// Reading or writing the file failed.
    #[error("{0}")]
    Files(io::Error),
    /// The file is corrupt, for the given reason.
    #[error(
        "{0} is damaged: {1}; {remedy}", remedy = recovery::remedy(&.0.with_file_name("db"))
    )]
    Damaged(PathBuf, &'static str),
    /// The format version is not `VERSION`.
    #[error(
        "{0} is damaged: another version has written it; {remedy}",
        remedy = recovery::remedy(&.0.with_file_name("db"))
    )]
    OtherVersion(PathBuf),
    /// The directory belongs to another cluster.
    #[error(
        "this node belongs to cluster {own}, and cannot join cluster {other}: `quorlited forget \
         DIR` moves its data aside and frees it"
    )]
    OtherCluster { own: String, other: String },
}

impl IdentityError {
    /// Whether the file's content is corrupt or lies in a bad block, as opposed to another I/O
    /// error or a version mismatch.
    pub(in crate::node) fn is_damage(&self) -> bool {
        match self {
            Self::Files(error) => durable::is_bad_block(error),
            Self::Damaged(..) => true,
            Self::OtherVersion(_) | Self::OtherCluster { .. } => false,
        }
    }
}

impl IdentityFile {
    /// Reads the file, or else its copy, and rewrites whichever of the two is damaged or outdated.
    ///
    /// Returns `None` if the directory has no identity. A copy is ignored if both the file and the
    /// Raft log are missing, because `quorlited forget` of an older release leaves the copy behind.
    pub(in crate::node) fn open(
        directory: &Path,
        has_log: bool,
    ) -> Result<Option<Self>, IdentityError> {
        let (path, copy) =
            (directory.join(NAME), Self::read_at(directory.join(COPY)).ok().flatten());
        let copy = copy.map(|copy| Self { path: path.clone(), ..copy });
        let (identity, to_rewrite) = match Self::read(directory) {
            Ok(Some(identity)) if copy.as_ref() == Some(&identity) => return Ok(Some(identity)),
            Ok(Some(identity)) => (identity, directory.join(COPY)),
            Ok(None) if !has_log => return Ok(None),
            Err(error @ IdentityError::OtherVersion(_)) => return Err(error),
            unusable @ (Ok(None) | Err(_)) => {
                let Some(copy) = copy else { return unusable };
                let file = path.display();
                log::warn!("{file} is damaged or missing, and is restored from its copy");
                (copy, path)
            }
        };
        if let Err(error) = durable::replace(&to_rewrite, identity.text().as_bytes()) {
            log::warn!("the identity is stored only once until the next start: {error}");
        }
        Ok(Some(identity))
    }

    /// Reads the file, or returns `None` if it does not exist.
    pub(in crate::node) fn read(directory: &Path) -> Result<Option<Self>, IdentityError> {
        Self::read_at(directory.join(NAME))
    }

    fn read_at(path: PathBuf) -> Result<Option<Self>, IdentityError> {
        if fs::metadata(&path).is_ok_and(|metadata| metadata.len() > BYTES_MAX) {
            return Err(IdentityError::Damaged(path, "it is too long"));
        }
        let Some(bytes) = durable::read(&path).map_err(IdentityError::Files)? else {
            return Ok(None);
        };
        parse(&path, &bytes).map(Some)
    }

    /// Creates the file. The incarnation is random unless an older release's entries dictate one.
    pub(in crate::node) fn create(
        directory: &Path,
        id: String,
        incarnation: Option<String>,
    ) -> Result<Self, IdentityError> {
        let incarnation = incarnation.unwrap_or_else(os::random_name);
        let identity = Self { path: directory.join(NAME), id, incarnation, ..Self::default() };
        identity.write()?;
        Ok(identity)
    }

    /// Recreates the file for a member that has lost it.
    pub(in crate::node) fn restore(
        directory: &Path,
        member: &Member,
        cluster: &str,
    ) -> Result<(), IdentityError> {
        let Member { id, incarnation, .. } = member.clone();
        let (path, cluster) = (directory.join(NAME), Some(cluster.to_owned()));
        Self { path, id, incarnation, cluster, ..Self::default() }.write()
    }

    /// Returns the id that the Raft core uses.
    pub(in crate::node) fn node_id(&self) -> NodeId {
        format!("{}/{}", self.id, self.incarnation)
    }

    pub(in crate::node) fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// Binds this node to a cluster, durably and permanently.
    pub(in crate::node) fn bind(&mut self, cluster: &str) -> Result<(), IdentityError> {
        let other = cluster.to_owned();
        match self.cluster.clone() {
            Some(own) if own == other => Ok(()),
            Some(own) => Err(IdentityError::OtherCluster { own, other }),
            None => self.store(Self { cluster: Some(other), recalled: None, ..self.clone() }),
        }
    }

    /// Durably clears the cluster. Allowed only if the log is empty and the node that was to found
    /// the cluster has given up.
    pub(in crate::node) fn unbind(&mut self) -> Result<(), IdentityError> {
        self.store(Self { cluster: None, ..self.clone() })
    }

    /// Returns the address at which this node first found a cluster.
    pub(in crate::node) fn seen(&self) -> Option<&str> {
        self.seen.as_deref()
    }

    /// Durably records that a cluster exists at `address`. Only the first address is kept.
    pub(in crate::node) fn record_seen(&mut self, address: &str) -> Result<(), IdentityError> {
        if self.seen.is_none() {
            self.store(Self { seen: Some(address.to_owned()), ..self.clone() })?;
        }
        Ok(())
    }

    /// Returns the address of the cluster that this node is to rejoin.
    pub(in crate::node) fn recalled(&self) -> Option<&str> {
        self.recalled.as_deref()
    }

    /// Durably records that this node is to rejoin the cluster at `address`.
    pub(in crate::node) fn recall(&mut self, address: &str) -> Result<(), IdentityError> {
        self.store(Self { recalled: Some(address.to_owned()), ..self.clone() })
    }

    /// Returns the membership from a manual recovery, if there was one.
    pub(in crate::node) fn forced(&self) -> Option<&Membership> {
        self.forced.as_ref()
    }

    /// Durably records the membership from a manual recovery.
    pub(in crate::node) fn force(&mut self, membership: Membership) -> Result<(), IdentityError> {
        self.store(Self { forced: Some(membership), ..self.clone() })
    }

    /// Returns the index of the entry that loaded the backup of `-auto-restore`, if any.
    pub(in crate::node) fn restored(&self) -> Option<Index> {
        self.restored
    }

    pub(in crate::node) fn record_restored(&mut self, index: Index) -> Result<(), IdentityError> {
        self.store(Self { restored: Some(index), ..self.clone() })
    }

    /// Returns the version of the cluster's settings when this node joined, or 0 if none was
    /// recorded.
    pub(in crate::node) fn settings_at_join(&self) -> u64 {
        self.settings.unwrap_or(0)
    }

    pub(in crate::node) fn record_settings_version(
        &mut self,
        version: u64,
    ) -> Result<(), IdentityError> {
        self.store(Self { settings: Some(version), ..self.clone() })
    }

    /// Writes `new` to disk, and replaces `self` only if that succeeds.
    fn store(&mut self, new: Self) -> Result<(), IdentityError> {
        new.write()?;
        *self = new;
        Ok(())
    }

    fn write(&self) -> Result<(), IdentityError> {
        let write = |path: &Path| durable::replace(path, self.text().as_bytes());
        write(&self.path.with_file_name(COPY))
            .and_then(|()| write(&self.path))
            .map_err(IdentityError::Files)
    }

    /// Returns the file's content.
    pub(in crate::node) fn text(&self) -> String {
        let mut value = json!(self);
        value["version"] = json!(VERSION);
        let line = value.to_string();
        format!("{line}\n{}", checksum_line(&line))
    }
}

/// Parses the content of an identity file.
pub(in crate::node) fn parse(path: &Path, bytes: &[u8]) -> Result<IdentityFile, IdentityError> {
    let damaged = |reason| IdentityError::Damaged(path.to_owned(), reason);
    let text = std::str::from_utf8(bytes).map_err(|_| damaged("it is not text"))?;
    let (line, checksum) = text.split_once('\n').ok_or_else(|| damaged("it is cut short"))?;
    if checksum != checksum_line(line) {
        return Err(damaged("its checksum is wrong"));
    }
    let value: Value = serde_json::from_str(line).map_err(|_| damaged("it is not JSON"))?;
    if value["version"].as_u64() != Some(VERSION) {
        return Err(IdentityError::OtherVersion(path.to_owned()));
    }
    let identity =
        IdentityFile::deserialize(value).map_err(|_| damaged("a field cannot be read"))?;
    if identity.id.is_empty() {
        return Err(damaged("it names no node"));
    }
    Ok(IdentityFile { path: path.to_owned(), ..identity })
}

pub(in crate::node) fn checksum_line(line: &str) -> String {
    format!("crc32c {:08x}\n", crc32c::crc32c(line.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_kept_and_its_cluster_never_changes() {
        let dir = tempfile::tempdir().unwrap();
        assert!(IdentityFile::read(dir.path()).unwrap().is_none(), "an empty directory");
        let mut identity = IdentityFile::create(dir.path(), "a/b".to_owned(), None).unwrap();
        let second = tempfile::tempdir().unwrap();
        let other = IdentityFile::create(second.path(), "c".to_owned(), None).unwrap();
        assert_ne!(identity.incarnation, other.incarnation, "drawn anew");
        identity.bind("red").unwrap();
        identity.bind("red").unwrap();
        let refused = identity.bind("blue").unwrap_err().to_string();
        assert!(refused.contains("belongs to cluster red"), "{refused}");
        let forced = Membership { cluster: "red".to_owned(), since: 9, ..Membership::default() };
        identity.force(forced).unwrap();
        let read = IdentityFile::read(dir.path()).unwrap();
        assert_eq!(read.as_ref(), Some(&identity));
        assert_eq!(read.unwrap().cluster(), Some("red"));
    }

    #[test]
    fn a_damaged_identity_is_reported_as_damaged() {
        let dir = tempfile::tempdir().unwrap();
        IdentityFile::create(dir.path(), "a".to_owned(), None).unwrap();
        let path = dir.path().join(NAME);
        let text = std::fs::read(&path).unwrap();
        let refused = |bytes: &[u8], case: &str| {
            std::fs::write(&path, bytes).unwrap();
            let error = IdentityFile::read(dir.path()).unwrap_err();
            assert!(matches!(error, IdentityError::Damaged(..)), "{case}: {error}");
        };
        for at in 0..text.len() {
            let mut flipped = text.clone();
            flipped[at] ^= 4;
            refused(&flipped, &format!("byte {at} flipped"));
            refused(&text[..at], &format!("cut at {at}"));
        }
        for line in ["{", r#"{"version":1,"id":"","incarnation":"x"}"#] {
            refused(format!("{line}\n{}", checksum_line(line)).as_bytes(), line);
        }
        let line = r#"{"version":2}"#;
        let other = parse(&path, format!("{line}\n{}", checksum_line(line)).as_bytes());
        assert!(matches!(other, Err(IdentityError::OtherVersion(_))), "{other:?}");
    }

    #[test]
    fn the_file_and_its_copy_repair_each_other() {
        let dir = tempfile::tempdir().unwrap();
        let mut identity = IdentityFile::create(dir.path(), "a".to_owned(), None).unwrap();
        identity.bind("red").unwrap();
        for name in [NAME, COPY, NAME] {
            std::fs::write(dir.path().join(name), [0; 512]).unwrap();
            assert_eq!(IdentityFile::open(dir.path(), true).unwrap().as_ref(), Some(&identity));
        }
        std::fs::remove_file(dir.path().join(NAME)).unwrap();
        assert_eq!(IdentityFile::open(dir.path(), false).unwrap(), None, "a leftover");
    }

    #[test]
    fn the_encoding_matches_earlier_releases() {
        for line in [
            r#"{"id":"1","incarnation":"","version":1}"#,
            r#"{"cluster":"c","id":"1","incarnation":"i","version":1}"#,
            r#"{"cluster":"c","forced":{"cluster":"c","members":[{"http":"a:1","id":"1","incarnation":"i","pages":true,"raft":"a:2","voter":true}],"since":1048576},"id":"1","incarnation":"i","version":1}"#,
        ] {
            let text = format!("{line}\n{}", checksum_line(line));
            assert_eq!(parse(Path::new(NAME), text.as_bytes()).unwrap().text(), text);
        }
    }
}
