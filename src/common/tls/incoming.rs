//! Server-side TLS. `Doorkeeper` holds a listener's certificates and creates a session for each
//! connection that the HTTP server accepts.
//!
//! The files are reloaded when they change, and on request. A client whose ALPN list does not
//! include HTTP/1.x fails the handshake.
//!
//! If client certificates are required, they are checked for their issuer, validity period and
//! common name.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, ServerConfig,
    ServerConnection, SignatureScheme,
};
use x509_cert::Certificate;
use x509_cert::der::{Decode as _, Tag, Tagged as _};

use super::files::{self, Unusable};
use super::resolver::CertificateResolver;
use super::session::Session;
use super::watched::Watched;
use super::{expiry, unsupported};
use crate::common::findings::{Finding, FindingKind};
use crate::common::util::advice::{absolute, advice};

/// The ALPN protocols offered.
const PROTOCOLS: [&[u8]; 2] = [b"http/1.1", b"http/1.0"];

/// Minimum time between warnings about failed handshakes. The others are logged at DEBUG.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// The OID of the common name attribute (X.520).
const COMMON_NAME: &str = "2.5.4.3";

/// A listener's TLS settings.
#[derive(Clone, Debug)]
pub struct Demands {
    /// PEM file with the certificate, followed by its intermediates.
    pub certificate: PathBuf,
    /// The certificate's key, in PEM.
    pub key: PathBuf,
    /// CA file for client certificates; `None` uses the system's CAs.
    pub authorities: Option<PathBuf>,
    /// Whether clients must present a certificate.
    pub verifies_callers: bool,
    /// The common name required in client certificates.
    pub common_name: Option<String>,
    /// Whether to log failed handshakes as warnings. This suits a listener with a few known
    /// clients.
    pub warns: bool,
}

/// A TLS acceptor: creates sessions for incoming connections.
#[derive(derive_more::Debug)]
#[debug("Doorkeeper({demands:?})")]
pub struct Doorkeeper {
    demands: Demands,
    config: Watched<ListenerConfig>,
    /// When a failed handshake was last logged as a warning.
    warned_at: Mutex<Option<Instant>>,
}

struct ListenerConfig {
    server: Arc<ServerConfig>,
    /// The certificate chain from the flags, kept for the expiry check. Certificates issued by the
    /// cluster's own authority never expire.
    chain: Vec<CertificateDer<'static>>,
}

impl Doorkeeper {
    /// Loads the files. Fails if one is unreadable or invalid, or the key does not match.
    ///
    /// `issued` lists the files that `init` or `join` has issued, each with a certificate and its
    /// key. Those certificates are served too.
    pub(crate) fn new(demands: Demands, issued: Vec<PathBuf>) -> Result<Self, Unusable> {
        if let Some(finding) = readable_key(&demands.key) {
            log::warn!("{}: chmod o-r it", finding.text);
        }
        let mut paths = vec![demands.certificate.clone(), demands.key.clone()];
        paths.extend(demands.authorities.iter().chain(&issued).cloned());
        let settings = demands.clone();
        let config = Watched::new(paths, Box::new(move || config(&settings, &issued)))?;
        Ok(Self { demands, config, warned_at: Mutex::default() })
    }

    /// Creates the session for a new connection.
    pub fn welcome(&self) -> io::Result<Session> {
        let config = Arc::clone(&self.config.get().server);
        let connection = ServerConnection::new(config).map_err(io::Error::other)?;
        Ok(Session::new(connection.into()))
    }

    /// Reloads the files even if they appear unchanged.
    pub(crate) fn reload(&self) {
        self.config.reload();
    }

    /// Reports problems with the certificate in use: its expiry, a failed reload, or a
    /// world-readable key. `now` is the time since 1970.
    pub(crate) fn findings(&self, now: Duration) -> Vec<Finding> {
        let expiry = expiry::finding(&self.config.get().chain, &self.demands.certificate, now);
        let fix = "fix that file, or the node will not start again";
        let reload_failure = self
            .config
            .reload_error()
            .map(|reason| Finding::new(FindingKind::NotInEffect, &reason, fix));
        [expiry, reload_failure, readable_key(&self.demands.key)].into_iter().flatten().collect()
    }

