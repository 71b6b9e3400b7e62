//! Reads the cluster's shared secret from a file. It must never appear in logs or `Debug` output.

use std::fmt;
use std::path::Path;

/// A shorter secret could be guessed.
const BYTES_MIN: usize = 16;

/// A longer file is probably the wrong one.
const BYTES_MAX: usize = 4096;

/// Value of `-cluster-secret-also` that accepts nodes without a secret.
const NONE: &str = "none";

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
    pub(super) fn read(path: &Path, also: &str) -> Result<Self, String> {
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
fn read(path: &Path) -> Result<Vec<u8>, String> {
    let bytes =
        std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let secret = bytes.trim_ascii();
    if (BYTES_MIN..=BYTES_MAX).contains(&secret.len()) {
        return Ok(secret.to_owned());
    }
    Err(format!(
        "{} holds {} bytes: a cluster secret must have from {BYTES_MIN} to {BYTES_MAX}",
        path.display(),
        secret.len()
    ))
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
    fn what_is_no_secret_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("secret");
        for (bytes, is_good) in [
            (&b""[..], false),
            (b"   too short   \n\n", false),
            (&[b'x'; 4097], false),
            (b" \xff123456789abcdef\n", true),
        ] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(Secret::read(&file, "").is_ok(), is_good, "{} bytes", bytes.len());
        }
        assert!(Secret::read(folder.path(), "").is_err(), "a folder");
        assert!(Secret::read(&file, NONE).unwrap().also() == Some(&Also::Nothing));
        let other = file.display().to_string();
        assert!(matches!(Secret::read(&file, &other).unwrap().also(), Some(Also::Other(_))));
        assert!(Secret::read(&file, "no/such").is_err(), "what is also taken must be there");
    }
}
