//! Parses and validates the users file (`-auth`). The format is rqlite's, with stricter validation.
//!
//! Like rqlite, the parser accepts field names in any case, missing or `null` `perms`, repeated
//! permissions and a password for `*`. It rejects anything that could yield unintended rights or
//! users. Entries inherit no fields from each other.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::{File, Metadata};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};

use super::password::{BadPassword, Scheme, StoredPassword};
use super::permission::{Permissions, SETTINGS};
use super::record::{ClusterUser, ClusterUsers};
use crate::common::text::Utf8;
use crate::common::util::hex;

/// File size limit, enough for a hundred thousand users.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The user name that applies to every caller.
pub(crate) const EVERYBODY: &str = "*";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct User {
    pub(super) password: StoredPassword,
    pub(super) permissions: Permissions,
    /// The SHA-256 of each bearer token, in the order of the entry.
    tokens: Vec<[u8; 32]>,
}

/// A set of users: those of a file, or those of a file overridden by the user records in the
/// cluster state.
#[derive(Clone, Debug, Default)]
pub(super) struct UsersFile {
    users: BTreeMap<String, User>,
    /// The user of each bearer token, by the token's SHA-256.
    tokens: BTreeMap<[u8; 32], String>,
    /// Permissions granted without a password.
    pub(super) everybody: Permissions,
    /// Whether `everybody` is only the default of a node without a file, which nobody has chosen.
    pub(super) is_implicit: bool,
    /// The password checked for unknown users, so that rejecting them takes equally long.
    pub(super) decoy: Option<StoredPassword>,
    /// Warnings about content that is valid but probably unintended.
    pub(super) notices: Vec<String>,
}

/// Why a users file is rejected. The message identifies the entry by its position (`place`, counted
/// from 1), and never includes a password.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidUsers {
    #[error("it is not UTF-8: save it in that encoding")]
    NotUtf8,
    #[error("it is empty: it must hold a JSON array of users")]
    Empty,
    #[error("it must be a JSON array of users: [{{..}}, {{..}}]")]
    NoArray,
    #[error("it is not JSON: {0}")]
    NotJson(#[from] serde_json::Error),
    /// An invalid entry, identified only by its position (`place`) in the file.
    #[error("entry {place}: {reason}")]
    UserEntry { place: usize, reason: InvalidUser },
    /// An invalid entry whose user name is known.
    #[error("entry {place} (user {name:?}): {reason}")]
    User { place: usize, name: String, reason: InvalidUser },
}

#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidUser {
    #[error("it is not an object")]
    NoObject,
    #[error("it is not JSON")]
    NotJson,
    #[error("there is no field {0:?}: the fields are username, password, perms and tokens")]
    UnknownField(String),
    #[error("it has the field {0:?} twice")]
    SameField(String),
    #[error("it has no {0}")]
    Missing(&'static str),
    /// The field is not a string.
    #[error("its {0} is not a string")]
    NoText(&'static str),
    #[error("its username is empty")]
    EmptyName,
    #[error("an earlier entry has the same user")]
    SameUser,
    #[error("its password cannot be used: {0}")]
    Password(#[from] BadPassword),
    /// The field `tokens` is malformed.
    #[error("its tokens are not an array of SHA-256 hashes, each of 64 hex digits")]
    NoTokens,
    #[error("a token must belong to one user with a name")]
    SharedToken,
    /// The field `perms` is malformed.
    #[error("its perms are not an array of names")]
    NoPermissions,
    #[error(
        "user {user:?} has no permission {name:?}: valid permissions are {}",
        Permissions::listed()
    )]
    UnknownPermission { user: String, name: String },
}

#[derive(Debug, thiserror::Error)]
pub(super) enum UsersFileError {
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, io::Error),
    #[error("{0} exceeds the limit of {FILE_BYTES_MAX} bytes for a users file")]
    TooLong(PathBuf),
    #[error("{0}: {1}")]
    Content(PathBuf, InvalidUsers),
}

pub(super) fn read_file(path: &Path) -> Result<(UsersFile, Metadata), UsersFileError> {
    let failed = |error| UsersFileError::Read(path.to_owned(), error);
    let file = File::open(path).map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    let mut bytes = Vec::new();
    Utf8::new(file.take(FILE_BYTES_MAX + 1)).read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(UsersFileError::TooLong(path.to_owned()));
    }
    let users_file =
        UsersFile::read(&bytes).map_err(|error| UsersFileError::Content(path.to_owned(), error))?;
    Ok((users_file, metadata))
}

