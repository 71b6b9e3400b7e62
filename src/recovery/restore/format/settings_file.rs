//! The file in which a target stores a cluster's settings, so that a restore can bring back what is
//! not part of the database.
//!
//! Each cluster has a separate file, so a new cluster cannot overwrite the settings of a lost one.
//! `choosing::settings` chooses the right file for a restore.
//!
//! The file begins with a line of JSON that holds no secret, and a line with its CRC-32C. Every
//! reader can therefore tell whether the data needs a login. At an encrypted target, the complete
//! settings follow as an age file. Before release 0.8.0, that age file was all there was.
//!
//! Note that age does not authenticate the sender: anyone who can write to the target and knows the
//! public key can create such a file.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::source_settings::SourceSettings;
use crate::common::auth::AnonymousAccess;
use crate::common::encrypt::{self, DecryptionError};
use crate::common::settings::{NamedValues, STATE_BYTES_MAX, Setting};
use crate::common::util::advice::{Advice, advice};
use crate::common::util::streams;
use crate::engine::files::lineage::{Ancestor, Lineage};
use crate::migrate;
use crate::recovery::restore::reading::location::TargetLocation;
use crate::recovery::restore::reading::store::{ArchiveError, ArchiveStore};

pub(crate) const SETTINGS_FORMAT: u64 = 2;

/// The format that had no unencrypted part, and did not record `anonymous` and `safeguards`.
const ENCRYPTED_FORMAT: u64 = 1;

/// Limit on the file. It is enough for the cluster state plus a large users file.
pub(in crate::recovery::restore) const BYTES_MAX: u64 = 16 * STATE_BYTES_MAX as u64;

/// The message for a new cluster after a restore that has found no settings.
pub(crate) const NO_SETTINGS: &str = "users, named settings, -fk and backup targets were not \
    restored, because the target holds none. Set them again";

/// The message for a cluster that has loaded tables whose foreign keys it does not enforce.
pub(crate) const FOREIGN_KEYS_ARE_OFF: &str = "the tables have foreign keys, but this cluster does \
    not enforce them, so no DELETE cascades. If you rely on them, run: quorlite settings set fk true";

/// Whether a reader has obtained the users, keys and targets.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) enum StoredSecrets {
    /// The target is not encrypted.
    #[default]
    Absent,
    /// None of the reader's keys decrypts them. Holds the message.
    Locked(String),
    Read,
}

/// The content of the file. It includes password hashes, keys and the credentials of buckets.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StoredSettings {
    pub(crate) version: u64,
    pub(crate) cluster: String,
    /// The Raft index of these settings. It orders the files of one cluster at several targets.
    pub(crate) entry: u64,
    pub(crate) unix_ms: i64,
    pub(crate) foreign_keys: bool,
    /// What the cluster allowed without a login. A restore must not allow more.
    pub(crate) anonymous: AnonymousAccess,
    /// The retention of the target that holds this file.
    pub(crate) safeguards: Option<Value>,
    /// The users in the cluster state, including the records of removed users.
    pub(crate) users: BTreeMap<String, Value>,
    /// The users in the leader's users file.
    pub(crate) file_users: BTreeMap<String, Value>,
    /// The named settings.
    pub(crate) values: NamedValues,
    /// The configurations of the backup targets.
    pub(crate) targets: Vec<Value>,
    /// The keys of the certificate authorities that clients may trust, the cluster's own last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) authorities: Vec<String>,
    #[serde(skip)]
    pub(crate) secrets: StoredSecrets,
    /// Whether the restored data is that of a protected file, which has no users.
    #[serde(skip)]
    pub(crate) is_protected_file: bool,
}

impl StoredSettings {
    /// Stands in for settings that cannot be read, and so may have required a login.
    pub(crate) fn unreadable() -> Self {
        Self { anonymous: AnonymousAccess::None, ..Self::default() }
    }

    /// The part that may be stored unencrypted.
    fn without_secrets(&self) -> Self {
        let mut values = self.values.clone();
        values.remove(Setting::CDC.name);
        Self {
            version: self.version,
            cluster: self.cluster.clone(),
            entry: self.entry,
            unix_ms: self.unix_ms,
            foreign_keys: self.foreign_keys,
            anonymous: self.anonymous,
            safeguards: self.safeguards.clone(),
            values,
            ..Self::default()
        }
    }

