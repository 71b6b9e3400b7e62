//! Persists known database damage across restarts.
//!
//! A flipped bit shows only in a comparison, so a restarted node would serve it as good again. The
//! `damage` file names the damaged database file and the problem. It does not apply to a
//! replacement.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::doubts::Doubts;
use crate::storage::durable;

const NAME: &str = "damage";

/// Bytes of the description that are stored.
const WORDS_MAX: usize = 1000;

/// Records that the file named `database` is damaged.
pub(super) fn write(
    directory: &Path,
    database: &str,
    what: &str,
    doubts: &Doubts,
) -> std::io::Result<()> {
    let (what, doubts) = (shortened(what), doubts.to_json());
    let line = json!({"version": 1, "database": database, "what": what, "doubts": doubts});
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

/// Returns the doubts behind the damage `what`. Damage of unknown origin is final.
pub(super) fn doubts(directory: &Path, database: &str, what: &str) -> Doubts {
    let recorded = || {
        let value: Value = serde_json::from_slice(&std::fs::read(path(directory)).ok()?).ok()?;
        if value["database"] != database || value["what"] != shortened(what) {
            return None;
        }
        // A record without doubts may come from a program whose SQLite could read no page.
        let is_unfounded = what.starts_with("page 1: it cannot be read: no such table");
        Doubts::from_json(&value["doubts"]).or_else(|| is_unfounded.then(Doubts::default))
    };
    recorded().unwrap_or_else(|| Doubts { is_final: true, ..Doubts::default() })
}

fn shortened(what: &str) -> &str {
    &what[..what.ceil_char_boundary(WORDS_MAX)]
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
        write(folder.path(), "a", &"page 7; ".repeat(1000), &Doubts::default()).unwrap();
        let known = read(folder.path(), "a").unwrap();
        assert!(known.starts_with("page 7; ") && known.len() <= WORDS_MAX, "{known}");
        std::fs::write(path(folder.path()), "{").unwrap();
        assert!(read(folder.path(), "a").is_some(), "when in doubt it is damaged");
        write(folder.path(), "a", "x", &Doubts::default()).unwrap();
        assert_eq!(read(folder.path(), "b"), None);
        assert_eq!(read(folder.path(), "a"), None, "it went with its database");
    }

    #[test]
    fn damage_of_unknown_origin_is_final() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), "a", "x", &Doubts::default()).unwrap();
        assert!(!doubts(folder.path(), "a", "x").is_final);
        assert!(doubts(folder.path(), "a", "what the writer found").is_final);
        for (what, is_final) in [
            ("page 1: it has changed", true),
            ("page 1: it cannot be read: no such table: sqlite_dbpage", false),
        ] {
            let record = json!({"version": 1, "database": "a", "what": what});
            std::fs::write(path(folder.path()), record.to_string()).unwrap();
            assert_eq!(doubts(folder.path(), "a", what).is_final, is_final, "{what}");
        }
    }
}