impl UsersFile {
    /// Parses a users file.
    pub(super) fn read(bytes: &[u8]) -> Result<Self, InvalidUsers> {
        let text = str::from_utf8(bytes).map_err(|_| InvalidUsers::NotUtf8)?;
        match text.trim_ascii_start().chars().next() {
            None => return Err(InvalidUsers::Empty),
            Some('[') => {}
            Some(_) => return Err(InvalidUsers::NoArray),
        }
        let entries: Vec<&RawValue> = serde_json::from_str(text)?;
        let mut users_file = Self::default();
        let mut names = BTreeSet::new();
        for (position, entry) in (1..).zip(entries) {
            let entry = UserEntry::read(entry)
                .map_err(|error| InvalidUsers::UserEntry { place: position, reason: error })?;
            let name = entry.name.clone();
            let user_error =
                |error| InvalidUsers::User { place: position, name: name.clone(), reason: error };
            if !names.insert(name.clone()) {
                return Err(user_error(InvalidUser::SameUser));
            }
            users_file.add(entry).map_err(user_error)?;
        }
        users_file.decoy = users_file.pick_decoy();
        if names.is_empty() {
            users_file.notices.push("it names no user: nobody may do anything".to_owned());
        }
        Ok(users_file)
    }

    fn add(&mut self, entry: UserEntry) -> Result<(), InvalidUser> {
        let UserEntry { name, password, tokens, permissions } = entry;
        for &hash in &tokens {
            if self.tokens.insert(hash, name.clone()).is_some() || name == EVERYBODY {
                return Err(InvalidUser::SharedToken);
            }
        }
        if name == EVERYBODY {
            self.everybody = permissions;
            return Ok(());
        }
        let text = password.ok_or(InvalidUser::Missing("password"))?;
        let password = StoredPassword::read(&text)?;
        if name.contains(':') {
            self.notices.push(format!("user {name:?} can never log in: its name contains a colon"));
        }
        if name.trim() != name || name.contains(char::is_control) {
            self.notices.push(format!(
                "user {name:?} has blanks around its name or control characters in it, and logs in only \
                 with them"
            ));
        }
        self.users.insert(name, User { password, permissions, tokens });
        Ok(())
    }

    /// The users of a node without a file: `*` has all permissions.
    pub(super) fn allow_all() -> Self {
        Self { everybody: Permissions::ALL, is_implicit: true, ..Self::default() }
    }

    /// Whether nobody has defined a user, not even `*`.
    pub(super) fn is_open(&self) -> bool {
        self.is_implicit && self.users.is_empty()
    }

    /// The permissions that a user has in addition to their own. The implicit `*` adds none,
    /// because it would make a user's own permissions meaningless.
    pub(super) fn shared(&self) -> Permissions {
        if self.is_implicit { Permissions::default() } else { self.everybody }
    }

    /// Whether a user, or `*`, can change users and settings.
    pub(super) fn has_administrator(&self) -> bool {
        self.entries().any(|(_, granted)| granted.covers(SETTINGS))
    }

    /// Returns a copy with the cluster's users. If this file also has one of their names, the
    /// record counts, so that an outdated file cannot undo a command.
    pub(super) fn overridden_by(&self, records: &ClusterUsers) -> Self {
        let mut merged = self.clone();
        if self.is_implicit && records.contains_key(EVERYBODY) {
            merged = Self::default();
        }
        let is_claimed = |name: &str| records.get(name).is_some_and(ClusterUser::claims_name);
        merged.users.retain(|name, _| !is_claimed(name));
        merged.tokens.retain(|_, name| !is_claimed(name));
        if is_claimed(EVERYBODY) {
            merged.everybody = Permissions::default();
        }
        for (name, record) in records.iter().filter(|(_, record)| !record.is_removed) {
            // A later release may store permissions and hashes that this one does not know. They
            // grant nothing here.
            let known = record.perms.iter().filter_map(|perm| Permissions::from_name(perm));
            let permissions = known.fold(Permissions::default(), Permissions::union);
            if name == EVERYBODY {
                merged.everybody = permissions;
            } else if let Some(password) = StoredPassword::from_record(&record.password) {
                let tokens: Vec<_> =
                    record.tokens.iter().filter_map(|token| hex::sha256(token)).collect();
                merged.tokens.extend(tokens.iter().map(|hash| (*hash, name.clone())));
                merged.users.insert(name.clone(), User { password, permissions, tokens });
            }
        }
        merged.decoy = merged.pick_decoy();
        merged
    }

