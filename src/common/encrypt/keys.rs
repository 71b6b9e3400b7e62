//! Reads and generates the age keys with which backups are encrypted.
//!
//! A *recipient* is a public key, and an *identity* is the matching secret key. X25519 and
//! post-quantum keys are supported; SSH keys and keys of age plug-ins are recognised only to give a
//! helpful error. Key files have age's format: one key per line, and `#` comments.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use age::secrecy::ExposeSecret as _;
use age::{pq, x25519};

use crate::common::text;

const PUBLIC_PREFIX: &str = "age1";
const POST_QUANTUM_PREFIX: &str = "age1pq1";
const SECRET_PREFIX: &str = "AGE-SECRET-KEY-";

/// The length of a public key that is not post-quantum.
const PUBLIC_LENGTH: usize = 62;

/// The prefixes of SSH keys. Supporting these keys would require RSA, AES and their crates.
const SSH_PREFIXES: [&str; 5] =
    ["ssh-", "sk-ssh-", "ecdsa-sha2-", "-----BEGIN OPENSSH ", "-----BEGIN RSA "];

/// This many characters distinguish a user's public keys, but are too few to encrypt with.
const SHORT_LENGTH: usize = 14;

/// The reason why keys cannot be used. No message contains a secret key.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("cannot read the keys in {}: {error}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
    #[error("there is no recipient: give a public key, which quorlite keygen prints")]
    NoRecipient,
    #[error(
        "{0} is not an age public key, or is mistyped. Specify the whole key, beginning with age1, \
         as printed by quorlite keygen"
    )]
    BadRecipient(String),
    #[error(
        "{0} is a key of {1}, which Quorlite cannot use. Make a key with quorlite keygen. To open a \
         file that is encrypted to this one, use age -d"
    )]
    Foreign(String, &'static str),
    #[error(
        "a secret key was given as a recipient. Specify its public key, which begins with age1 and \
         is in the same file"
    )]
    SecretAsRecipient,
    #[error(
        "post-quantum recipients (age1pq1) and others cannot be mixed, because the weaker key \
         would open the file. Use one kind"
    )]
    Mixed,
    #[error(
        "a secret key was given instead of a file name. Save the key in a file, and specify that \
         file"
    )]
    SecretAsPath,
    #[error(
        "{} holds no secret key. Specify the file that quorlite keygen or age-keygen wrote, with a \
         line that begins with {SECRET_PREFIX}. If a passphrase protects it, open it with age -d",
        .0.display()
    )]
    NoIdentity(PathBuf),
    #[error(
        "the secret key on line {line} of {} is truncated or mistyped. Use another copy of it",
        path.display()
    )]
    BadIdentity { path: PathBuf, line: usize },
    #[error(
        "the key is missing, truncated or mistyped. Use the file that quorlite keygen or \
         age-keygen wrote, with a line that begins with {SECRET_PREFIX}"
    )]
    BadText,
}

/// The public keys that a file is encrypted to. There is at least one.
#[derive(Clone)]
pub(crate) struct Recipients(pub(super) Arc<[AgeKey<dyn age::Recipient + Send + Sync>]>);

/// The secret keys that are tried when a file is decrypted. The default is empty.
#[derive(Clone, Default)]
pub(crate) struct Identities(pub(super) Arc<[AgeKey<dyn age::Identity + Send + Sync>]>);

/// The keys of a backup target.
#[derive(Clone, Default)]
pub(crate) struct EncryptionKeys {
    /// `None` if new files are stored unencrypted.
    pub(crate) recipients: Option<Recipients>,
    pub(crate) identities: Identities,
    /// The operator has explicitly turned encryption off, so unencrypted files may follow encrypted
    /// ones.
    pub(crate) is_turned_off: bool,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the newest files at this target are encrypted, so nothing is uploaded unencrypted. Add \
     \"encrypt\" to the target's file on this machine, or set \"encrypt\": false. In a URL, add \
     recipient=KEY"
)]
pub(crate) struct WasEncrypted;