    pub(crate) fn remove(store: &ArchiveStore, cluster: &str) -> Result<(), ArchiveError> {
        store.edit().remove_list(&file_name(cluster))
    }

    /// Stores the settings, and returns the checksum of the stored file.
    pub(crate) fn write(&self, store: &ArchiveStore) -> Result<u32, ArchiveError> {
        let line = json!(self.without_secrets()).to_string();
        let mut bytes = format!("{line}\n{}\n", line_checksum(line.as_bytes())).into_bytes();
        if let Some(recipients) = &store.keys.recipients {
            let all = json!(self).to_string();
            bytes.extend(streams::read_prefix(recipients.encrypt(all.as_bytes())?, u64::MAX)?);
        }
        store.edit().upload(&store.path(&file_name(&self.cluster)), &mut bytes.as_slice())?;
        Ok(crc32c::crc32c(&bytes))
    }

    /// The cluster whose data a restore with this `ancestry` loads.
    pub(crate) fn cluster_of(ancestry: &Lineage) -> Option<&str> {
        let Ancestor::TermRange(cluster, _) = ancestry.ancestors.first()? else { return None };
        Some(cluster)
    }

    /// Returns the `later` settings. If their target is unencrypted, or their key is missing while
    /// the cluster is the same, the secrets are taken from `self`.
    pub(in crate::recovery::restore) fn followed_by(self, later: Self) -> Self {
        let lacks_secrets = match later.secrets {
            StoredSecrets::Absent => self.secrets != StoredSecrets::Absent,
            StoredSecrets::Locked(_) => {
                self.secrets == StoredSecrets::Read && self.cluster == later.cluster
            }
            StoredSecrets::Read => false,
        };
        if !lacks_secrets {
            return later;
        }
        let Self { foreign_keys, anonymous, mut values, .. } = later;
        values.extend(self.values.clone().remove_entry(Setting::CDC.name));
        Self { foreign_keys, anonymous, values, ..self }
    }

    /// Decodes the file of `cluster`, with the keys of `location`. `path` is for messages.
    pub(in crate::recovery::restore) fn decode(
        bytes: &[u8],
        cluster: &str,
        location: &TargetLocation,
        path: &str,
    ) -> Result<Option<Self>, ArchiveError> {
        let damaged = || ArchiveError::Damaged(format!("{path} is damaged, or of a later release"));
        let (public, encrypted) = Self::split(bytes).ok_or_else(damaged)?;
        let decrypted = (!encrypted.is_empty()).then(|| Self::decrypt(location, encrypted, path));
        let settings = match (decrypted, public) {
            (None, public) => public,
            (Some(Ok(all)), _) => all,
            (Some(Err(reason)), Some(public)) => {
                Some(Self { secrets: StoredSecrets::Locked(reason), ..public })
            }
            (Some(Err(reason)), None) if location.has_keys() => {
                return Err(ArchiveError::Locked(reason));
            }
            (Some(Err(_)), None) => return Ok(None),
        };
        let is_known = |settings: &Self| {
            (ENCRYPTED_FORMAT..=SETTINGS_FORMAT).contains(&settings.version)
                && settings.cluster == cluster
        };
        settings.filter(is_known).map(Some).ok_or_else(damaged)
    }

    /// Splits a file into its unencrypted settings and its encrypted part, which may be empty.
    /// Returns `None` if it is damaged.
    fn split(bytes: &[u8]) -> Option<(Option<Self>, &[u8])> {
        if encrypt::is_encrypted(bytes) {
            return Some((None, bytes));
        }
        let mut parts = bytes.splitn(3, |byte| *byte == b'\n');
        let (line, checksum, rest) = (parts.next()?, parts.next()?, parts.next()?);
        let public = Self::parse(line).filter(|_| checksum == line_checksum(line).as_bytes())?;
        // Users must not come from a part that can be written without even the public key.
        (rest.is_empty() || encrypt::is_encrypted(rest))
            .then(|| (Some(public.without_secrets()), rest))
    }