    /// Iterates over each name with its own permissions. `*` is included only if it has any.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&str, Permissions)> {
        let everybody = self.permissions_of(EVERYBODY).map(|granted| (EVERYBODY, granted));
        let users = self.users.iter().map(|(name, user)| (name.as_str(), user.permissions));
        everybody.into_iter().chain(users)
    }

    pub(super) fn permissions_of(&self, name: &str) -> Option<Permissions> {
        if name == EVERYBODY && self.everybody != Permissions::default() {
            return Some(self.everybody);
        }
        self.users.get(name).map(|user| user.permissions)
    }

    pub(super) fn tokens_of(&self, name: &str) -> impl Iterator<Item = &[u8; 32]> {
        self.users.get(name).into_iter().flat_map(|user| &user.tokens)
    }

    pub(super) fn has_token(&self, hash: &[u8; 32]) -> bool {
        self.tokens.contains_key(hash)
    }

    /// Whether both sets have the same entry for this name, or both have none.
    pub(super) fn has_same_entry(&self, name: &str, other: &Self) -> bool {
        self.users.get(name) == other.users.get(name)
            && self.permissions_of(name) == other.permissions_of(name)
    }

    /// Picks the decoy from the most common hash scheme. It is plain text only if nothing is
    /// hashed, because a fast check would reveal that a user does not exist.
    fn pick_decoy(&self) -> Option<StoredPassword> {
        let mut counts: BTreeMap<Option<Scheme>, (usize, &StoredPassword)> = BTreeMap::new();
        for user in self.users.values() {
            counts.entry(user.password.scheme()).or_insert((0, &user.password)).0 += 1;
        }
        let plain = counts.remove(&None);
        let hashed = counts.into_values().max_by_key(|(count, _)| *count);
        hashed.or(plain).map(|(_, stored)| stored.clone())
    }

    /// Looks up a user. Never matches `*`.
    pub(super) fn find(&self, name: &[u8]) -> Option<(&str, &User)> {
        let name = str::from_utf8(name).ok()?;
        self.users.get_key_value(name).map(|(name, user)| (name.as_str(), user))
    }

    /// Looks up the user of a bearer token. The lookup's timing can reveal only something about the
    /// token's hash, not about the token.
    pub(super) fn owner_of(&self, token: &[u8]) -> Option<(&str, &User)> {
        self.find(self.tokens.get(Sha256::digest(token).as_slice())?.as_bytes())
    }

    /// The number of users, excluding `*`.
    pub(super) fn len(&self) -> usize {
        self.users.len()
    }

    /// The most memory that checking one of the passwords takes.
    pub(super) fn hash_bytes(&self) -> u64 {
        self.users.values().map(|user| user.password.memory_bytes()).max().unwrap_or(0)
    }

    /// Whether any password is stored as plain text.
    pub(super) fn holds_plain(&self) -> bool {
        self.users.values().any(|user| user.password.scheme().is_none())
    }
}

/// One element of the file's JSON array.
struct UserEntry {
    name: String,
    password: Option<String>,
    tokens: Vec<[u8; 32]>,
    permissions: Permissions,
}

impl UserEntry {
    fn read(raw: &RawValue) -> Result<Self, InvalidUser> {
        if !raw.get().starts_with('{') {
            return Err(InvalidUser::NoObject);
        }
        let fields = raw.deserialize_map(FieldsVisitor).map_err(|_| InvalidUser::NotJson)?;
        let (mut name, mut password, mut permissions, mut tokens) = (None, None, None, None);
        for (field, value) in fields {
            let is_first = match field.to_ascii_lowercase().as_str() {
                "username" => name.replace(text(value, "username")?).is_none(),
                "password" => password.replace(text(value, "password")?).is_none(),
                "perms" => permissions.replace(names(value)?).is_none(),
                "tokens" => tokens.replace(hashes(value)?).is_none(),
                _ => return Err(InvalidUser::UnknownField(field)),
            };
            if !is_first {
                return Err(InvalidUser::SameField(field));
            }
        }
        let name = name.ok_or(InvalidUser::Missing("username"))?;
        if name.is_empty() {
            return Err(InvalidUser::EmptyName);
        }
        let mut allowed = Permissions::default();
        for permission in permissions.unwrap_or_default() {
            let Some(parsed) = Permissions::from_name(&permission) else {
                return Err(InvalidUser::UnknownPermission { user: name, name: permission });
            };
            allowed = allowed.union(parsed);
        }
        Ok(Self { name, password, tokens: tokens.unwrap_or_default(), permissions: allowed })
    }
}

fn text(value: Value, field: &'static str) -> Result<String, InvalidUser> {
    if let Value::String(text) = value { Ok(text) } else { Err(InvalidUser::NoText(field)) }
}

