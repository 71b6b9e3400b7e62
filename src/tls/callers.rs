//! Verifies client certificates: issuer, validity period and common name.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_cert::Certificate;
use x509_cert::der::{Decode as _, Tag, Tagged as _};

use super::flaws;

/// The OID of the common name attribute (X.520).
const COMMON_NAME: &str = "2.5.4.3";

/// The client certificate verifier.
#[derive(Debug)]
pub(super) struct Callers {
    checks: Arc<dyn ClientCertVerifier>,
    /// The CA file's certificates, which are also accepted as client certificates.
    named: Vec<CertificateDer<'static>>,
    common_name: Option<String>,
}

impl Callers {
    pub(super) fn new(
        checks: Arc<dyn ClientCertVerifier>,
        named: Vec<CertificateDer<'static>>,
        common_name: Option<String>,
    ) -> Self {
        Self { checks, named, common_name }
    }
}

impl ClientCertVerifier for Callers {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.checks.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = match self.checks.verify_client_cert(certificate, chain, now) {
            // webpki rejects a CA certificate as a leaf. Accept it if it is in the CA file.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.named.contains(certificate) =>
            {
                ClientCertVerified::assertion()
            }
            checked => checked.map_err(|error| flaws::explain(certificate, error))?,
        };
        match &self.common_name {
            Some(wanted) if common_name(certificate).as_ref() != Some(wanted) => {
                Err(CertificateError::ApplicationVerificationFailure.into())
            }
            Some(_) | None => Ok(verified),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.checks.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.checks.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.checks.supported_verify_schemes()
    }
}

/// Returns the subject's common name if it is valid UTF-8. As in Go, the last of several wins.
fn common_name(certificate: &[u8]) -> Option<String> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let subject = certificate.tbs_certificate().subject();
    let parts = subject.iter().filter(|part| part.oid.to_string() == COMMON_NAME);
    let value = &parts.last()?.value;
    let is_text = matches!(
        value.tag(),
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::TeletexString
    );
    let text = is_text.then(|| value.value().to_vec())?;
    String::from_utf8(text).ok()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair};

    use super::*;

    fn name_of(change: impl FnOnce(&mut CertificateParams)) -> Option<String> {
        let mut params = CertificateParams::new(["other.example".to_owned()]).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        common_name(params.self_signed(&key).unwrap().der())
    }

    #[test]
    fn the_common_name_is_the_owners_and_nothing_else() {
        let name = &mut |params: &mut CertificateParams, value: DnValue| {
            params.distinguished_name.push(DnType::OrganizationName, "node1");
            params.distinguished_name.push(DnType::CommonName, value);
        };
        let utf8 = DnValue::Utf8String("node1".to_owned());
        let printable = DnValue::PrintableString("node1".try_into().unwrap());
        for value in [utf8, printable] {
            assert_eq!(name_of(|params| name(params, value)).as_deref(), Some("node1"));
        }
        let wide = DnValue::BmpString("node1".try_into().unwrap());
        assert_eq!(name_of(|params| name(params, wide)), None);
        assert_eq!(name_of(|_| {}), None);
        assert_eq!(common_name(b"junk"), None);
    }
}
