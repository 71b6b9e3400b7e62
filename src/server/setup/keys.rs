//! Creates the files that all members of a cluster share (the CA, the users and the join token's
//! secret), and replaces them on one host after `quorlited rekey` or a repeated `join`.
//!
//! New keys are first staged in a single file, and are installed only while no node is running. A
//! kill therefore never leaves a node with a mixture of old and new keys, and no connection that
//! was authenticated with the old keys reaches a process that has the new ones.
//!
//! The staged file is `setup/keys.next`. `setup/retired` has the SHA-256 of each CA that was
//! replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Map, Value, json};

use super::token::{TokenSecret, digest};
use super::{
    ADMIN, AUTHORITY, AUTHORITY_KEY, CERTIFICATE, NODE_NAME, OWNER_PASSWORD, PASSWORD, SECRET,
    SHARED, SetupDir, SetupError, USERS,
};
pub(super) use crate::common::config::remembered::RETIRED;
use crate::common::disk::durable;
use crate::common::disk::lock::DirectoryLock;
use crate::common::util::hex;
use crate::common::{os, tls};

/// The files that the next start installs, as a JSON object.
const NEXT_KEYS: &str = "keys.next";

/// Enough disk space for `NEXT_KEYS` and for installing its files, with a thousand users.
const KEYS_BYTES_MAX: usize = 256 << 10;

/// The users that `init` creates.
pub(super) const FIRST_USERS: [&str; 2] = [ADMIN, "node"];

/// Maps file names to their contents.
pub(super) type SetupFiles = BTreeMap<String, String>;

/// Generates the shared files with a new CA, and these passwords for [`FIRST_USERS`]. The new token
/// secret supersedes `old`.
pub(super) fn new_files(
    [admin, node]: [&str; 2],
    old: Option<TokenSecret>,
) -> Result<SetupFiles, SetupError> {
    let (certificate, key) = tls::new_authority()?;
    let users = format!(
        "[\n  {{\"username\": \"admin\", \"password\": \"{admin}\", \"perms\": [\"all\"]}},\n  \
         {{\"username\": \"node\", \"password\": \"{node}\", \"perms\": [\"join\"]}}\n]\n"
    );
    let files = [
        (AUTHORITY, certificate),
        (AUTHORITY_KEY, key),
        (USERS, users),
        (PASSWORD, format!("{admin}\n")),
        (SECRET, TokenSecret::superseding(old).text()),
    ];
    Ok(files.map(|(name, text)| (name.to_owned(), text)).into())
}

/// The line in [`RETIRED`] for a CA certificate.
pub(super) fn retired_line(authority: &str) -> String {
    hex::encode(&digest(authority)) + "\n"
}

impl SetupDir {
    pub(super) fn has_retired(&self, authority: &[u8; 32]) -> bool {
        self.read(RETIRED).is_ok_and(|all| all.contains(&hex::encode(authority)))
    }

    pub(super) fn has_next_keys(&self) -> bool {
        self.0.join(NEXT_KEYS).exists()
    }

    /// Fails if the disk is too full for new keys, or read-only.
    pub(super) fn check_space_for_keys(&self) -> std::io::Result<()> {
        let trial = durable::TemporaryPath::new(durable::temporary_path(&self.0.join(NEXT_KEYS)));
        os::fs::write(&*trial, vec![0; KEYS_BYTES_MAX]).map_err(|error| durable::at(&trial, &error))
    }

    /// Stages the `given` keys for the next start. Additional users in this host's users file are
    /// kept.
    pub(super) fn store_next_keys(&self, given: &SetupFiles) -> Result<(), SetupError> {
        let mut next = SetupFiles::new();
        for name in SHARED {
            next.insert(name.to_owned(), given.get(name).ok_or(SetupError::NotAMember)?.clone());
        }
        let users = match self.read(USERS) {
            Ok(local) if !local.is_empty() => with_passwords_of(&local, &next[USERS]),
            Err(error @ SetupError::Denied(_)) => return Err(error),
            Ok(_) | Err(_) => next.remove(USERS),
        };
        next.insert(USERS.into(), users.ok_or_else(|| SetupError::BadUsers(self.0.join(USERS)))?);
        let retired =
            self.read(RETIRED).unwrap_or_default() + given.get(RETIRED).map_or("", String::as_str);
        let retired: BTreeSet<_> = retired.split_inclusive('\n').collect();
        next.insert(RETIRED.to_owned(), retired.into_iter().collect());
        Ok(durable::replace(&self.0.join(NEXT_KEYS), json!(next).to_string().as_bytes())?)
    }

    /// Installs the staged keys, if any. Fails while a node runs in the directory.
    pub(in crate::server) fn install_keys(directory: &Path) -> Result<(), SetupError> {
        let Some(setup) = Self::find(directory).filter(Self::has_next_keys) else { return Ok(()) };
        let _lock = DirectoryLock::take(directory).map_err(std::io::Error::other)?;
        let path = setup.0.join(NEXT_KEYS);
        let Some(bytes) = durable::read(&path)? else { return Ok(()) };
        let mut files: SetupFiles = serde_json::from_slice(&bytes).unwrap_or_default();
        let authority = files.remove(AUTHORITY).ok_or(SetupError::DamagedKeys(path.clone()))?;
        files.iter().try_for_each(|(name, text)| setup.write(name, text))?;
        if setup.password_file() == OWNER_PASSWORD {
            setup.use_owner_password()?;
        }
        // Reissue the certificate now, because `certify` does so only when the names change, and no
        // node starts without this file.
        setup.write(CERTIFICATE, &tls::issue(&setup.issuing_keys()?, &[NODE_NAME.into()])?)?;
        setup.certify(&[])?;
        // Write the CA certificate last, because `join` uses it to decide whether a host still
        // needs the keys.
        setup.write(AUTHORITY, &authority)?;
        log::info!("this node has installed the cluster's new keys");
        Ok(durable::remove(&path)?)
    }
}

/// Returns the users file `local`, with the passwords of [`FIRST_USERS`] taken from the file `new`;
/// `None` if either file is invalid.
fn with_passwords_of(local: &str, new: &str) -> Option<String> {
    let read = |text: &str| {
        let users: Vec<Map<String, Value>> =
            serde_json::from_str(text.trim_start_matches('\u{feff}')).ok()?;
        let lower = |(field, value): (String, Value)| (field.to_ascii_lowercase(), value);
        Some(
            users
                .into_iter()
                .map(|fields| fields.into_iter().map(lower).collect::<Value>())
                .collect::<Vec<Value>>(),
        )
    };
    let (mut local, new) = (read(local)?, read(new)?);
    for user in
        local.iter_mut().filter(|entry| FIRST_USERS.iter().any(|name| entry["username"] == *name))
    {
        let same = new.iter().find(|entry| entry["username"] == user["username"]);
        user["password"] =
            same.map_or_else(|| os::random_name().into(), |entry| entry["password"].clone());
    }
    Some(format!("{:#}\n", Value::Array(local)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_users_lose_their_passwords() {
        let local = r#"[{"Username":"admin","PASSWORD":"old","perms":["query"]},
            {"username":"app","password":"kept"}, {"username":"node","password":"old"}]"#;
        let text = with_passwords_of(local, r#"[{"username":"admin","password":"new"}]"#).unwrap();
        let users: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(users[0], json!({"username": "admin", "password": "new", "perms": ["query"]}));
        assert!(users[1]["password"] == "kept" && !text.contains("old"), "{text}");
    }
}
