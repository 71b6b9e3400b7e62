//! A user's *record* in the cluster state (the replicated map of users and settings), and the
//! changes that `quorlite users` makes to records. This module does no I/O.
//!
//! A record overrides any entry of the same name in a node's users file. A removed user keeps a
//! record as a tombstone, so that no file can bring the user back. A change is refused if it would
//! remove the last administrator.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::password::{HashError, StoredPassword};
use super::permission::{Permissions, SETTINGS};
use super::users_file::{EVERYBODY, UsersFile};
use crate::common::settings::{ClusterState, Record};
use crate::common::util::hex;

/// The limit for a user name, which is recorded with each write. It is enough for an e-mail
/// address.
const NAME_BYTES_MAX: usize = 128;

/// The records by name.
pub(super) type ClusterUsers = BTreeMap<String, ClusterUser>;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ClusterUser {
    pub(super) is_removed: bool,
    /// The password's hash. It is empty for `*`.
    pub(super) password: String,
    pub(super) perms: Vec<String>,
    /// The SHA-256 of each token in hex digits, the newest last.
    pub(super) tokens: Vec<String>,
}

impl Record for ClusterUser {
    const KIND: &'static str = "user";
}

/// Why the users were not changed. It never quotes a secret or a hash.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UserError {
    #[error(
        "a user name must have 1 to {NAME_BYTES_MAX} bytes, with no colon, control character or \
         surrounding spaces"
    )]
    BadName,
    #[error("there is no permission {0:?}: valid ones are {all}", all = Permissions::listed())]
    UnknownPermission(String),
    #[error("a password's hash must be of bcrypt, or $sha256$ and 64 hex digits for a random one")]
    BadHash,
    #[error("a token's hash must be 64 hex digits of SHA-256, and belong to one user")]
    BadToken,
    #[error(transparent)]
    Hash(#[from] HashError),
    #[error(
        "user * is everybody, and has no password or token: use quorlite users perms '*' PERMS"
    )]
    Everybody,
    #[error("user {0:?} exists: change it with quorlite users password, token or perms")]
    Exists(String),
    #[error(
        "neither the cluster nor the leader's file has a user {0:?}: quorlite users lists them, \
         and quorlite users add makes one"
    )]
    Unknown(String),
    #[error(
        "{0:?} is the last administrator, so nobody could change users afterwards. First run: \
         quorlite users add NAME --perms all"
    )]
    LastAdministrator(String),
}

/// What a command does to one user. Passwords and tokens are hashes.
pub(crate) enum UserChange {
    Add { password: String, perms: Vec<String> },
    Password(String),
    Perms(Vec<String>),
    AddToken(String),
    RevokeTokens { keeps_newest: bool },
    Remove,
}

impl ClusterUser {
    pub(super) fn removed() -> Self {
        Self { is_removed: true, ..Self::default() }
    }

    /// Sets the password hash of a user who has a record. A removed user stays removed.
    pub(crate) fn replace_password(state: &mut ClusterState, name: &str, hash: &str) {
        if let Some(user) = state.get::<Self>(name).filter(|user| !user.is_removed) {
            state.put(name, &Self { password: hash.to_owned(), ..user });
        }
    }

    /// Converts a user's entry in the file to a record, or returns `None` if there is no entry.
    /// This is slow if a plain password must be hashed.
    pub(super) fn from_file(file: &UsersFile, name: &str) -> Result<Option<Self>, UserError> {
        let Some(permissions) = file.permissions_of(name) else { return Ok(None) };
        let password = file.find(name.as_bytes()).map(|(_, user)| user.password.to_record());
        Ok(Some(Self {
            is_removed: false,
            password: password.transpose()?.unwrap_or_default(),
            perms: permissions.names(),
            tokens: file.tokens_of(name).map(|hash| hex::encode(hash)).collect(),
        }))
    }

    pub(super) fn check(&self, name: &str) -> Result<(), UserError> {
        if let Some(unknown) = self.perms.iter().find(|perm| Permissions::from_name(perm).is_none())
        {
            return Err(UserError::UnknownPermission(unknown.clone()));
        }
        if name == EVERYBODY {
            let is_bare = self.password.is_empty() && self.tokens.is_empty();
            return if is_bare { Ok(()) } else { Err(UserError::Everybody) };
        }
        if self.tokens.iter().any(|hash| hex::sha256(hash).is_none()) {
            return Err(UserError::BadToken);
        }
        let is_usable = self.is_removed || StoredPassword::from_record(&self.password).is_some();
        if is_usable { Ok(()) } else { Err(UserError::BadHash) }
    }
}

impl UserChange {
    /// Whether a node that joins as this user would be refused afterwards.
    pub(crate) fn may_stop_joins(&self, is_voter: bool) -> bool {
        let lets_join = |perm: &String| {
            matches!(perm.as_str(), "all" | "join") || !is_voter && perm.starts_with("join-")
        };
        match self {
            Self::Add { .. } | Self::Password(_) | Self::Remove => true,
            Self::Perms(perms) => !perms.iter().any(lets_join),
            Self::AddToken(_) | Self::RevokeTokens { .. } => false,
        }
    }

