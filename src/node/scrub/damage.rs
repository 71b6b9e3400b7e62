//! Persists known database damage across restarts.
//!
//! A flipped bit shows only in a comparison, so a restarted node would serve it as good again. The
//! `damage` file names the damaged database file and the problem. It does not apply to a
//! replacement.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::storage::durable;

const NAME: &str = "damage";

/// Bytes of the description that are stored.
const WORDS_MAX: usize = 1000;

/// Advice for the operator of a single node.
pub(in crate::node) const REMEDY_ALONE: &str = "nobody else has its data: stop it, keep a copy of its data \
     directory (sqlite3's .recover may save what a backup lacks), and restore a backup into an \
     empty one";

/// Advice for the operator of a cluster.
pub(in crate::node) const REMEDY_WITH_OTHERS: &str = "repair it from the others by POST /repair to this \
     node, or quorlite repair";

/// Records that the file named `database` is damaged.
pub(in crate::node) fn write(directory: &Path, database: &str, what: &str) -> std::io::Result<()> {
    let end = what.char_indices().map(|(at, _)| at).find(|at| *at >= WORDS_MAX);
    let what = &what[..end.unwrap_or(what.len())];
    let line = json!({"version": 1, "database": database, "what": what}).to_string();
    durable::replace(&path(directory), format!("{line}\n").as_bytes())
}

/// Returns the damage recorded for `database`. Deletes a record about another file. A record that
/// does not parse counts as damage.
pub(in crate::node) fn read(directory: &Path, database: &str) -> Option<String> {
    let bytes = std::fs::read(path(directory)).ok()?;
    let Ok(value) = serde_json::from_slice::<Value>(&bytes) else {
        return Some(format!("the damage record {} is itself corrupt", path(directory).display()));
    };
    if value["database"] == database {
        return Some(value["what"].as_str().unwrap_or_default().to_owned());
    }
    clear(directory);
    None
}

pub(in crate::node) fn clear(directory: &Path) {
    if let Err(error) = durable::remove(&path(directory)) {
        log::warn!("cannot delete the outdated damage record: {error}");
    }
}

fn path(directory: &Path) -> PathBuf {
    directory.join(NAME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_remembered_for_the_file_that_has_it() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(read(folder.path(), "a"), None);
        write(folder.path(), "a", &"page 7; ".repeat(1000)).unwrap();
        let known = read(folder.path(), "a").unwrap();
        assert!(known.starts_with("page 7; ") && known.len() <= WORDS_MAX, "{known}");
        std::fs::write(path(folder.path()), "{").unwrap();
        assert!(read(folder.path(), "a").is_some(), "when in doubt it is damaged");
        write(folder.path(), "a", "x").unwrap();
        assert_eq!(read(folder.path(), "b"), None);
        assert_eq!(read(folder.path(), "a"), None, "it went with its database");
    }
}
