//! The *shared key* of release 0.8.0, which a cluster uses until all its members are upgraded.
//!
//! A node of that release sends the key with every request, and expects it from every caller. A
//! node that has none adopts the key from the first member that calls it, or gets it in the
//! response to its join. The key has the form `CLUSTER:RANDOM`, and its file is `cluster.key`.

use std::io;
use std::path::Path;
use std::sync::Arc;

use subtle::ConstantTimeEq as _;

use super::file;
use crate::common::disk::durable;
use crate::replication::transport::limits::NAME_BYTES_MAX;

const FILE_NAME: &str = "cluster.key";

/// The length of the key's random part.
const RANDOM_DIGITS: usize = 32;

/// This node's copy of the key, if it has one.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct SharedKey(pub(super) Option<Arc<str>>);

impl SharedKey {
    pub(super) fn read(directory: &Path) -> Self {
        Self(file::read_line(&directory.join(FILE_NAME)).map(Arc::from))
    }

    /// Writes the file, or removes it if there is no key.
    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        let path = directory.join(FILE_NAME);
        self.0.as_ref().map_or_else(|| durable::remove(&path), |key| file::write_line(&path, key))
    }

    pub(super) fn cluster(&self) -> Option<&str> {
        cluster_of(self.0.as_ref()?)
    }

    /// Replaces the key with `key`, if that belongs to `cluster`. An empty name matches any.
    pub(super) fn replace(&mut self, cluster: &str, key: &str) {
        if cluster_of(key).is_some_and(|name| cluster.is_empty() || name == cluster) {
            self.0 = Some(key.into());
        }
    }

    /// Whether a caller that has sent `header` counts as a member of `cluster`. A node without that
    /// cluster's key admits everybody, and adopts the caller's key.
    pub(super) fn admits(&mut self, cluster: &str, header: Option<&str>) -> bool {
        if let Some(key) = self.0.as_ref().filter(|key| cluster_of(key) == Some(cluster)) {
            return header.is_some_and(|header| key.as_bytes().ct_eq(header.as_bytes()).into());
        }
        header.inspect(|key| self.replace(cluster, key));
        true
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::os;

    #[test]
    fn a_key_is_adopted_once_and_only_for_the_own_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let mut key = SharedKey::read(dir.path());
        let [red, forged, blue] =
            ["red", "red", "blue"].map(|cluster| format!("{cluster}:{}", os::random_name()));
        for header in [None, Some("red:short"), Some(&*blue)] {
            assert!(key.admits("red", header) && key.0.is_none());
        }
        assert!(key.admits("red", Some(&red)));
        key.write(dir.path()).unwrap();
        let mut key = SharedKey::read(dir.path());
        assert!(key.admits("red", Some(&red)));
        for header in [None, Some(""), Some(&*forged), Some(&*blue)] {
            assert!(!key.admits("red", header));
        }
        let path = dir.path().join(FILE_NAME);
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.replace(&red, &forged)).unwrap();
        assert!(SharedKey::read(dir.path()).0.is_none(), "a damaged file");
    }
}
