//! Combines the node's users file with the user records in the cluster state into the users that
//! are in effect.
//!
//! A record overrides the file's entry of the same name. The combination is rebuilt when the file
//! is reloaded, and on the first access after the records have changed.
//!
//! A node without a file behaves as if its file granted everything to `*`. Adding the first user
//! therefore locks no client out, and it takes a record for `*` to make the node require a login.

use std::collections::BTreeSet;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use super::password::{DigestKey, StoredPassword};
use super::permission::{Needed, Permission};
use super::record::{ClusterUser, ClusterUsers, UserChange, UserError, UsersImport};
use super::users::{LoadedUsers, Users};
use super::users_file::{EVERYBODY, UsersFile};
use crate::common::settings::routes::{ListedUser, UserList};
use crate::common::settings::{ClusterState, SharedClusterState};
use crate::common::util::hex;
use crate::common::{memory, os};

/// Any permission that lets a node join the cluster.
pub(super) const JOINS: Needed<'static> =
    Needed::OneOf(&[Permission::Join, Permission::JoinReadOnly, Permission::JoinReadReplica]);

pub(super) struct UserSources {
    pub(super) file: Arc<UsersFile>,
    /// Unix time at which `file` was read.
    pub(super) loaded: Duration,
    cluster: SharedClusterState,
    /// The version of the cluster state from which `records` were taken.
    seen: Arc<ClusterState>,
    records: ClusterUsers,
    /// The users whose entry in the file was edited after their record was created, and differs
    /// from the record.
    ignored_edits: BTreeSet<String>,
}

impl UserSources {
    pub(super) fn new(file: Arc<UsersFile>) -> Self {
        let (cluster, seen, records, ignored_edits) = Default::default();
        Self { file, loaded: os::wall_clock(), cluster, seen, records, ignored_edits }
    }
}

impl Users {
    /// Includes the users of this cluster state from now on.
    pub(crate) fn follow(&self, cluster: SharedClusterState) {
        os::lock(&self.sources).cluster = cluster;
        self.in_effect();
    }

    /// Returns the users as of the last entry that this node has applied, or that was in its log at
    /// startup.
    pub(super) fn in_effect(&self) -> Arc<LoadedUsers> {
        let _sources = self.current_sources();
        Arc::clone(&os::lock(&self.current))
    }

