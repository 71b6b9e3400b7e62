//! Server-side TLS: the listener's certificate and client verification.
//!
//! Files are reloaded when they change and on request. A client whose ALPN list lacks HTTP/1.x
//! fails the handshake.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustls::crypto::{CryptoProvider, ring};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{RootCertStore, ServerConfig, ServerConnection};

use super::callers::Callers;
use super::files::{self, Unusable};
use super::session::Session;
use super::watched::Watched;

/// The ALPN protocols offered.
const PROTOCOLS: [&[u8]; 2] = [b"http/1.1", b"http/1.0"];

/// Minimum time between warnings about failed handshakes. The others are logged at DEBUG.
const COMPLAIN_EVERY: Duration = Duration::from_secs(10);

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
    /// Whether to warn about failed handshakes. Suits a listener with a few known clients.
    pub warns: bool,
}

/// A TLS acceptor: creates sessions for incoming connections.
pub struct Doorkeeper {
    demands: Demands,
    config: Watched<ServerConfig>,
    complained: Mutex<Option<Instant>>,
}

impl fmt::Debug for Doorkeeper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Doorkeeper").field("demands", &self.demands).finish_non_exhaustive()
    }
}

impl Doorkeeper {
    /// Loads the files. Fails if one is unreadable or invalid, or the key does not match.
    pub fn new(demands: Demands) -> Result<Self, Unusable> {
        warn_of_mode(&demands.key);
        let mut paths = vec![demands.certificate.clone(), demands.key.clone()];
        paths.extend(demands.authorities.clone());
        let config = Watched::new(paths, || config(&demands))?;
        Ok(Self { demands, config, complained: Mutex::default() })
    }

    /// Creates the session for a new connection.
    pub fn welcome(&self) -> io::Result<Session> {
        let config = self.config.get(|| config(&self.demands));
        let connection = ServerConnection::new(config).map_err(io::Error::other)?;
        Ok(Session::new(connection.into()))
    }

    /// Reloads the files even if they appear unchanged.
    pub(crate) fn reload(&self) {
        self.config.renew(|| config(&self.demands));
    }

    #[doc(hidden)]
    pub fn look_again(&self) {
        self.reload();
    }

    /// Logs a failed handshake. Warnings are rate-limited.
    pub fn note_refusal(&self, caller: SocketAddr, why: &str) {
        let text = format!("{caller} was not let in by TLS: {why}");
        let mut complained = self.complained.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = complained.is_none_or(|last| last.elapsed() >= COMPLAIN_EVERY);
        if self.demands.warns && is_due {
            *complained = Some(Instant::now());
            log::warn!("{text}");
        } else {
            log::debug!("{text}");
        }
    }
}

fn config(demands: &Demands) -> Result<ServerConfig, Unusable> {
    let provider = Arc::new(ring::default_provider());
    let identity = files::identity(&demands.certificate, &demands.key, &provider)?;
    // Load the CA file even if it is unused, so that errors in it show up early.
    let named = demands.authorities.as_deref().map(files::certificates).transpose()?;
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect("ring knows the suites of both versions");
    let builder = if demands.verifies_callers {
        let roots = match &named {
            Some(named) => files::roots(named, demands.authorities.as_deref())?,
            None => system_roots()?,
        };
        let checks = verifier(roots, provider)?;
        let callers = Callers::new(checks, named.unwrap_or_default(), demands.common_name.clone());
        builder.with_client_cert_verifier(Arc::new(callers))
    } else {
        builder.with_no_client_auth()
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    Ok(config)
}

fn verifier(
    roots: RootCertStore,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn rustls::server::danger::ClientCertVerifier>, Unusable> {
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
    builder.build().map_err(|error| Unusable {
        what: "cannot check the certificates of callers".to_owned(),
        why: io::Error::other(error),
    })
}

fn system_roots() -> Result<RootCertStore, Unusable> {
    let mut roots = RootCertStore::empty();
    let found = rustls_native_certs::load_native_certs();
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        let why = match found.errors.into_iter().next() {
            Some(error) => io::Error::other(error),
            None => io::Error::from(io::ErrorKind::NotFound),
        };
        let what = "cannot read the system's certificates".to_owned();
        return Err(Unusable { what, why });
    }
    Ok(roots)
}

/// Warns if the key file is world-readable.
fn warn_of_mode(key: &Path) {
    if key.metadata().is_ok_and(|found| found.mode() & 0o004 != 0) {
        log::warn!("everybody on this machine may read {}: chmod o-r it", key.display());
    }
}