impl EncryptionKeys {
    /// Fails if unencrypted files would follow encrypted ones although the operator has not
    /// requested that. `was_encrypted` refers to the newest files at the target.
    pub(crate) fn may_follow(&self, was_encrypted: bool) -> Result<(), WasEncrypted> {
        let is_unset = self.recipients.is_none() && !self.is_turned_off;
        if was_encrypted && is_unset { Err(WasEncrypted) } else { Ok(()) }
    }

    /// Whether new files are encrypted but there is no secret key to read them back.
    pub(crate) fn is_missing_identity(&self) -> bool {
        self.recipients.is_some() && self.identities.is_empty()
    }

    /// See [`Recipients::short_names`]. Empty without encryption.
    pub(crate) fn short_names(&self) -> Vec<String> {
        self.recipients.as_ref().map_or_default(Recipients::short_names)
    }
}

/// A public or secret key, together with the text of its public key.
pub(super) struct AgeKey<K: ?Sized> {
    public: String,
    pub(super) key: Box<K>,
}

impl Recipients {
    /// Parses recipients. Each item of `given` is a public key or the path of a file of public
    /// keys.
    pub(crate) fn read(given: &[String]) -> Result<Self, KeyError> {
        let mut keys = Vec::new();
        for item in given.iter().map(|item| item.trim()) {
            if !Path::new(item).is_file() {
                reject_unsupported(item, || "a recipient".to_owned())?;
            }
            let is_key = item.starts_with(PUBLIC_PREFIX) || item.starts_with(SECRET_PREFIX);
            if item.is_empty() || (is_key && !Path::new(item).is_file()) {
                keys.push(recipient(item, || format!("\"{item}\""))?);
                continue;
            }
            for (number, line) in lines(&read(Path::new(item))?) {
                let name = || format!("line {number} of {item}");
                reject_unsupported(line, name)?;
                keys.push(recipient(line, name)?);
            }
        }
        keys.sort_by(|left, right| left.public.cmp(&right.public));
        keys.dedup_by(|left, right| left.public == right.public);
        let is_post_quantum = |key: &AgeKey<_>| key.public.starts_with(POST_QUANTUM_PREFIX);
        let first = keys.first().map(is_post_quantum).ok_or(KeyError::NoRecipient)?;
        if keys.iter().any(|key| is_post_quantum(key) != first) {
            return Err(KeyError::Mixed);
        }
        Ok(Self(keys.into()))
    }

    /// Whether this text has the form of a public key, as opposed to a path.
    pub(crate) fn is_like_key(given: &str) -> bool {
        given.starts_with(PUBLIC_PREFIX) && given.bytes().all(|byte| byte.is_ascii_alphanumeric())
    }

    pub(crate) fn public_keys(&self) -> Vec<&str> {
        self.0.iter().map(|key| key.public.as_str()).collect()
    }

    /// The first characters of each key, sorted. They are safe to store next to the encrypted
    /// files.
    pub(crate) fn short_names(&self) -> Vec<String> {
        self.0.iter().map(|key| key.public.chars().take(SHORT_LENGTH).collect()).collect()
    }
}

impl Identities {
    /// Reads the secret keys of all these files.
    pub(crate) fn read(paths: &[impl AsRef<Path>]) -> Result<Self, KeyError> {
        let mut keys = Vec::new();
        for path in paths.iter().map(AsRef::as_ref) {
            if path.to_string_lossy().contains(SECRET_PREFIX) {
                return Err(KeyError::SecretAsPath);
            }
            let text = read(path).map_err(|error| match error {
                KeyError::Unreadable { path, error }
                    if error.kind() == io::ErrorKind::InvalidData =>
                {
                    KeyError::NoIdentity(path)
                }
                error => error,
            })?;
            let before = keys.len();
            for (line, key) in lines(&text).filter(|(_, key)| key.starts_with(SECRET_PREFIX)) {
                let bad = || KeyError::BadIdentity { path: path.to_owned(), line };
                keys.push(identity(key).ok_or_else(bad)?);
            }
            if keys.len() == before {
                let name = || path.display().to_string();
                lines(&text).try_for_each(|(_, line)| reject_unsupported(line, name))?;
                return Err(KeyError::NoIdentity(path.to_owned()));
            }
        }
        Ok(Self(keys.into()))
    }

