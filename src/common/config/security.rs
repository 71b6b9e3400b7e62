//! Reads the flags for authentication, TLS and the cluster secret, and warns about unprotected
//! addresses.
//!
//! For users and certificates only the paths are stored, because the files may change while the
//! node runs. The cluster secret is read immediately, and must never appear in logs or `Debug`
//! output.

use std::fmt;
use std::path::{Path, PathBuf};

use super::address::Address;
use super::arguments::{Failure, FlagValues, fatal};
use super::rules::Addresses;

/// The minimum length of the cluster secret. A shorter one could be guessed.
const BYTES_MIN: usize = 16;

/// The maximum length of the cluster secret. A longer file is probably the wrong file.
const BYTES_MAX: usize = 4096;

/// Value of `-cluster-secret-also` that accepts nodes without a secret.
const NONE: &str = "none";

/// The users of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users {
    /// The users file; `None` disables authentication.
    pub file: Option<PathBuf>,
    /// The user this node joins a cluster as.
    pub join_as: Option<String>,
    /// The file with that user's password; `None` takes it from the users file.
    pub join_password: Option<PathBuf>,
}

/// TLS settings for a listener, and for connections to the same listener on other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// This node's certificate; `None` means plain HTTP.
    pub identity: Option<Identity>,
    /// CA file for verifying peers; `None` uses the system's CAs.
    pub authorities: Option<PathBuf>,
    /// Whether clients must present a certificate.
    pub verifies_clients: bool,
    /// The common name that a caller's certificate must have.
    pub client_common_name: Option<String>,
    /// Whether to skip verifying server certificates.
    pub trusts_any_server: bool,
    /// The name required in server certificates, instead of the host name.
    pub server_name: Option<String>,
}

/// A certificate and its key, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The certificate, followed by its intermediates.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

impl Tls {
    /// Returns the URL scheme, `http` or `https`.
    pub fn scheme(&self) -> &'static str {
        if self.identity.is_some() { "https" } else { "http" }
    }

    /// Reads the flags that both listeners have. `listener` is the prefix of their names: `http` or
    /// `node`.
    pub(super) fn for_listener(listener: &str, values: &FlagValues) -> Self {
        Self {
            verifies_clients: values.switch(&format!("{listener}-verify-client")),
            client_common_name: values.optional(&format!("{listener}-verify-common-name")),
            ..Self::from_file_flags(listener, values)
        }
    }

    /// Reads the three flags for certificate files whose names begin with `prefix`.
    pub(super) fn from_file_flags(prefix: &str, values: &FlagValues) -> Self {
        let file = |name| values.optional(&format!("{prefix}-{name}"));
        let identity =
            file("cert").zip(file("key")).map(|(certificate, key)| Identity { certificate, key });
        Self { identity, authorities: file("ca-cert"), ..Self::default() }
    }
}

/// Returns startup warnings about unprotected addresses that other machines can reach.
pub(super) fn exposure_warnings(values: &FlagValues, addresses: &Addresses) -> Vec<String> {
    let Addresses { http, raft, .. } = addresses;
    let authenticates_nodes = values.has("cluster-secret") || values.switch("node-verify-client");
    let authenticates_clients = values.has("auth") || values.switch("http-verify-client");
    let mut warnings = Vec::new();
    if !http.is_loopback() && !authenticates_clients {
        warnings.push(unprotected(http, "-auth unless `quorlite users` has closed the cluster"));
    }
    if !raft.is_loopback() && !authenticates_nodes && !values.has("auth") {
        let flag = "-cluster-secret unless `quorlite users` has closed the cluster";
        warnings.push(unprotected(raft, flag));
    }
    warnings
}

fn unprotected(address: &Address, flag: &str) -> String {
    format!(
        "ANYBODY who reaches {address} can read and change all data without a password: set \
         {flag}, or see quorlited help cluster"
    )
}

/// The cluster's shared secret, plus an alternative accepted during rotation.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Vec<u8>, Option<Also>);

/// The alternative accepted from nodes not yet restarted with the new secret.
#[derive(Clone, PartialEq, Eq)]
pub enum Also {
    /// No secret at all.
    Nothing,
    /// A different secret.
    Other(Vec<u8>),
}

impl Secret {
    /// Reads the secret from `path`. `also` is another path, the word `none`, or empty.
    pub(super) fn read(path: &Path, also: &str) -> Result<Self, Failure> {
        let also = match also {
            "" => None,
            NONE => Some(Also::Nothing),
            other => Some(Also::Other(read(Path::new(other))?)),
        };
        Ok(Self(read(path)?, also))
    }

    /// Returns the secret. Compare it in constant time, and send it only to other nodes.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the alternative accepted during rotation.
    pub fn also(&self) -> Option<&Also> {
        self.1.as_ref()
    }
}

/// Reads a secret, trims surrounding whitespace and checks its length.
fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let bytes = std::fs::read(path)
        .map_err(|error| fatal(format!("cannot read {}: {error}", path.display())))?;
    let secret = bytes.trim_ascii();
    if (BYTES_MIN..=BYTES_MAX).contains(&secret.len()) {
        return Ok(secret.to_owned());
    }
    Err(fatal(format!(
        "{} contains {} bytes: a cluster secret must have from {BYTES_MIN} to {BYTES_MAX}",
        path.display(),
        secret.len()
    )))
}

impl fmt::Debug for Also {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Also(..)")
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_secret_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secret");
        for (bytes, is_good) in [
            (&b""[..], false),
            (b"   too short   \n\n", false),
            (&[b'x'; 4097], false),
            (b" \xff123456789abcdef\n", true),
        ] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(Secret::read(&file, "").is_ok(), is_good, "{} bytes", bytes.len());
        }
        assert!(Secret::read(dir.path(), "").is_err(), "a folder");
        assert!(Secret::read(&file, NONE).unwrap().also() == Some(&Also::Nothing));
        let other = file.display().to_string();
        assert!(matches!(Secret::read(&file, &other).unwrap().also(), Some(Also::Other(_))));
        assert!(Secret::read(&file, "no/such").is_err(), "what is also taken must be there");
    }
}