fn names(value: Value) -> Result<Vec<String>, InvalidUser> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::Array(values) => values.into_iter().map(|value| text(value, "permission")).collect(),
        _ => Err(InvalidUser::NoPermissions),
    }
}

fn hashes(value: Value) -> Result<Vec<[u8; 32]>, InvalidUser> {
    let hashes = names(value).ok().and_then(|texts| {
        texts.iter().map(|text| hex::sha256(&text.to_ascii_lowercase())).collect()
    });
    hashes.ok_or(InvalidUser::NoTokens)
}

/// Reads an object's fields in order, including duplicates.
struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Vec<(String, Value)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::auth::{Needed, Permission};

    fn allows(users_file: &UsersFile, name: &str, permission: Permission) -> bool {
        let user = users_file.find(name.as_bytes());
        user.is_some_and(|(_, user)| user.permissions.covers(Needed::All(&[permission])))
    }

    #[test]
    fn rqlite_file_is_read_and_entries_inherit_nothing() {
        let users_file = UsersFile::read(
            br#" [
              {"username": "bob", "password": "s1", "perms": ["all"]},
              {"Username": "mary", "PASSWORD": "s1", "perms": ["query", "query", "backup"]},
              {"username": "none", "password": "s1"},
              {"username": "null", "password": "s1", "perms": null},
              {"username": "a:b", "password": "s1", "perms": []},
              {"username": "*", "password": "ignored", "perms": ["status", "ready"]}
            ] "#,
        )
        .unwrap();
        assert_eq!((users_file.len(), users_file.holds_plain()), (5, true));
        assert!(allows(&users_file, "bob", Permission::Load));
        assert!(allows(&users_file, "mary", Permission::Backup));
        assert!(!allows(&users_file, "mary", Permission::Execute));
        for nobody in ["none", "null", "a:b", "*", "", "Bob"] {
            assert!(!allows(&users_file, nobody, Permission::Query), "{nobody}");
        }
        assert!(users_file.everybody.covers(Needed::All(&[Permission::Status, Permission::Ready])));
        assert!(!users_file.everybody.covers(Needed::All(&[Permission::Query])));
        assert_eq!(users_file.notices.len(), 1, "the colon");
        assert_eq!(UsersFile::read(b"[]").unwrap().notices.len(), 1, "nobody");
    }

    #[test]
    fn error_for_invalid_file_identifies_the_entry() {
        let good = r#"{"username":"a","password":"hunter2","perms":["all"]}"#;
        for (entry, expected) in [
            (r#"{"username":"b"}"#, "entry 2 (user \"b\"): it has no password"),
            (r#"{"username":"b","password":""}"#, "(user \"b\"): its password cannot be used"),
            (r#"{"username":"b","password":"$2b$x"}"#, "bcrypt hash is damaged"),
            (r#"{"username":"b","password":7}"#, "entry 2: its password is not a string"),
            (r#"{"username":"a","password":"hunter2"}"#, "an earlier entry has the same user"),
            (r#"{"username":"","password":"hunter2"}"#, "entry 2: its username is empty"),
            (r#"{"password":"hunter2"}"#, "entry 2: it has no username"),
            (r#"{"username":"b","password":"hunter2","perms":["exec"]}"#, "no permission \"exec\""),
            (r#"{"username":"b","password":"hunter2","perms":"all"}"#, "not an array of names"),
            (r#"{"username":"b","password":"hunter2","perms":[1]}"#, "permission is not a string"),
            (r#"{"username":"b","password":"hunter2","roles":[]}"#, "there is no field \"roles\""),
            (r#"{"username":"b","password":"hunter2","Password":"x"}"#, "\"Password\" twice"),
            (r#"{"username":"*"},{"username":"*","perms":[]}"#, "entry 3 (user \"*\")"),
            ("\"hunter2\"", "entry 2: it is not an object"),
            ("{", "it is not JSON"),
        ] {
            let message =
                UsersFile::read(format!("[{good},{entry}]").as_bytes()).unwrap_err().to_string();
            assert!(
                message.contains(expected) && !message.contains("hunter2"),
                "{entry}: {message}"
            );
        }
        for text in ["", " \n", "{}", "null", "\"hunter2\"", "[", "[] []", "\u{feff}[]"] {
            let message = UsersFile::read(text.as_bytes()).unwrap_err().to_string();
            assert!(
                message.starts_with("it ") && !message.contains("hunter2"),
                "{text}: {message}"
            );
        }
        assert!(UsersFile::read(b"[\"\xff\"]").is_err());
    }
}
