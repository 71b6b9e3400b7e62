//! Client-side TLS. `Caller` creates the sessions for outgoing connections, and verifies servers
//! against a CA file or the system's CAs.
//!
//! Configured files are loaded immediately, and reloaded when they change. If there are none, the
//! configuration is built on first use, so that plain HTTP costs nothing.

use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::SingleCertAndKey;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, DistinguishedName,
    SignatureScheme, StreamOwned,
};

use super::authority::are_cluster_authorities;
use super::files::{self, Unusable};
use super::session::Session;
use super::unsupported;
use super::watched::Watched;

/// TLS settings for outgoing connections.
#[derive(Clone, Debug, Default)]
pub struct Trust {
    /// Whether to skip verifying the server's certificate.
    pub trusts_any: bool,
    /// PEM file with trusted CA or server certificates; `None` uses the system's CAs.
    pub authorities: Option<PathBuf>,
    /// PEM files with the client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The name required in server certificates, instead of the host name.
    pub server_name: Option<String>,
}

/// Creates TLS sessions for outgoing connections.
#[derive(derive_more::Debug)]
#[debug("Caller({trust:?})")]
pub struct Caller {
    trust: Trust,
    /// Built immediately if files are configured, otherwise on first use.
    config: OnceLock<Watched<ClientConfig>>,
}

impl Caller {
    /// Loads the files in `trust`. Fails if one is unreadable or invalid, or the key does not
    /// match.
    pub fn new(trust: Trust) -> Result<Self, Unusable> {
        let caller = Self { trust, config: OnceLock::new() };
        if caller.trust.authorities.is_some() || caller.trust.identity.is_some() {
            caller.config()?;
        }
        Ok(caller)
    }

    /// Trusts only these certificates, and reads no file.
    pub(super) fn trusting(pem: &str) -> Result<Self, Unusable> {
        let shown = PathBuf::from("the given certificates");
        let ca_certs = files::certificates_in(pem.as_bytes(), &shown)?;
        let trust = Trust { authorities: Some(shown), ..Trust::default() };
        let config =
            Watched::new(Vec::new(), Box::new(move || build_config(&trust, ca_certs.clone())));
        Ok(Self { trust: Trust::default(), config: config?.into() })
    }

    /// Creates a session for a host name or IP address. Fails if the name is invalid or the
    /// system's CAs cannot be loaded.
    pub fn session(&self, host: &str) -> io::Result<Session> {
        self.new_connection(host, Vec::new()).map(|connection| Session::new(connection.into()))
    }

    /// Reloads the files even if they appear unchanged.
    pub(crate) fn reload(&self) {
        if let Some(config) = self.config.get() {
            config.reload();
        }
    }

    /// Wraps a blocking socket in TLS and offers HTTP/2. The first write performs the handshake.
    pub(crate) fn http2(
        &self,
        host: &str,
        socket: impl Read + Write,
    ) -> io::Result<impl Read + Write> {
        Ok(StreamOwned::new(self.new_connection(host, vec![b"h2".to_vec()])?, socket))
    }

    /// Creates a client connection that offers these ALPN protocols.
    pub(super) fn new_connection(
        &self,
        host: &str,
        protocols: Vec<Vec<u8>>,
    ) -> io::Result<ClientConnection> {
        let host = self.trust.server_name.as_deref().unwrap_or(host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
            .map_err(|_| io::Error::other(format!("{host:?} is not a valid TLS server name")))?;
        let config = self.config().map_err(|unusable| unusable.why)?;
        ClientConnection::new_with_alpn(config, name, protocols).map_err(io::Error::other)
    }

    fn config(&self) -> Result<Arc<ClientConfig>, Unusable> {
        if let Some(config) = self.config.get() {
            return Ok(config.get());
        }
        let mut paths = Vec::new();
        if let Some((certificate, key)) = &self.trust.identity {
            paths.extend([certificate.clone(), key.clone()]);
        }
        paths.extend(self.trust.authorities.clone());
        let trust = self.trust.clone();
        let config = Watched::new(paths, Box::new(move || load_config(&trust)))?;
        Ok(self.config.get_or_init(|| config).get())
    }
}

/// Whether a connection has failed because the server's certificate is not trusted.
pub(crate) fn is_bad_certificate(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(inner, Some(rustls::Error::InvalidCertificate(_)))
}

fn load_config(trust: &Trust) -> Result<ClientConfig, Unusable> {
    let ca_certs = trust.authorities.as_deref().map(files::certificates).transpose()?;
    build_config(trust, ca_certs.unwrap_or_default())
}

/// Builds the client configuration. `ca_certs` are the certificates from `trust.authorities`.
fn build_config(
    trust: &Trust,
    ca_certs: Vec<CertificateDer<'static>>,
) -> Result<ClientConfig, Unusable> {
    let provider = super::provider::provider();
    let mut subjects = Vec::new();
    let inner: Option<Arc<dyn ServerCertVerifier>> = match &trust.authorities {
        _ if trust.trusts_any => None,
        None => {
            let system = rustls_platform_verifier::Verifier::new(Arc::clone(&provider));
            let unreadable =
                |error| Unusable::unreadable("the system's certificates", io::Error::other(error));
            Some(Arc::new(system.map_err(unreadable)?))
        }
        Some(path) => {
            let roots = Arc::new(files::roots(&ca_certs, path)?);
            subjects = roots.subjects();
            let builder = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider));
            Some(builder.build().map_err(|error| Unusable::new(path, &error.to_string()))?)
        }
    };
    let hints = are_cluster_authorities(&subjects).then_some(subjects);
    let verifier = ServerVerifier { provider: Arc::clone(&provider), inner, ca_certs, hints };
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect("ring knows the suites of both versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let Some((certificate, key)) = &trust.identity else {
        return Ok(builder.with_no_client_auth());
    };
    let identity = SingleCertAndKey::from(files::identity(certificate, key, &provider)?);
    Ok(builder.with_client_cert_resolver(Arc::new(identity)))
}

#[derive(Debug)]
struct ServerVerifier {
    provider: Arc<CryptoProvider>,
    /// Verifies against the CA file or the system's CAs. `None` trusts any server.
    inner: Option<Arc<dyn ServerCertVerifier>>,
    /// The certificates of the CA file, if there is one.
    ca_certs: Vec<CertificateDer<'static>>,
    /// The CA names to send in the handshake, so that a node presents the certificate from the
    /// cluster's authority instead of the one that its administrator has configured (RFC 8446,
    /// 4.2.4).
    hints: Option<Vec<DistinguishedName>>,
}

impl ServerCertVerifier for ServerVerifier {
    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        self.hints.as_deref()
    }

    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(inner) = &self.inner else { return Ok(ServerCertVerified::assertion()) };
        match inner.verify_server_cert(certificate, chain, name, ocsp, now) {
            // webpki rejects a CA certificate as a leaf. Accept it if it is in the CA file.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(_)))
                if self.ca_certs.contains(certificate) =>
            {
                let parsed = ParsedCertificate::try_from(certificate)
                    .map_err(|error| unsupported::explain(certificate, error))?;
                rustls::client::verify_server_name(&parsed, name)?;
                Ok(ServerCertVerified::assertion())
            }
            checked => checked.map_err(|error| unsupported::explain(certificate, error)),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
