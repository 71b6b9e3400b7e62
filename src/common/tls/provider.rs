//! Selects `ring` as the cryptography provider for every TLS connection.
//!
//! rustls has deprecated its `ring` provider since 0.23.48, because that provider has no
//! post-quantum key exchange. We keep it because the alternative needs AWS-LC, a second and much
//! larger C library to build for every platform.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

#[expect(deprecated, reason = "see the module comment")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
