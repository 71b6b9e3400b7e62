//! `raft/skip.json` lets an operator skip entries that no node can apply.
//!
//! A log from release 0.1.0 may hold a statement that needs more memory than any node has. The
//! entry is committed, so every node retries it forever and applies nothing after it. To skip it,
//! the operator stops all nodes, puts the same list of entry indexes in each data directory, and
//! starts them:
//!
//! ```json
//! [21]
//! ```
//!
//! The file is not removed, because every start replays the entry until a checkpoint covers it. A
//! node that has applied the entry must not get the file. A node without the file diverges from the
//! others, which `GET /db/digest` shows.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use crate::common::disk::durable;
use crate::replication::raft::Index;

/// The file's name in the log directory.
pub(in crate::node) const NAME: &str = "skip.json";

/// The error returned to a caller that waits for a skipped entry.
pub(in crate::node) const SKIPPED: &str = "it was passed over by hand (raft/skip.json)";

/// An error from reading `skip.json`.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum SkipFileError {
    #[error(transparent)]
    Unreadable(#[from] io::Error),
    #[error("{path}: expected an array of entry indexes, such as [21]: {error}")]
    Malformed { path: PathBuf, error: serde_json::Error },
}

/// Reads the indexes to skip. A missing file means none.
pub(in crate::node) fn read(log_dir: &Path) -> Result<BTreeSet<Index>, SkipFileError> {
    let path = log_dir.join(NAME);
    let Some(text) = durable::read(&path)? else { return Ok(BTreeSet::new()) };
    let entries: Vec<Index> = serde_json::from_slice(&text)
        .map_err(|error| SkipFileError::Malformed { path: path.clone(), error })?;
    log::warn!("entries {entries:?} are passed over, as {} says", path.display());
    Ok(entries.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_array_of_indexes_is_accepted() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(dir.path()).unwrap(), BTreeSet::new());
        std::fs::write(dir.path().join(NAME), "[21, 7]\n").unwrap();
        assert_eq!(read(dir.path()).unwrap(), BTreeSet::from([7, 21]));
        for invalid in ["", "21", "[\"21\"]", "[-1]", "{}"] {
            std::fs::write(dir.path().join(NAME), invalid).unwrap();
            assert!(read(dir.path()).unwrap_err().to_string().contains("as [21]"), "{invalid}");
        }
    }
}