    /// Returns `None` if the encrypted part is damaged, and a message if no key decrypts it.
    fn decrypt(
        location: &TargetLocation,
        encrypted: &[u8],
        path: &str,
    ) -> Result<Option<Self>, String> {
        let keys = location.identities().map_err(|error| error.to_string())?;
        let plaintext = match keys.open(encrypted) {
            Ok(plaintext) => streams::read_prefix(plaintext, BYTES_MAX).ok(),
            Err(error @ (DecryptionError::NoIdentity | DecryptionError::WrongIdentity)) => {
                return Err(format!("{path} {error}"));
            }
            Err(_) => None,
        };
        Ok(plaintext.and_then(|bytes| Self::parse(&bytes)).map(|mut all| {
            if all.version == ENCRYPTED_FORMAT {
                all.anonymous = migrate::settings::anonymous_access(&all.users, &all.file_users);
            }
            Self { secrets: StoredSecrets::Read, ..all }
        }))
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    /// Removes the settings that would make a restore drill write to production systems (CDC and
    /// backup targets), and returns advice on all that a restore leaves out. `source` holds the
    /// client's options for the target and the key.
    pub(crate) fn take_outputs(&mut self, source: &Advice) -> Vec<String> {
        let mut advice = Vec::new();
        let had_users = self.anonymous != AnonymousAccess::All && !self.is_protected_file;
        if self.secrets == StoredSecrets::Absent && had_users {
            let text = "users were not restored, because only an encrypted target stores them. \
                        Create them again with quorlite users add";
            advice.push(text.to_owned());
        }
        if self.values.remove(Setting::CDC.name).is_some() {
            let text = "a restore does not start CDC. If this is not a drill, run: quorlite \
                        settings set cdc-config FILE";
            advice.push(text.to_owned());
        }
        if !std::mem::take(&mut self.targets).is_empty() {
            advice.push(format!(
                "a restore starts no backups. If the old cluster is gone, run: {}",
                advice!("quorlite backups resume {}", self.cluster).and([source.clone()])
            ));
        }
        advice
    }

    /// The advice for a cluster that has been written to, and so does not get these settings.
    /// `source` holds the client's options for the target and the key.
    pub(crate) fn advice_if_in_use(&self, source: Advice) -> Option<String> {
        // Without the name of their cluster, no command can find the settings again.
        (!self.is_empty() && !self.cluster.is_empty()).then(|| {
            format!(
                "this cluster is in use, so it keeps its users and settings. To add those of the \
                 backup, run: {}",
                advice!("quorlite settings restore {}", self.cluster).and([source])
            )
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        let has_users = !self.users.is_empty() || !self.file_users.is_empty();
        !has_users && !self.foreign_keys && self.values.is_empty() && self.authorities.is_empty()
    }
}

fn line_checksum(line: &[u8]) -> String {
    format!("{:08x}", crc32c::crc32c(line))
}

pub(in crate::recovery::restore) fn file_name(cluster: &str) -> String {
    format!("{cluster}.settings")
}

impl SourceSettings {
    /// Like [`Self::complete`], but returns only what travels with a file.
    pub(crate) fn with_found(self, found: Result<Option<StoredSettings>, ArchiveError>) -> Self {
        let settings =
            found.map_or_else(|_| Some(StoredSettings::unreadable()), |found| self.complete(found));
        Self {
            is_protected_file: self.is_protected_file,
            ..settings.as_ref().map_or_default(Self::from)
        }
    }

    /// Returns the settings that a restore applies. Those that were `found` at a target are newer,
    /// unless they are only a guess from other clusters. `None` if nothing is known.
    pub(crate) fn complete(self, found: Option<StoredSettings>) -> Option<StoredSettings> {
        if self.is_protected_file {
            let (anonymous, found) = (self.anonymous, found.unwrap_or_default());
            return Some(StoredSettings { anonymous, is_protected_file: true, ..found });
        }
        if self.is_default() || found.as_ref().is_some_and(|found| !found.cluster.is_empty()) {
            return found;
        }
        let anonymous = self.anonymous.min(found.unwrap_or_default().anonymous);
        Some(StoredSettings { anonymous, foreign_keys: self.foreign_keys, ..Default::default() })
    }
}

impl From<&StoredSettings> for SourceSettings {
    fn from(settings: &StoredSettings) -> Self {
        let StoredSettings { anonymous, foreign_keys, is_protected_file, .. } = *settings;
        Self { anonymous, foreign_keys, is_protected_file }
    }
}