    /// Applies this change to `state`. `file_entry` is the user's entry in `file` as a record, if
    /// this change needs it.
    pub(super) fn apply(
        &self,
        name: &str,
        file: &UsersFile,
        file_entry: Option<&ClusterUser>,
        state: &mut ClusterState,
    ) -> Result<(), UserError> {
        let before = file.overridden_by(&state.all());
        let old = state.get::<ClusterUser>(name).or_else(|| file_entry.cloned());
        let old = old.filter(|old| !old.is_removed);
        let old = old.or_else(|| (name == EVERYBODY).then(ClusterUser::default));
        let new =
            self.updated_record(name, &before, old.ok_or_else(|| UserError::Unknown(name.into())))?;
        new.check(name)?;
        state.put(name, &new);
        check_administrator(name, &before, &file.overridden_by(&state.all()))
    }

    fn updated_record(
        &self,
        name: &str,
        before: &UsersFile,
        old: Result<ClusterUser, UserError>,
    ) -> Result<ClusterUser, UserError> {
        Ok(match self {
            Self::Add { .. } if !is_name(name) => return Err(UserError::BadName),
            Self::Add { .. } if before.find(name.as_bytes()).is_some() => {
                return Err(UserError::Exists(name.to_owned()));
            }
            Self::Add { password, perms } => ClusterUser {
                password: checked_hash(password)?,
                perms: perms.clone(),
                ..ClusterUser::default()
            },
            Self::Password(hash) => ClusterUser { password: checked_hash(hash)?, ..old? },
            Self::Perms(perms) => ClusterUser { perms: perms.clone(), ..old? },
            Self::AddToken(hash)
                if hex::sha256(hash).is_some_and(|digest| before.has_token(&digest)) =>
            {
                return Err(UserError::BadToken);
            }
            Self::AddToken(hash) => {
                let mut user = old?;
                user.tokens.push(hash.clone());
                user
            }
            Self::RevokeTokens { keeps_newest } => {
                let mut user = old?;
                user.tokens.drain(..user.tokens.len().saturating_sub(usize::from(*keeps_newest)));
                user
            }
            Self::Remove => ClusterUser::removed(),
        })
    }
}

fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.trim() == name
        && !name.contains(|letter: char| letter == ':' || letter.is_control())
}

/// Refuses a hash that a member with a small memory budget could not check.
fn checked_hash(hash: &str) -> Result<String, UserError> {
    let is_small =
        StoredPassword::from_record(hash).is_some_and(|password| password.fits_any_budget());
    if is_small { Ok(hash.to_owned()) } else { Err(UserError::BadHash) }
}

/// Fails if a change leaves no user who can change the settings, although there was one before.
pub(super) fn check_administrator(
    name: &str,
    before: &UsersFile,
    after: &UsersFile,
) -> Result<(), UserError> {
    let has_admin =
        |users: &UsersFile| users.entries().any(|(_, granted)| granted.covers(SETTINGS));
    if has_admin(before) && !has_admin(after) {
        return Err(UserError::LastAdministrator(name.to_owned()));
    }
    Ok(())
}

/// The users of a node's file, prepared for import into the cluster state. It contains only hashes.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct UsersImport(ClusterUsers);

impl UsersImport {
    /// Converts the users of `file`. `known` are the existing records that agree with the file.
    /// They are reused, because a newly salted hash would not equal theirs.
    pub(super) fn from_file(file: &UsersFile, known: &ClusterUsers) -> Result<Self, UserError> {
        // A file without `*` requires a login, so its import must also require one on nodes without
        // a file.
        let everybody = known.get(EVERYBODY).cloned().unwrap_or_else(ClusterUser::removed);
        let mut records = ClusterUsers::from([(EVERYBODY.to_owned(), everybody)]);
        for (name, _) in file.entries() {
            let record = match known.get(name) {
                Some(record) => Some(record.clone()),
                None => ClusterUser::from_file(file, name)?,
            };
            records.extend(record.map(|record| (name.to_owned(), record)));
        }
        Ok(Self(records))
    }

    /// Adds the users to `state`, and returns each name with its outcome. Existing records are
    /// kept, because an outdated file must not undo a command.
    pub(crate) fn add_to(
        &self,
        state: &mut ClusterState,
    ) -> Result<Vec<(String, &'static str)>, UserError> {
        let mut results = Vec::new();
        for (name, record) in &self.0 {
            let result = if let Some(known) = state.get::<ClusterUser>(name) {
                if known == *record { "kept" } else { "differs" }
            } else {
                record.check(name)?;
                state.put(name, record);
                if record.is_removed { "removed" } else { "added" }
            };
            results.push((name.clone(), result));
        }
        if !results.is_empty() {
            let open = UsersFile::allow_all();
            check_administrator(EVERYBODY, &open, &open.overridden_by(&state.all()))?;
        }
        Ok(results)
    }
}
