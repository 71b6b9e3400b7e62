//! Loads certificates and keys from PEM files and checks that they match.

use std::fmt::Display;
use std::path::Path;
use std::{fs, io};

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::unsupported;

/// The error for an unreadable or invalid certificate or key file.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {why}")]
pub struct Unusable {
    /// The failed operation, with the file name.
    pub what: String,
    /// The cause.
    pub why: io::Error,
}

impl Unusable {
    /// Creates the error for a file with invalid content.
    pub(super) fn new(path: &Path, reason: &str) -> Self {
        Self { what: format!("cannot use {}", path.display()), why: io::Error::other(reason) }
    }

    pub(super) fn unreadable(what: impl Display, error: io::Error) -> Self {
        Self { what: format!("cannot read {what}"), why: error }
    }
}

/// Builds a root store from `ca_certs`. `path` is used only in errors.
pub(super) fn roots(
    ca_certs: &[CertificateDer<'_>],
    path: &Path,
) -> Result<RootCertStore, Unusable> {
    let mut roots = RootCertStore::empty();
    for certificate in ca_certs {
        roots.add(certificate.clone()).map_err(|error| Unusable::new(path, &error.to_string()))?;
    }
    Ok(roots)
}

/// Reads a PEM file and drops non-ASCII and NUL bytes. This handles byte order marks, and the
/// UTF-16 that PowerShell writes.
fn read(path: &Path) -> Result<Vec<u8>, Unusable> {
    let mut text = fs::read(path).map_err(|error| Unusable::unreadable(path.display(), error))?;
    text.retain(|byte| byte.is_ascii() && *byte != 0);
    Ok(text)
}

/// Loads all certificates in a file. Fails if there are none.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Unusable> {
    certificates_in(&read(path)?, path)
}

/// Whether a setting contains certificates in PEM, as opposed to a file name.
pub(crate) fn is_pem(text: &str) -> bool {
    text.contains("-----BEGIN CERTIFICATE-----")
}

/// Parses all certificates in a PEM text, and fails if there are none. `path` is used only in
/// errors.
pub(super) fn certificates_in(
    text: &[u8],
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, Unusable> {
    match CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>() {
        Ok(parsed) if parsed.is_empty() => {
            Err(Unusable::new(path, "it holds no certificate (PEM)"))
        }
        Ok(parsed) => Ok(parsed),
        Err(error) => Err(Unusable::new(path, &error.to_string())),
    }
}

/// Loads a certificate chain and its private key.
pub(super) fn identity(
    certificate: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Unusable> {
    let chain = certificates(certificate)?;
    let secret = PrivateKeyDer::from_pem_slice(&read(key)?).map_err(|error| match error {
        pem::Error::NoItemsFound => Unusable::new(key, "it holds no unencrypted private key (PEM)"),
        error => Unusable::new(key, &error.to_string()),
    })?;
    if let Some(reason) = unsupported::reason(&chain[0]) {
        return Err(Unusable::new(certificate, reason));
    }
    CertifiedKey::from_der(chain, secret, provider).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            Unusable::new(key, &format!("it is not the key of {}", certificate.display()))
        }
        error => Unusable::new(key, &error.to_string()),
    })
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn files_are_read_as_windows_saves_them() {
        let generated = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let paths = ["cert.pem", "key.pem"].map(|name| dir.path().join(name));
        let texts = [generated.cert.pem(), generated.signing_key.serialize_pem()];
        let with_bom = |text: &str| [b"\xef\xbb\xbf", text.as_bytes()].concat();
        let utf16 = |text: &str| {
            let text = text.replace('\n', "\r\n");
            let units = std::iter::once(0xfeff).chain(text.encode_utf16());
            units.flat_map(u16::to_le_bytes).collect::<Vec<u8>>()
        };
        for save in [&with_bom as &dyn Fn(&str) -> Vec<u8>, &utf16] {
            for (path, text) in paths.iter().zip(&texts) {
                fs::write(path, save(text)).unwrap();
            }
            identity(&paths[0], &paths[1], &crate::common::tls::provider::provider()).unwrap();
        }
    }
}