    /// Reads the secret keys in the text of an identity file.
    pub(crate) fn from_text(text: &str) -> Result<Self, KeyError> {
        let keys = lines(text).filter(|(_, key)| key.starts_with(SECRET_PREFIX));
        let keys: Option<Vec<_>> = keys.map(|(_, key)| identity(key)).collect();
        let keys = keys.filter(|keys| !keys.is_empty()).ok_or(KeyError::BadText)?;
        Ok(Self(keys.into()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether one of these keys decrypts files that are encrypted to `recipients`.
    pub(crate) fn belong_to(&self, recipients: &Recipients) -> bool {
        self.0.iter().any(|identity| {
            recipients.0.iter().any(|recipient| recipient.public == identity.public)
        })
    }
}

/// A new pair of keys.
pub(crate) struct GeneratedKeyPair {
    pub(crate) public: String,
    pub(crate) secret: String,
}

/// Generates a key pair. A post-quantum pair needs version 1.3 of the program `age`.
#[expect(deprecated, reason = "the age of most distributions opens only these keys")]
pub(crate) fn generate(is_post_quantum: bool) -> GeneratedKeyPair {
    let (public, secret) = if is_post_quantum {
        let key = pq::Identity::generate();
        (key.to_public().to_string(), key.to_string())
    } else {
        let key = x25519::Identity::generate();
        (key.to_public().to_string(), key.to_string())
    };
    GeneratedKeyPair { public, secret: secret.expose_secret().to_owned() }
}

fn read(path: &Path) -> Result<String, KeyError> {
    text::read(path).map_err(|error| KeyError::Unreadable { path: path.to_owned(), error })
}

/// The lines that hold a key, with their numbers.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..)
        .zip(text.lines().map(str::trim))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Fails for a key that only the program `age` can use.
fn reject_unsupported(text: &str, name: impl FnOnce() -> String) -> Result<(), KeyError> {
    // In a plug-in's key, a `1` follows the plug-in's name. In a key of the usual length, a `1` is
    // more likely a mistyped `l`.
    let is_named = text.strip_prefix(PUBLIC_PREFIX).is_some_and(|rest| rest.contains('1'));
    let is_plugin =
        is_named && text.len() > PUBLIC_LENGTH && !text.starts_with(POST_QUANTUM_PREFIX);
    if SSH_PREFIXES.iter().any(|prefix| text.starts_with(prefix)) {
        Err(KeyError::Foreign(name(), "SSH"))
    } else if is_plugin || text.starts_with("AGE-PLUGIN-") {
        Err(KeyError::Foreign(name(), "a plug-in of age"))
    } else {
        Ok(())
    }
}

#[expect(deprecated, reason = "the age of most distributions knows only X25519")]
fn recipient(
    text: &str,
    name: impl FnOnce() -> String,
) -> Result<AgeKey<dyn age::Recipient + Send + Sync>, KeyError> {
    if text.starts_with(SECRET_PREFIX) {
        Err(KeyError::SecretAsRecipient)
    } else if let Ok(key) = text.parse::<x25519::Recipient>() {
        Ok(AgeKey { public: key.to_string(), key: Box::new(key) })
    } else if let Ok(key) = text.parse::<pq::Recipient>() {
        Ok(AgeKey { public: key.to_string(), key: Box::new(key) })
    } else {
        Err(KeyError::BadRecipient(name()))
    }
}

fn identity(text: &str) -> Option<AgeKey<dyn age::Identity + Send + Sync>> {
    if let Ok(key) = text.parse::<x25519::Identity>() {
        return Some(AgeKey { public: key.to_public().to_string(), key: Box::new(key) });
    }
    let key = text.parse::<pq::Identity>().ok()?;
    Some(AgeKey { public: key.to_public().to_string(), key: Box::new(key) })
}
