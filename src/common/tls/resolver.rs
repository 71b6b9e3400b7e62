//! Chooses which certificate a listener presents in each handshake.
//!
//! A node that was set up with `init` or `join` can have several: one that the administrator has
//! configured, and those issued by the cluster's own authority. The first certificate that is valid
//! for the client's server name (SNI) is chosen. A client that specifies the cluster's authority in
//! its handshake always gets an issued certificate, if there is one.

use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::pki_types::ServerName;
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::authority::are_cluster_authorities;

#[derive(Debug)]
pub(super) struct CertificateResolver {
    /// The certificate from the flags. It also serves clients that send no server name, or an
    /// unknown one.
    pub(super) configured: Arc<CertifiedKey>,
    /// The certificates issued by the cluster's authority. The last one covers all names and
    /// addresses.
    pub(super) issued: Vec<Arc<CertifiedKey>>,
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().and_then(|name| ServerName::try_from(name).ok());
        let has_name = |key: &&Arc<CertifiedKey>| {
            let parsed = key.cert.first().and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
            parsed
                .zip(name.as_ref())
                .is_some_and(|(leaf, name)| verify_server_name(&leaf, name).is_ok())
        };
        let wants_issued = hello.certificate_authorities().is_some_and(are_cluster_authorities);
        let is_issued = self.issued.iter().any(|key| key.cert == self.configured.cert);
        let chosen = if wants_issued || is_issued {
            self.issued.iter().find(has_name).or(self.issued.last())
        } else {
            [&self.configured].into_iter().chain(&self.issued).find(has_name)
        };
        Some(Arc::clone(chosen.unwrap_or(&self.configured)))
    }
}
