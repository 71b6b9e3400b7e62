//! Creates a cluster's own certificate authority (CA) and issues the certificates of its nodes, for
//! `quorlited init` and `quorlited join`.
//!
//! All certificates are valid from 1970 to 9999, because a machine without a clock battery boots in
//! 1970, and an unattended machine has no operator who would notice an expiry date.

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
};
use rustls::DistinguishedName;
use rustls::pki_types::ServerName;

use crate::common::os;

/// Existing authorities have this name, so it must not change.
const AUTHORITY_NAME: &str = "Quorlite cluster";

/// Domains of local networks, which contain no public site. Do not extend this list: clients keep
/// their copies of the name constraints, and would reject a whole certificate that has a name in an
/// additional domain.
const PRIVATE_DOMAINS: [&str; 7] =
    ["localhost", "lan", "local", "internal", "home", "home.arpa", "localdomain"];

#[derive(Debug, thiserror::Error)]
#[error("cannot make a certificate: {0}")]
pub(crate) struct CannotIssue(#[from] rcgen::Error);

/// Returns the certificate and the key of a new authority, in PEM.
pub(crate) fn new_authority() -> Result<(String, String), CannotIssue> {
    let key = KeyPair::generate()?;
    Ok((authority_params()?.self_signed(&key)?.pem(), key.serialize_pem()))
}

/// Returns a certificate for these host names and IP addresses, followed by its key, in PEM.
///
/// It is valid under each of the authorities with these keys, of which there must be at least one.
/// The first signs the certificate, and each later one signs an intermediate certificate for the
/// key before it.
pub(crate) fn issue(
    authority_keys: &[impl AsRef<str>],
    names: &[String],
) -> Result<String, CannotIssue> {
    let issuer = |key: &str| -> Result<_, CannotIssue> {
        Ok(Issuer::new(authority_params()?, KeyPair::from_pem(key)?))
    };
    let (mut params, key) = (non_expiring_params("Quorlite node", names)?, KeyPair::generate()?);
    params.use_authority_key_identifier_extension = true;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let mut chain = params.signed_by(&key, &issuer(authority_keys[0].as_ref())?)?.pem();
    for (earlier, later) in authority_keys.iter().zip(&authority_keys[1..]) {
        let mut params = further_authority_params()?;
        // All authorities have the same name, so only this shows that it is not self-signed.
        params.use_authority_key_identifier_extension = true;
        let earlier = KeyPair::from_pem(earlier.as_ref())?;
        chain += &params.signed_by(&earlier, &issuer(later.as_ref())?)?.pem();
    }
    Ok(chain + &key.serialize_pem())
}

/// Returns a CA certificate for the same key that is valid only for servers in private domains.
pub(crate) fn constrained_authority(authority_key: &str) -> Result<String, CannotIssue> {
    let mut params = further_authority_params()?;
    // A type of name without a constraint is allowed (RFC 5280, 4.2.1.10), so IP addresses must be
    // excluded explicitly.
    let all_addresses = [CidrSubnet::V4([0; 4], [0; 4]), CidrSubnet::V6([0; 16], [0; 16])];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: PRIVATE_DOMAINS
            .map(|domain| GeneralSubtree::DnsName(domain.to_owned()))
            .into(),
        excluded_subtrees: all_addresses.map(GeneralSubtree::IpAddress).into(),
    });
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params.self_signed(&KeyPair::from_pem(authority_key)?)?.pem())
}

/// Whether [`constrained_authority`] permits this name.
pub(crate) fn is_private_name(name: &str) -> bool {
    let dotted = format!(".{}", name.to_ascii_lowercase());
    ServerName::try_from(name).is_ok()
        && PRIVATE_DOMAINS.iter().any(|domain| dotted.ends_with(&format!(".{domain}")))
}

/// Extracts the host name or IP address from `host` or `host:port`, in the form that a certificate
/// uses. Returns `None` if it is invalid.
pub(crate) fn certifiable_name(text: &str) -> Option<String> {
    let checked = |host: &str| {
        let host = host.trim_matches(['[', ']']).trim_end_matches('.');
        ServerName::try_from(host).is_ok().then(|| host.to_ascii_lowercase())
    };
    let with_port = text.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    checked(text).or_else(|| checked(with_port?.0))
}

/// Whether all of these subjects belong to authorities that `init` has created. Comparing the
/// suffix is enough, because the common name comes last in a subject's encoding.
pub(super) fn are_cluster_authorities(subjects: &[DistinguishedName]) -> bool {
    !subjects.is_empty()
        && subjects.iter().all(|subject| subject.as_ref().ends_with(AUTHORITY_NAME.as_bytes()))
}

fn authority_params() -> Result<CertificateParams, CannotIssue> {
    let mut params = non_expiring_params(AUTHORITY_NAME, &[])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// For another certificate of an existing key. Its serial number is random, because an issuer must
/// not use one twice.
fn further_authority_params() -> Result<CertificateParams, CannotIssue> {
    let (mut params, mut serial) = (authority_params()?, [0; 16]);
    os::fill_random(&mut serial);
    params.serial_number = Some(serial.to_vec().into());
    Ok(params)
}

fn non_expiring_params(
    common_name: &str,
    names: &[String],
) -> Result<CertificateParams, CannotIssue> {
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
    fn constrained_authority_is_valid_only_for_private_names() {
        let read = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let (unconstrained, key) = new_authority().unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(read(&constrained_authority(&key).unwrap())).unwrap();
        let provider = crate::common::tls::provider::provider();
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        let verifier = verifier.build().unwrap();
        let private = ["localhost", "Box.LAN", "a.b.home.arpa"];
        for name in private.into_iter().chain(["milan", "a.lan.com", "10.0.0.1", "::1"]) {
            let (leaf, chain) =
                (read(&issue(&[&key], &[name.to_owned()]).unwrap()), [read(&unconstrained)]);
            let (server, now) = (name.try_into().unwrap(), UnixTime::now());
            let is_valid = verifier.verify_server_cert(&leaf, &chain, &server, &[], now).is_ok();
            assert_eq!([is_valid, is_private_name(name)], [private.contains(&name); 2], "{name}");
        }
    }

    #[test]
    fn certificate_is_valid_from_1970_and_only_for_its_authority() {
        let read = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let (authority, key) = new_authority().unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(read(&authority)).unwrap();
        let provider = crate::common::tls::provider::provider();
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        let verifier = verifier.build().unwrap();
        let is_valid = |key: &str, name: &'static str, seconds| {
            let issued = read(&issue(&[key], &["box".to_owned(), "10.0.0.1".to_owned()]).unwrap());
            let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            verifier.verify_server_cert(&issued, &[], &name.try_into().unwrap(), &[], now).is_ok()
        };
        assert!(is_valid(&key, "box", 0) && is_valid(&key, "10.0.0.1", 200_000_000_000));
        assert!(!is_valid(&key, "other", 0) && !is_valid(&new_authority().unwrap().1, "box", 0));
    }
}
