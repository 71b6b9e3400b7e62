//! Persists what this node has observed about each backup target, in a small JSON file in the data
//! directory.
//!
//! The directory backend and the tasks of a target use these facts to notice that
//! something has changed since an earlier run. Without them, an unmounted disk or a briefly
//! unreadable catalogue (the list of backups at the target) would look like a new, empty target.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use serde_json::{Map, Value, json};

use super::backend::StorageBackend;
use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs;

/// Name of the file in the data directory.
const FILE_NAME: &str = "backup-places.json";

/// Serialises updates, because the tasks of a target share the file.
static WRITING: Mutex<()> = Mutex::new(());

/// An observation about a target.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TargetFact {
    /// The mount point of the target's file system.
    Mount,
    /// "yes" if the target was on a different file system than the data directory.
    OwnDisk,
    /// "yes" if the catalogue has ever been readable.
    ReadableCatalogue,
    /// The id of the timeline (the series of database states) that this cluster archives at the
    /// target.
    Timeline,
    /// "yes" once the user has accepted another directory at the target's path.
    Swapped,
    /// When this node first used the target, in milliseconds since 1970.
    Since,
    /// When this node last checked the backups, in milliseconds since 1970.
    Checked,
}

impl TargetFact {
    fn name(self) -> &'static str {
        match self {
            Self::Mount => "mount",
            Self::OwnDisk => "own_disk",
            Self::ReadableCatalogue => "readable_catalogue",
            Self::Timeline => "timeline",
            Self::Swapped => "swapped",
            Self::Since => "since",
            Self::Checked => "checked",
        }
    }
}

/// The stored facts about one target.
pub(crate) struct TargetFacts {
    pub(super) file: PathBuf,
    /// The key of this target's facts in the file.
    target: String,
    /// A map would need 600 bytes, and each protected file has several of these.
    known: Box<[(String, Value)]>,
}

impl TargetFacts {
    /// Loads the facts about `target` from the data directory.
    pub(crate) fn new(data_dir: &Path, target: String) -> Self {
        let mut stored = Self { file: data_dir.join(FILE_NAME), target, known: Box::default() };
        stored.known = stored.read().remove(&stored.target).into_iter().flat_map(facts).collect();
        stored
    }

    /// Loads the facts about a backend's target. `prefix` separates the facts of different users.
    ///
    /// Up to release 0.7.0, the key of a bucket had no endpoint. The first target that asks for
    /// such facts takes them over, so that a bucket of the same name elsewhere starts without them.
    pub(crate) fn for_backend(data_dir: &Path, prefix: &str, backend: &dyn StorageBackend) -> Self {
        let name = format!("{prefix}{}", backend.describe());
        let Some(endpoint) = backend.endpoint() else { return Self::new(data_dir, name) };
        let _writing = os::lock(&WRITING);
        let mut stored = Self::new(data_dir, format!("{name} at {endpoint}"));
        let mut all = stored.read();
        if stored.known.is_empty()
            && let Some(earlier) = all.remove(&name)
        {
            stored.known = facts(earlier).into_iter().collect();
            stored.save(all);
        }
        stored
    }

    pub(crate) fn get(&self, fact: TargetFact) -> Option<&str> {
        self.known.iter().find(|(name, _)| name == fact.name())?.1.as_str()
    }

    /// Stores a fact durably. A failure is only logged.
    pub(crate) fn record(&mut self, fact: TargetFact, value: &str) {
        if self.get(fact) == Some(value) {
            return;
        }
        let others = self.known.iter().filter(|(name, _)| name != fact.name()).cloned();
        self.known = others.chain([(fact.name().to_owned(), json!(value))]).collect();
        let _writing = os::lock(&WRITING);
        self.save(self.read());
    }

    /// Stores this target's facts together with those of `all` other targets.
    fn save(&self, mut all: Map<String, Value>) {
        all.insert(self.target.clone(), self.known.iter().cloned().collect());
        let text = format!("{:#}\n", Value::Object(all));
        if let Err(error) = durable::replace(&self.file, text.as_bytes()) {
            log::warn!("cannot save the state of the backup target: {error}");
        }
    }

    fn read(&self) -> Map<String, Value> {
        let read = fs::read(&self.file).and_then(|text| Ok(serde_json::from_slice(&text)?));
        if let Some(error) =
            read.as_ref().err().filter(|error| error.kind() != io::ErrorKind::NotFound)
        {
            log::warn!("{} cannot be read and will be recreated: {error}", self.file.display());
        }
        facts(read.unwrap_or_default())
    }
}

fn facts(value: Value) -> Map<String, Value> {
    if let Value::Object(facts) = value { facts } else { Map::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_are_per_target_and_a_damaged_file_counts_as_empty() {
        let dir = tempfile::tempdir().unwrap();
        let load = |target: &str| TargetFacts::new(dir.path(), target.to_owned());
        load("a").record(TargetFact::Mount, "/mnt");
        load("b").record(TargetFact::ReadableCatalogue, "yes");
        assert_eq!(load("a").get(TargetFact::Mount), Some("/mnt"));
        assert_eq!(load("a").get(TargetFact::ReadableCatalogue), None);
        assert_eq!(load("b").get(TargetFact::Mount), None);
        fs::write(load("a").file, "{\"a\": [").unwrap();
        assert_eq!(load("a").get(TargetFact::Mount), None);
        load("a").record(TargetFact::Mount, "/media");
        assert_eq!(load("a").get(TargetFact::Mount), Some("/media"));
    }
}
