//! Lists the databases that a protected directory has at its targets.

use std::collections::BTreeMap;
use std::path::Path;

use crate::client::failure::Failure;
use crate::client::point_in_time;
use crate::client::session::Session;
use crate::common::util::target_url::TargetUrl;
use crate::recovery::restore::{FoundDatabase, find_databases};

/// The databases below one or more targets, by path. Each has its URL at each target that holds it.
#[derive(Default)]
pub(in crate::client) struct StoredTree(
    pub(in crate::client) BTreeMap<String, Vec<(String, FoundDatabase)>>,
);

impl StoredTree {
    pub(in crate::client) fn list(target: &str, session: &mut Session) -> Result<Self, Failure> {
        let url = TargetUrl::parse(target).ok().filter(|url| !url.names_backups());
        let url =
            url.ok_or_else(|| Failure::usage("--all needs the URL of a directory in --from"))?;
        let mut tree = Self::default();
        for spec in point_in_time::targets_without_waiting(Some(Path::new(target)), session)?.specs
        {
            for database in find_databases(&spec.location)? {
                let own_url = url.below(&database.dir, &database.name).unwrap_or_default();
                tree.0.insert(database.path(), vec![(own_url, database)]);
            }
        }
        Ok(tree)
    }

    pub(in crate::client) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether it has databases, but none at the top.
    pub(in crate::client) fn is_of_directory(&self) -> bool {
        let mut all = self.0.values().flatten().map(|(_, database)| database);
        all.clone().all(|database| !database.dir.is_empty())
            && all.any(|database| database.listed.is_ok())
    }

    /// Whether the target records that one of the databases was at its path below the canonical `dir`.
    pub(in crate::client) fn was_at(&self, dir: &Path) -> bool {
        let was_there = |(_, database): &(String, FoundDatabase)| {
            database
                .location
                .recorded_place()
                .is_some_and(|place| place.is_at(&dir.join(database.path())))
        };
        self.0.values().flatten().any(was_there)
    }

    pub(in crate::client) fn non_empty(mut self) -> Result<Self, Failure> {
        if self.is_empty() {
            return Err(Failure::bad_file(
                "there are no backups of any database there. Check the URL. If it is a disk, mount it",
            ));
        }
        // A single file may have had the target before its directory.
        if self.0.remove(".").is_some() && self.is_empty() {
            return Err(Failure::usage(
                "the target has the backups of a single database, not those of a directory: name \
                 that file in place of the directory, and leave out --all",
            ));
        }
        Ok(self)
    }

    pub(in crate::client) fn merge(&mut self, other: Self) {
        other
            .0
            .into_iter()
            .for_each(|(path, copies)| self.0.entry(path).or_default().extend(copies));
    }
}
