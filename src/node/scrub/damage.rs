//! Persists known database damage across restarts.
//!
//! Some damage, such as a flipped bit, shows only in a comparison with other nodes, so a restarted
//! node would serve the data as valid again. The `damage` file therefore records the name of the
//! damaged database file and the problem. The record does not apply to a file that replaces that
//! database.
//!
//! The file also lists the failed checks, which a later scrub (a check of the whole database) must
//! repeat to clear the damage. It is not enough that a scrub finds nothing, because it may have
//! skipped the malformed table or reached no other node. Also, up to release 0.3.0, a write to a
//! corrupt page gave the wrong bytes a valid checksum.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;

use crate::common::disk::durable;
use crate::common::os::fs;
use crate::node::status::Comparison;

const NAME: &str = "damage";

/// The description that is used if the record cannot be parsed. The database has then failed an
/// unknown check.
pub(super) const UNREADABLE: &str = "the file `damage`, which records it, is itself corrupt";

/// Bytes of the description that are stored.
const DESCRIPTION_BYTES_MAX: usize = 1000;

/// Limit on the corrupt pages that are recorded, so that the record stays small. A scrub finds the
/// others again.
pub(super) const PAGES_MAX: usize = 100;

/// A placeholder for whichever checksum the node itself has stored for a page. No page has the
/// checksum 0.
pub(super) const ANY_SUM: u32 = 0;

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct DamageRecord {
    #[serde(skip_deserializing)]
    version: u64,
    /// The name of the damaged database file.
    database: String,
    /// A description of the damage.
    #[serde(default)]
    what: String,
    /// The checks that failed, or `None` if they are unknown.
    #[serde(default, deserialize_with = "read_checks")]
    doubts: Option<FailedChecks>,
}

/// Deserialises the failed checks. Checks that this release cannot read count as unknown, and the
/// record stays valid.
fn read_checks<'de, D: Deserializer<'de>>(field: D) -> Result<Option<FailedChecks>, D::Error> {
    Ok(serde_json::from_value(Deserialize::deserialize(field)?).ok())
}

/// Records that the file named `database` is damaged.
pub(super) fn write(
    directory: &Path,
    database: &str,
    description: &str,
    failed_checks: &FailedChecks,
) -> std::io::Result<()> {
    let line = json!(DamageRecord {
        version: 1,
        database: database.to_owned(),
        what: shortened(description).to_owned(),
        doubts: Some(failed_checks.clone()),
    });
    durable::replace(&path(directory), format!("{line}\n").as_bytes())
}

/// Returns the damage recorded for `database`. Deletes a record about another file. A record that
/// does not parse counts as damage.
pub(in crate::node) fn read(directory: &Path, database: &str) -> Option<String> {
    let bytes = fs::read(path(directory)).ok()?;
    let Ok(record) = serde_json::from_slice::<DamageRecord>(&bytes) else {
        return Some(UNREADABLE.to_owned());
    };
    if record.database == database {
        return Some(record.what);
    }
    clear(directory);
    None
}

/// Returns the failed checks that led to the damage with this `description`. Damage of unknown
/// origin is final, which means that no scrub can clear it.
pub(super) fn failed_checks(directory: &Path, database: &str, description: &str) -> FailedChecks {
    let recorded = || {
        let record: DamageRecord = serde_json::from_slice(&fs::read(path(directory)).ok()?).ok()?;
        if record.database != database || record.what != shortened(description) {
            return None;
        }
        // A record without failed checks may be a false alarm from a build whose SQLite could not
        // read pages at all, because it had no `sqlite_dbpage` table.
        let is_false_alarm = description.starts_with("page 1: it cannot be read: no such table");
        record.doubts.or_else(|| is_false_alarm.then(FailedChecks::default))
    };
    recorded().unwrap_or_else(|| FailedChecks { is_final: true, ..FailedChecks::default() })
}

fn shortened(description: &str) -> &str {
    &description[..description.ceil_char_boundary(DESCRIPTION_BYTES_MAX)]
}

pub(in crate::node) fn clear(directory: &Path) {
    if let Err(error) = durable::remove(&path(directory)) {
        log::warn!("cannot delete the outdated damage record: {error}");
    }
}

fn path(directory: &Path) -> PathBuf {
    directory.join(NAME)
}

/// The checks that have failed since the database was last intact.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FailedChecks {
    /// Corrupt pages, each with the checksum that it must have again.
    pub(super) pages: BTreeMap<u32, u32>,
    /// Malformed tables.
    pub(super) tables: BTreeSet<String>,
    /// Whether the majority of the nodes held different data.
    pub(super) differs: bool,
    /// Whether the damage is of a kind that no scrub can disprove.
    #[serde(rename = "final")]
    pub(super) is_final: bool,
}