    /// Logs a failed handshake. Warnings are rate-limited.
    pub fn note_refusal(&self, caller: SocketAddr, reason: &str) {
        let text = format!("{caller} was not let in by TLS: {reason}");
        let mut warned_at = self.warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = warned_at.is_none_or(|last| last.elapsed() >= WARN_EVERY);
        if self.demands.warns && is_due {
            *warned_at = Some(Instant::now());
            log::warn!("{text}");
        } else {
            log::debug!("{text}");
        }
    }
}

fn config(demands: &Demands, issued: &[PathBuf]) -> Result<ListenerConfig, Unusable> {
    let provider = super::provider::provider();
    let identity = files::identity(&demands.certificate, &demands.key, &provider)?;
    // Skip an unusable file, because a node must start even if a full disk has prevented it from
    // writing one of these certificates.
    let load = |path: &PathBuf| {
        files::identity(path, path, &provider).inspect_err(|error| log::warn!("{error}")).ok()
    };
    let issued = issued.iter().filter_map(load).map(Arc::new).collect();
    let chain = identity.cert.clone();
    let resolver = CertificateResolver { configured: Arc::new(identity), issued };
    // Load the CA file even if it is unused, so that errors in it show up early.
    let ca_certs = demands.authorities.as_deref().map(files::certificates).transpose()?;
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect("ring knows the suites of both versions");
    let builder = if demands.verifies_callers {
        let roots = match ca_certs.as_ref().zip(demands.authorities.as_ref()) {
            Some((ca_certs, path)) => files::roots(ca_certs, path)?,
            None => system_roots()?,
        };
        let inner = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
        let what = "cannot check the certificates of callers".to_owned();
        let inner = inner.map_err(|error| Unusable { what, why: io::Error::other(error) })?;
        let (ca_certs, common_name) = (ca_certs.unwrap_or_default(), demands.common_name.clone());
        builder.with_client_cert_verifier(Arc::new(ClientVerifier { inner, ca_certs, common_name }))
    } else {
        builder.with_no_client_auth()
    };
    let mut config = builder.with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    Ok(ListenerConfig { server: Arc::new(config), chain })
}

fn system_roots() -> Result<RootCertStore, Unusable> {
    let mut roots = RootCertStore::empty();
    let loaded = rustls_native_certs::load_native_certs();
    roots.add_parsable_certificates(loaded.certs);
    if roots.is_empty() {
        let error = loaded.errors.into_iter().next().map(io::Error::other);
        let error = error.unwrap_or_else(|| io::ErrorKind::NotFound.into());
        return Err(Unusable::unreadable("the system's certificates", error));
    }
    Ok(roots)
}

/// Returns a finding if every user on this host can read the key file.
fn readable_key(key: &Path) -> Option<Finding> {
    key.metadata().ok().filter(|metadata| metadata.mode() & 0o004 != 0)?;
    let text = format!("everybody on this machine may read {}", key.display());
    let fix = format!("on that machine: {}", advice!("chmod o-r {}", absolute(key)));
    Some(Finding::new(FindingKind::ReadableFile, &text, &fix))
}

/// The client certificate verifier.
#[derive(Debug)]
struct ClientVerifier {
    inner: Arc<dyn ClientCertVerifier>,
    /// The CA file's certificates, which are also accepted as client certificates.
    ca_certs: Vec<CertificateDer<'static>>,
    common_name: Option<String>,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = match self.inner.verify_client_cert(certificate, chain, now) {
            // webpki rejects a CA certificate as a leaf. Accept it if it is in the CA file.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.ca_certs.contains(certificate) =>
            {
                ClientCertVerified::assertion()
            }
            checked => checked.map_err(|error| unsupported::explain(certificate, error))?,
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
        self.inner.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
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
    if is_text { String::from_utf8(value.value().to_vec()).ok() } else { None }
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
    fn common_name_comes_only_from_the_subjects_cn() {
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
