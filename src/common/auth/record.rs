//! A user's *record* in the cluster state (the replicated map of users and settings), and the
//! changes that `quorlite users` makes to records. This module does no I/O.
//!
//! Each user has one source. A command refuses to change a user of an `-auth` file, and a record
//! claims its name against every file. A removed user keeps a record, so that neither an outdated
//! file nor an older backup can bring the user back. `settings import` moves a file's users into
//! records, and [`UserChange::LeaveToFile`] hands a name back.
//!
//! There is always an administrator: the first user must be one, and the last one stays.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::password::{HashError, StoredPassword};
use super::permission::Permissions;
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
    /// For a removed user: whether a users file may define the name. Release 0.7.0 ignores this
    /// field, and so grants less.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_left_to_file: bool,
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
    #[error("there is no user {0:?}: quorlite users lists them, and quorlite users add makes one")]
    Unknown(String),
    #[error(
        "user {name:?} is defined by the -auth file of node {node}, so change or delete it there. \
         To manage that file's users with commands instead, run this on that node: quorlite \
         settings import"
    )]
    InFile { name: String, node: String },
    #[error(
        "the first user makes every client log in, so it must be an administrator. First run: \
         quorlite users add admin --perms all"
    )]
    FirstIsNoAdministrator,
    #[error(
        "{0:?} is the last administrator, so nobody could change users afterwards. First run: \
         quorlite users add NAME --perms all"
    )]
    LastAdministrator(String),
}

/// What a command does to one user. Passwords and tokens are hashes.
pub(crate) enum UserChange {
    Add {
        password: String,
        perms: Vec<String>,
    },
    Password(String),
    Perms(Vec<String>),
    AddToken(String),
    RevokeTokens {
        keeps_newest: bool,
    },
    Remove,
    /// Removes the cluster's user, and lets the users files define the name.
    LeaveToFile,
}

/// What the members have reported about their users files, for a change to one user.
pub(crate) struct MemberUsers {
    /// The id of a member whose file defines the user.
    pub(crate) defined_by: Option<String>,
    /// Whether a member has no users at all.
    pub(crate) has_open_node: bool,
}

impl ClusterUser {
    pub(super) fn removed() -> Self {
        Self { is_removed: true, ..Self::default() }
    }

    pub(super) fn left_to_file() -> Self {
        Self { is_left_to_file: true, ..Self::removed() }
    }

    /// Whether commands are the source of this user, so that an entry in a file has no effect.
    pub(super) fn claims_name(&self) -> bool {
        !(self.is_removed && self.is_left_to_file)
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
            password: password.transpose()?.unwrap_or_default(),
            perms: permissions.names(),
            tokens: file.tokens_of(name).map(|hash| hex::encode(hash)).collect(),
            ..Self::default()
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
            Self::AddToken(_) | Self::RevokeTokens { .. } | Self::LeaveToFile => false,
        }
    }

    /// Applies this change to `state`. `initial` is the user as `init` has created it, if this
    /// change needs that. Returns whether the change has ended the implicit `*`.
    pub(super) fn apply(
        &self,
        name: &str,
        file: &UsersFile,
        initial: Option<&ClusterUser>,
        members: &MemberUsers,
        state: &mut ClusterState,
    ) -> Result<bool, UserError> {
        let records: ClusterUsers = state.all();
        let before = file.overridden_by(&records);
        let record = records.get(name).filter(|record| record.claims_name());
        if let Some(node) = members.defined_by.clone()
            && record.is_none()
            && !matches!(self, Self::LeaveToFile)
        {
            return Err(UserError::InFile { name: name.to_owned(), node });
        }
        let is_removal = matches!(self, Self::Remove | Self::LeaveToFile);
        let old = record.or(initial).filter(|old| is_removal || !old.is_removed).cloned();
        let exists = name == EVERYBODY || is_removal && members.defined_by.is_some();
        let old = old.or_else(|| exists.then(ClusterUser::default));
        let new =
            self.updated_record(name, &before, old.ok_or_else(|| UserError::Unknown(name.into())))?;
        new.check(name)?;
        state.put(name, &new);
        // The first user ends the implicit `*` in the same change, so that no crash can leave a
        // cluster that has users but requires no login.
        let is_first = matches!(self, Self::Add { .. })
            && (before.is_open() || members.has_open_node)
            && records.iter().all(|(name, record)| record.is_removed && name != EVERYBODY);
        if is_first {
            state.put(EVERYBODY, &ClusterUser::left_to_file());
        }
        let after = file.overridden_by(&state.all());
        if is_first && !after.has_administrator() {
            return Err(UserError::FirstIsNoAdministrator);
        }
        check_administrator(name, &before, &after).map(|()| is_first)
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
            Self::Remove => old.map(|_| ClusterUser::removed())?,
            Self::LeaveToFile => old.map(|_| ClusterUser::left_to_file())?,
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
    if before.has_administrator() && !after.has_administrator() {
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
            let known = state.get::<ClusterUser>(name).filter(ClusterUser::claims_name);
            let result = if let Some(known) = known {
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