impl FailedChecks {
    /// Adds a corrupt page. Keeps its checksum if an older release has recorded one.
    pub(super) fn add_page(&mut self, page: u32) {
        if self.pages.len() < PAGES_MAX {
            self.pages.entry(page).or_insert(ANY_SUM);
        }
    }

    pub(super) fn merge(&mut self, later: Self) {
        later.pages.into_keys().for_each(|page| self.add_page(page));
        self.tables.extend(later.tables);
        self.differs |= later.differs;
        self.is_final |= later.is_final;
    }

    /// Whether a scrub that found nothing has repeated the failed checks. `skipped` are the tables
    /// that it left out. The caller checks `pages`.
    pub(super) fn are_covered(
        &self,
        skipped: &[(String, String)],
        comparison: &Comparison,
        members: usize,
    ) -> bool {
        let agrees = match comparison {
            Comparison::Same { with, .. } => !self.differs || with.len() + 1 > members / 2,
            // The scrub found nothing, so this node is part of the majority.
            Comparison::Differ { .. } => true,
            Comparison::Alone | Comparison::Unknown(_) => !self.differs,
            Comparison::Split { .. } => false,
        };
        agrees && !self.is_final && !skipped.iter().any(|(table, _)| self.tables.contains(table))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_remembered_for_the_file_that_has_it() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(dir.path(), "a"), None);
        write(dir.path(), "a", &"page 7; ".repeat(1000), &FailedChecks::default()).unwrap();
        let known = read(dir.path(), "a").unwrap();
        assert!(known.starts_with("page 7; ") && known.len() <= DESCRIPTION_BYTES_MAX, "{known}");
        std::fs::write(path(dir.path()), "{").unwrap();
        assert!(read(dir.path(), "a").is_some(), "when in doubt it is damaged");
        write(dir.path(), "a", "x", &FailedChecks::default()).unwrap();
        assert_eq!(read(dir.path(), "b"), None);
        assert_eq!(read(dir.path(), "a"), None, "it went with its database");
    }

    #[test]
    fn the_encoding_of_the_record_matches_release_0_5_0() {
        let dir = tempfile::tempdir().unwrap();
        let checks = FailedChecks { pages: [(7, 9)].into(), ..FailedChecks::default() };
        write(dir.path(), "a", "x", &checks).unwrap();
        let doubts = r#"{"differs":false,"final":false,"pages":{"7":9},"tables":[]}"#;
        let line = format!(r#"{{"database":"a","doubts":{doubts},"version":1,"what":"x"}}"#);
        assert_eq!(std::fs::read_to_string(path(dir.path())).unwrap(), line + "\n");
        assert_eq!(failed_checks(dir.path(), "a", "x"), checks);
    }

    #[test]
    fn damage_of_unknown_origin_is_final() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "a", "x", &FailedChecks::default()).unwrap();
        assert!(!failed_checks(dir.path(), "a", "x").is_final);
        assert!(failed_checks(dir.path(), "a", "what the writer found").is_final);
        for (description, is_final) in [
            ("page 1: it has changed", true),
            ("page 1: it cannot be read: no such table: sqlite_dbpage", false),
        ] {
            let record = json!({"version": 1, "database": "a", "what": description});
            std::fs::write(path(dir.path()), record.to_string()).unwrap();
            assert_eq!(
                failed_checks(dir.path(), "a", description).is_final,
                is_final,
                "{description}"
            );
        }
    }

    #[test]
    fn only_repeating_the_failed_check_clears_the_damage() {
        let same = Comparison::Same { with: vec!["b".to_owned()], index: 1 };
        let skipped = |table: &str| [(table.to_owned(), String::new())];
        let mut failed_checks =
            FailedChecks { tables: ["t".to_owned()].into(), ..FailedChecks::default() };
        assert!(failed_checks.are_covered(&skipped("u"), &Comparison::Alone, 1));
        failed_checks.merge(FailedChecks { differs: true, ..FailedChecks::default() });
        assert!(failed_checks.are_covered(&[], &same, 3));
        assert!(!failed_checks.are_covered(&skipped("t"), &same, 3));
        assert!(!failed_checks.are_covered(&[], &same, 5), "two of five");
        assert!(!failed_checks.are_covered(&[], &Comparison::Alone, 1));
        assert!(!failed_checks.are_covered(&[], &Comparison::Unknown(String::new()), 3));
        for page in (1..).take(PAGES_MAX + 1) {
            failed_checks.add_page(page);
        }
        assert_eq!(failed_checks.pages.len(), PAGES_MAX);
        assert_eq!(FailedChecks::deserialize(&json!(failed_checks)).ok(), Some(failed_checks));
    }
}
