//! Signs messages such as JWTs with an RSA key, reusing the code that TLS already includes.

use rustls::SignatureScheme;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::Signer;

/// A private key that signs with RSASSA-PKCS1-v1_5 and SHA-256, which JWTs call RS256.
pub(crate) struct RsaKey(Box<dyn Signer>);

#[derive(Debug, thiserror::Error)]
#[error("the private key cannot sign: {0}")]
pub(crate) struct CannotSign(rustls::Error);

impl RsaKey {
    /// Returns `None` unless `pem` holds an RSA key of 2048 to 4096 bits.
    pub(crate) fn parse(pem: &str) -> Option<Self> {
        let key = any_supported_type(&PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()?).ok()?;
        key.choose_scheme(&[SignatureScheme::RSA_PKCS1_SHA256]).map(Self)
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, CannotSign> {
        self.0.sign(message).map_err(CannotSign)
    }
}
