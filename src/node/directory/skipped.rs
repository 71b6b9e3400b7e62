//! Entries that no node can apply, passed over by hand: `raft/skip.json`.
//!
//! In the log of a first release there may be a statement that takes more memory than any machine of
//! the cluster has. It is committed, so each node tries again for ever, and nothing behind it is
//! applied. Only a person can decide that it is not to be: all nodes are stopped, the same file is put
//! into each data directory, and they are started again.
//!
//! ```json
//! [21]
//! ```
//!
//! The file stays: until a checkpoint stands behind the entry, each start comes upon it again. A node
//! that has applied the entry must not get the file, and one without the file differs from the
//! others; `GET /db/digest` tells.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use crate::command::Work;
use crate::raft::Index;
use crate::storage::durable;

/// The file's name, beside the log.
pub(in crate::node) const NAME: &str = "skip.json";

/// What is answered for such an entry, should anybody wait for it.
pub(in crate::node) const SKIPPED: &str = "it was passed over by hand (raft/skip.json)";

/// The entries that the file beside the log names; none without one.
///
/// # Errors
/// A sentence.
pub(in crate::node) fn read(log: &Path) -> Result<BTreeSet<Index>, String> {
    let path = log.join(NAME);
    let text = match std::fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        read => read.map_err(|error| durable::at(&path, &error).to_string())?,
    };
    let entries: Vec<Index> = serde_json::from_slice(&text).map_err(|error| {
        format!("{}: an array of numbers of entries is needed, as [21]: {error}", path.display())
    })?;
    log::warn!("entries {entries:?} are passed over, as {} says", path.display());
    Ok(entries.into_iter().collect())
}

/// Whether an entry is passed over. Pages are not: what comes behind them is made from them.
pub(in crate::node) fn names(skipped: &BTreeSet<Index>, index: Index, work: &Work) -> bool {
    skipped.contains(&index) && !matches!(work, Work::Pages(_) | Work::Begin { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_are_taken() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(read(folder.path()), Ok(BTreeSet::new()));
        std::fs::write(folder.path().join(NAME), "[21, 7]\n").unwrap();
        assert_eq!(read(folder.path()), Ok(BTreeSet::from([7, 21])));
        for wrong in ["", "21", "[\"21\"]", "[-1]", "{}"] {
            std::fs::write(folder.path().join(NAME), wrong).unwrap();
            assert!(read(folder.path()).unwrap_err().contains("as [21]"), "{wrong}");
        }
    }
}
