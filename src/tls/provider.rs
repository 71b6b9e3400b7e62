//! The cryptography behind every TLS connection.
//!
//! rustls deprecates its provider for `ring` since 0.23.48, because that has no post-quantum key
//! exchange. Its other provider needs AWS-LC, a second and much larger C library for each board.

#![allow(deprecated, reason = "a build without the lock file may get such a version of rustls")]

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
