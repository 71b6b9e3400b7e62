//! Exports users to an encrypted backup target, and restores them from there into a new cluster.
//!
//! A target stores the cluster's user records and, separately, the users from the node's users
//! file. A restore adds both to the new cluster as records, unless its own file defines the name.
//! It must not lock out the new cluster's own administrators and nodes, or bring back a user whom
//! the operator has deleted from the file.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize as _;
use serde_json::{Value, json};

use super::password::StoredPassword;
use super::permission::SETTINGS;
use super::record::{ClusterUser, UserError, check_administrator};
use super::sources::is_same_password;
use super::users::Users;
use super::users_file::{EVERYBODY, UsersFile};
use crate::common::os;
use crate::common::settings::ClusterState;

const NO_ADMINISTRATOR: &str = "users: left out, because none of them is an administrator. To \
    restore them, first run: quorlite users add NAME --perms all";

/// Records of users in JSON, by name.
type StoredUsers = BTreeMap<String, Value>;

impl Users {
    /// Returns a value that changes whenever the users file is reloaded.
    pub(crate) fn file_version(&self) -> Duration {
        os::lock(&self.sources).loaded
    }

    /// Returns the file's users as records to store at a target. Each plain password costs a slow
    /// hash.
    pub(crate) fn stored_file_users(&self) -> StoredUsers {
        let (file, mut stored) = (self.file(), StoredUsers::new());
        for (name, _) in file.entries().filter(|(name, _)| *name != EVERYBODY) {
            match ClusterUser::from_file(&file, name) {
                Ok(user) => stored.extend(user.map(|user| (name.to_owned(), json!(user)))),
                Err(error) => log::warn!("the backups do not hold the user {name:?}: {error}"),
            }
        }
        // A node without a file allows everything. Store a record for `*` to prevent that only if
        // an administrator would remain, because the passwords that `init` generated are lost with
        // their hosts.
        let has_administrator =
            file.entries().any(|(name, granted)| name != EVERYBODY && granted.covers(SETTINGS));
        if self.has_handwritten_file() && has_administrator {
            stored.insert(EVERYBODY.to_owned(), json!(health_check_record(&file)));
        }
        stored
    }

    /// Adds the users of a lost cluster, and returns a line of report for each. `records` are its
    /// records and `old_file_users` the users from its file. This cluster keeps its own records
    /// and the users in its own file.
    pub(crate) fn restore(
        &self,
        records: &StoredUsers,
        old_file_users: &StoredUsers,
        state: &mut ClusterState,
    ) -> Result<Vec<String>, UserError> {
        let (file, mut lines) = (self.file(), Vec::new());
        let (before, unchanged) = (file.overridden_by(&state.all()), state.clone());
        // A record that has left its name to the file does not hide the file's user.
        let is_record = |name: &String| {
            let record = records.get(name).map(ClusterUser::deserialize);
            record.is_some_and(|record| {
                !old_file_users.contains_key(name)
                    || record.ok().is_none_or(|user| user.claims_name())
            })
        };
        let from_file = old_file_users.iter().filter(|(name, _)| !is_record(name));
        for (name, user) in records.iter().filter(|(name, _)| is_record(name)).chain(from_file) {
            let user = ClusterUser::deserialize(user).map_err(|_| UserError::BadHash)?;
            user.check(name)?;
            let local = file.find(name.as_bytes()).map(|(_, entry)| entry);
            let is_record = is_record(name);
            if name == EVERYBODY && !is_record && self.has_file() {
                continue;
            }
            // The operator may have deleted the user from the file, and a restore must not undo
            // that.
            if local.is_none() && !is_record && self.has_handwritten_file() {
                lines.push(format!(
                    "user {name:?}: left out, because it is not in this node's -auth file"
                ));
                continue;
            }
            // Earlier releases let a record override the file's entry. Such a record also overrides
            // an entry here that has the same password, which would otherwise be valid again.
            let is_in_file = local.is_some_and(|entry| {
                !(is_record && had_password(old_file_users.get(name), &entry.password))
            });
            let is_kept = is_in_file || state.get::<ClusterUser>(name).is_some();
            let result = if is_kept && user.is_removed {
                "stays as it is here, although it was removed there".to_owned()
            } else if is_kept {
                "stays as it is here, with this cluster's password".to_owned()
            } else if user.is_removed && name == EVERYBODY {
                "removed, so every client must log in".to_owned()
            } else if user.is_removed {
                "stays removed".to_owned()
            } else {
                format!("permissions {}; tokens: {}", user.perms.join(","), user.tokens.len())
            };
            if !is_kept {
                state.put(name, &user);
            }
            lines.push(format!("user {name:?}: {result}"));
        }
        let has_users = state.all::<ClusterUser>().values().any(|user| !user.is_removed);
        if has_users && !self.has_file() && state.get::<ClusterUser>(EVERYBODY).is_none() {
            state.put(EVERYBODY, &ClusterUser::left_to_file());
            lines.push(format!("user {EVERYBODY:?}: removed, so every client must log in"));
        }
        if check_administrator(EVERYBODY, &before, &file.overridden_by(&state.all())).is_err() {
            *state = unchanged;
            return Ok(vec![NO_ADMINISTRATOR.to_owned()]);
        }
        Ok(lines)
    }
}

/// Reduces the file's user `*` to the permissions for health checks. The restored record will
/// override every later file, so the operator could not otherwise revoke access to the data by
/// editing the file.
fn health_check_record(file: &UsersFile) -> ClusterUser {
    let everybody = ClusterUser::from_file(file, EVERYBODY).ok().flatten();
    let mut everybody = everybody.unwrap_or_default();
    everybody.perms.retain(|name| name == "ready" || name == "status");
    if everybody.perms.is_empty() { ClusterUser::removed() } else { everybody }
}

fn had_password(old: Option<&Value>, password: &StoredPassword) -> bool {
    let old = old.and_then(|value| ClusterUser::deserialize(value).ok());
    let old = old.and_then(|user| StoredPassword::from_record(&user.password));
    old.is_some_and(|old| is_same_password(password, &old))
}
