//! Makes a cluster's certificate authority, and issues the certificates of its nodes.
//!
//! All certificates are valid from 1970 to 9999. A machine without a clock battery boots in 1970,
//! and nobody watches an expiry date on it.

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};

#[derive(Debug, thiserror::Error)]
#[error("cannot make a certificate: {0}")]
pub(crate) struct CannotIssue(#[from] rcgen::Error);

/// Returns the certificate and the key of a new authority, in PEM.
pub(crate) fn new_authority() -> Result<(String, String), CannotIssue> {
    let key = KeyPair::generate()?;
    Ok((of_authority()?.self_signed(&key)?.pem(), key.serialize_pem()))
}

/// Returns a certificate for these host names and IP addresses, followed by its key, in PEM.
pub(crate) fn issue(authority_key: &str, names: &[String]) -> Result<String, CannotIssue> {
    let issuer = Issuer::new(of_authority()?, KeyPair::from_pem(authority_key)?);
    let (mut params, key) = (lasting("Quorlite node", names)?, KeyPair::generate()?);
    params.use_authority_key_identifier_extension = true;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params.signed_by(&key, &issuer)?.pem() + &key.serialize_pem())
}

/// Existing authorities have this name, so it must not change.
fn of_authority() -> Result<CertificateParams, CannotIssue> {
    let mut params = lasting("Quorlite cluster", &[])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn lasting(common_name: &str, names: &[String]) -> Result<CertificateParams, CannotIssue> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = date_time_ymd(1970, 1, 1);
    params.not_after = date_time_ymd(9999, 12, 31);
    Ok(params)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use rustls::RootCertStore;
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, UnixTime};

    use super::*;

    #[test]
    fn a_certificate_holds_from_the_first_second_of_1970_and_only_for_its_authority() {
        let read = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let (authority, key) = new_authority().unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(read(&authority)).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        let verifier = verifier.build().unwrap();
        let holds = |key: &str, name: &'static str, seconds| {
            let issued = read(&issue(key, &["box".to_owned(), "10.0.0.1".to_owned()]).unwrap());
            let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            verifier.verify_server_cert(&issued, &[], &name.try_into().unwrap(), &[], now).is_ok()
        };
        assert!(holds(&key, "box", 0) && holds(&key, "10.0.0.1", 200_000_000_000));
        assert!(!holds(&key, "other", 0) && !holds(&new_authority().unwrap().1, "box", 0));
    }
}