    /// Locks the sources, and first rebuilds the users in effect if the records have changed.
    fn current_sources(&self) -> MutexGuard<'_, UserSources> {
        let mut sources = os::lock(&self.sources);
        let state = sources.cluster.with_logged();
        if !Arc::ptr_eq(&state, &sources.seen) {
            let before = std::mem::replace(&mut sources.records, state.all());
            sources.seen = state;
            if before != sources.records {
                let UserSources { records, ignored_edits, .. } = &mut *sources;
                ignored_edits.retain(|name| before.get(name) == records.get(name));
                self.combine(&sources);
                self.announce_records(&sources, &before);
            }
        }
        sources
    }

    /// Puts a reloaded users file into effect. Warns of each edit that has no effect because a
    /// record overrides it.
    pub(super) fn replace_file(&self, file: UsersFile) {
        self.in_effect();
        let (old, mut edited) = (self.file(), os::lock(&self.sources).records.clone());
        edited.retain(|name, _| !file.has_same_entry(name, &old));
        // This may compute slow hashes, so it runs without any lock that a login needs.
        let users = file.overridden_by(&edited);
        let ignored: Vec<_> =
            edited.iter().filter(|entry| !agrees(entry.0, &file, &users)).collect();
        let mut sources = os::lock(&self.sources);
        sources.ignored_edits.retain(|name| !edited.contains_key(name));
        for (name, record) in ignored {
            if sources.records.get(name) == Some(record) {
                sources.ignored_edits.insert(name.clone());
            }
            log::warn!(
                "{}: the edit of user {name:?} has no effect, because that user is now managed by \
                 the cluster: change it with quorlite users",
                self.path.display()
            );
        }
        (sources.file, sources.loaded) = (Arc::new(file), os::wall_clock());
        self.combine(&sources);
    }

    pub(crate) fn has_ignored_edits(&self) -> bool {
        self.in_effect();
        !os::lock(&self.sources).ignored_edits.is_empty()
    }

    /// Whether a record now rejects a node that joins with this user's login from the file. Slow
    /// hashes are not verified, because a health report cannot wait for them.
    pub(crate) fn refuses_join_as(&self, name: &str) -> bool {
        let (users, file) = (Arc::clone(&self.in_effect().users_file), self.file());
        let both = file.find(name.as_bytes()).zip(users.find(name.as_bytes()));
        let is_accepted = both.is_some_and(|((_, entry), (_, user))| {
            user.permissions.covers(JOINS)
                && (user.password.scheme().is_some()
                    || is_same_password(&entry.password, &user.password))
        });
        self.has_record(name) && !is_accepted && !users.everybody.covers(JOINS)
    }

    /// Rebuilds the users in effect from the file and the records.
    fn combine(&self, sources: &UserSources) {
        let users = if sources.records.is_empty() {
            Arc::clone(&sources.file)
        } else {
            Arc::new(sources.file.overridden_by(&sources.records))
        };
        let mut current = os::lock(&self.current);
        *current = Arc::new(current.followed_by(users));
    }

    /// For each record that is not in `before`, logs if it overrides the file's entry or exceeds
    /// the memory budget.
    fn announce_records(&self, sources: &UserSources, before: &ClusterUsers) {
        let users = Arc::clone(&os::lock(&self.current).users_file);
        for name in sources.records.keys().filter(|name| !before.contains_key(*name)) {
            if self.has_file() && sources.file.permissions_of(name).is_some() {
                let path = self.path.display();
                log::info!(
                    "the user {name:?} is managed by the cluster: its entry in {path} has no effect"
                );
            }
            if let Some((_, user)) = users.find(name.as_bytes())
                && user.password.memory_bytes() > memory::shares().block_bytes_max
            {
                log::warn!(
                    "the hash of user {name:?} exceeds the memory budget: replace it with \
                     quorlite users password"
                );
            }
        }
    }

    pub(super) fn has_file(&self) -> bool {
        !self.path.as_os_str().is_empty()
    }

    /// Whether logins are enforced. They are not if the node has no file and no command has
    /// restricted `*`.
    pub(crate) fn are_enforced(&self) -> bool {
        self.has_file() || self.has_record(EVERYBODY)
    }

    /// Whether anything needs a login on this node, because `*` lacks the permission `all`.
    pub(crate) fn requires_login(&self) -> bool {
        !self.allows_anonymous(Needed::All(&[Permission::All]))
    }

    /// Whether a caller without a login has these permissions.
    pub(crate) fn allows_anonymous(&self, needed: Needed<'_>) -> bool {
        self.in_effect().users_file.everybody.covers(needed)
    }

    fn has_record(&self, name: &str) -> bool {
        self.current_sources().records.contains_key(name)
    }

    /// Whether the file or a record has this name, even as a removed user.
    pub(crate) fn knows(&self, name: &str) -> bool {
        self.has_record(name) || self.file().permissions_of(name).is_some()
    }

    pub(crate) fn token_count(&self, name: &str) -> usize {
        self.in_effect().users_file.tokens_of(name).count()
    }

    pub(super) fn file(&self) -> Arc<UsersFile> {
        Arc::clone(&os::lock(&self.sources).file)
    }

    /// The users in effect, without secrets and hashes.
    pub(crate) fn listing(&self) -> UserList {
        let users = Arc::clone(&self.in_effect().users_file);
        let records = os::lock(&self.sources).records.clone();
        let local_source = if self.has_file() { "file" } else { "default" };
        let rows = users.entries().map(|(name, permissions)| ListedUser {
            username: name.to_owned(),
            perms: permissions.names(),
            tokens: users.tokens_of(name).count(),
            source: if records.contains_key(name) { "cluster" } else { local_source }.to_owned(),
        });
        let removed =
            records.iter().filter(|(_, record)| record.is_removed).map(|(name, _)| name.clone());
        UserList { users: rows.collect(), removed: removed.collect() }
    }

    /// Whether all passwords are plain text, in which case [`Self::digests`] could be used to
    /// confirm a guess. The salt of any hashed password prevents that.
    pub(crate) fn has_only_plain_passwords(&self) -> bool {
        self.in_effect().users_file.decoy.as_ref().is_some_and(|decoy| decoy.scheme().is_none())
    }

    /// A digest of all names, one of all permissions, and one of all passwords and tokens.
    pub(crate) fn digests(&self) -> [String; 3] {
        let loaded = self.in_effect();
        let compute = || {
            let users = &loaded.users_file;
            let [mut names, mut granted, mut secrets] = <[Sha256; 3]>::default();
            for (name, permissions) in users.entries() {
                names.update(format!("{name:?}"));
                granted.update(format!("{:?}", permissions.names()));
                let user = users.find(name.as_bytes());
                secrets.update(user.map(|(_, entry)| entry.password.proof()).unwrap_or_default());
                users.tokens_of(name).for_each(|hash| secrets.update(hash));
            }
            [names, granted, secrets].map(|hasher| hex::encode(&hasher.finalize()))
        };
        loaded.digests.get_or_init(compute).clone()
    }

    /// Prepares the users of this node's file for import. Each plain password costs a slow hash.
    pub(crate) fn file_import(&self) -> Result<UsersImport, UserError> {
        let mut known: ClusterUsers = os::lock(&self.sources).cluster.get().all();
        if self.has_file() {
            let file = self.file();
            let users = file.overridden_by(&known);
            known.retain(|name, _| agrees(name, &file, &users));
            UsersImport::from_file(&file, &known)
        } else {
            Ok(UsersImport::default())
        }
    }

    /// Does the slow part of a change, and returns a function that applies it to the cluster state.
    /// A user from this node's file keeps everything that the change does not affect.
    pub(crate) fn prepare(
        &self,
        name: &str,
        change: &UserChange,
    ) -> Result<impl Fn(&mut ClusterState) -> Result<(), UserError>, UserError> {
        let file = self.file();
        let file_entry = match change {
            UserChange::Add { .. } | UserChange::Remove => None,
            _ if self.has_record(name) => None,
            _ => ClusterUser::from_file(&file, name)?,
        };
        Ok(move |state: &mut ClusterState| change.apply(name, &file, file_entry.as_ref(), state))
    }
}

/// Whether the file's entry for this name matches the user that is in effect.
fn agrees(name: &str, file: &UsersFile, in_effect: &UsersFile) -> bool {
    let both = file.find(name.as_bytes()).zip(in_effect.find(name.as_bytes()));
    file.permissions_of(name) == in_effect.permissions_of(name)
        && file.tokens_of(name).eq(in_effect.tokens_of(name))
        && both
            .is_none_or(|((_, entry), (_, user))| is_same_password(&entry.password, &user.password))
}

/// Whether a password from the file is the one in effect. A plain password is verified against the
/// hash in effect, unless that hash needs too much memory.
pub(super) fn is_same_password(in_file: &StoredPassword, in_effect: &StoredPassword) -> bool {
    match in_file {
        StoredPassword::Plain(text) if in_effect.fits_any_budget() => {
            in_effect.verify(text.as_bytes(), &DigestKey::new()) == Ok(true)
        }
        _ => in_file == in_effect,
    }
}
