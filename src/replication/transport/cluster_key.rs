//! The *cluster key*: a random value by which the members of a cluster recognise each other without
//! any configuration.
//!
//! Every request between nodes carries the key, and a node that requires a login refuses callers
//! without it. A cluster has its key from its foundation, even while it is open, so that a member
//! that is offline when the first user is added already has it.
//!
//! A node gets the key in the response to its join. A node that has no key for its cluster, because
//! it has lost its disk or comes from release 0.7.0, adopts the key from the first member that
//! calls it. Until then it cannot recognise members, and refuses nobody.
//!
//! The key never changes, so a removed node can still act as a member, and `doctor` reports that.
//! A new key alone would not help, because a node sends it to every address in `-join` or from
//! discovery, where the removed node may listen. Nor would a check against the membership, because
//! a caller states its own id.
//!
//! The key has the form `CLUSTER:RANDOM`. It is stored in a file of its own, which stays in place
//! when the node's data is moved aside, so that the node can join the same cluster again.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use subtle::ConstantTimeEq as _;

use super::limits::NAME_BYTES_MAX;
use crate::common::disk::durable;
use crate::common::os;

/// The header that carries the key.
pub(crate) const KEY_HEADER: &str = "x-quorlite-key";

const FILE_NAME: &str = "cluster.key";

/// The length of the key's random part.
const RANDOM_DIGITS: usize = 32;

/// This node's copy of the cluster key. Clones share it. The default has no key and no file.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("ClusterKey")]
pub struct ClusterKey(Arc<SharedKey>);

#[derive(Default)]
struct SharedKey {
    path: Option<PathBuf>,
    /// Never locked during I/O, because every heartbeat reads it.
    current: Mutex<Option<Arc<str>>>,
    /// The key that is in the file.
    stored: Mutex<Option<Arc<str>>>,
}

impl ClusterKey {
    /// Reads the key from a data directory. A damaged file counts as missing.
    pub(crate) fn read(directory: &Path) -> Self {
        let path = directory.join(FILE_NAME);
        let text =
            durable::read(&path).ok().flatten().and_then(|text| String::from_utf8(text).ok());
        let key = text.and_then(|text| {
            text.lines().next().filter(|key| file_text(key) == text).map(Arc::<str>::from)
        });
        let (current, stored) = (Mutex::new(key.clone()), Mutex::new(key));
        Self(Arc::new(SharedKey { path: Some(path), current, stored }))
    }

    /// The value of [`KEY_HEADER`], if this node has a key.
    pub(crate) fn header(&self) -> Option<Arc<str>> {
        os::lock(&self.0.current).clone()
    }

    /// The id of the cluster that the key belongs to.
    pub(crate) fn cluster(&self) -> Option<String> {
        cluster_of(&self.header()?).map(str::to_owned)
    }

    /// Returns the key if it belongs to `cluster`.
    pub(crate) fn of(&self, cluster: &str) -> Option<Arc<str>> {
        self.header().filter(|key| cluster_of(key) == Some(cluster))
    }

    /// Generates a key for `cluster`, unless this node has one.
    pub(crate) fn create(&self, cluster: &str) {
        self.admits(cluster, Some(&format!("{cluster}:{}", os::random_name())));
        self.store(cluster);
    }

    /// Replaces the key with one from the node that has admitted this node to `cluster`.
    pub(crate) fn replace(&self, cluster: &str, key: &str) {
        if cluster_of(key) == Some(cluster) {
            *os::lock(&self.0.current) = Some(key.into());
            self.store(cluster);
        }
    }

    /// Whether a caller that has sent `header` counts as a member of `cluster`, which is empty if
    /// this node belongs to no cluster. A node without that cluster's key adopts the caller's.
    pub(crate) fn admits(&self, cluster: &str, header: Option<&str>) -> bool {
        let mut current = os::lock(&self.0.current);
        if let Some(key) = current.as_ref().filter(|key| cluster_of(key) == Some(cluster)) {
            return header.is_some_and(|header| key.as_bytes().ct_eq(header.as_bytes()).into());
        }
        if header.and_then(cluster_of).is_some_and(|name| cluster.is_empty() || name == cluster) {
            *current = header.map(Arc::from);
        }
        true
    }

    /// Writes the key of `cluster` to its file, unless it is there already. After a failure, such
    /// as a full disk, the key stays in use and the next call tries again.
    pub(crate) fn store(&self, cluster: &str) {
        let mut stored = os::lock(&self.0.stored);
        if let Some((path, key)) = self.0.path.as_ref().zip(self.of(cluster))
            && stored.as_ref() != Some(&key)
        {
            match durable::replace(path, file_text(&key).as_bytes()) {
                Ok(()) => *stored = Some(key),
                Err(error) => log::debug!("the cluster key is not stored yet: {error}"),
            }
        }
    }
}

/// Returns the cluster id in a key, or `None` if the text is not a key.
fn cluster_of(key: &str) -> Option<&str> {
    let (cluster, random) = key.rsplit_once(':')?;
    let is_valid = (1..=NAME_BYTES_MAX).contains(&cluster.len())
        && random.len() == RANDOM_DIGITS
        && key.bytes().all(|byte| byte.is_ascii_graphic());
    is_valid.then_some(cluster)
}

fn file_text(key: &str) -> String {
    format!("{key}\ncrc32c {:08x}\n", crc32c::crc32c(key.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_adopted_once_and_only_for_the_own_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let key = ClusterKey::read(dir.path());
        let [red, forged, blue] =
            ["red", "red", "blue"].map(|cluster| format!("{cluster}:{}", os::random_name()));
        for header in [None, Some("red:short"), Some(&*blue)] {
            assert!(key.admits("red", header) && key.header().is_none());
        }
        assert!(key.admits("red", Some(&red)));
        key.create("red");
        let key = ClusterKey::read(dir.path());
        assert!(key.admits("red", Some(&red)));
        for header in [None, Some(""), Some(&*forged), Some(&*blue)] {
            assert!(!key.admits("red", header));
        }
        std::fs::write(dir.path().join(FILE_NAME), file_text(&red).replace(&red, &forged)).unwrap();
        assert!(ClusterKey::read(dir.path()).header().is_none(), "a damaged file");
    }
}
