//! TLS 1.2 and later for listeners and for outgoing connections, using rustls with ring's cipher
//! suites.
//!
//! `Doorkeeper` accepts connections with the settings in `Demands`, and `Caller` opens them with
//! the settings in `Trust`. Both reload their certificate files when those change, so a renewal
//! needs no restart.
//!
//! | file | purpose |
//! |---|---|
//! | `files`, `watched` | loads PEM files; reloads them on change |
//! | `authority` | issues the certificates for `quorlited init` and `quorlited join` |
//! | `expiry` | warns about certificates that expire |
//! | `provider` | selects the cryptography library |
//! | `rsa` | RSA signatures outside TLS |
//! | `unsupported` | explains unsupported certificates |
//! | `incoming` | the server side and client verification |
//! | `resolver` | chooses among a listener's certificates |
//! | `outgoing`, `connector` | the client side; its ureq connector |
//! | `session` | one TLS session, independent of its socket |

mod authority;
mod connector;
mod expiry;
mod files;
mod incoming;
mod outgoing;
mod provider;
mod resolver;
mod rsa;
mod session;
mod unsupported;
mod watched;

pub(crate) use authority::{
    CannotIssue, certifiable_name, constrained_authority, is_private_name, issue, new_authority,
};
pub use connector::{Encrypted, Layer};
pub use files::Unusable;
pub(crate) use files::is_pem;
pub use incoming::{Demands, Doorkeeper};
pub(crate) use outgoing::is_bad_certificate;
pub use outgoing::{Caller, Trust};
pub(crate) use rsa::{CannotSign, RsaKey};
pub(crate) use session::is_not_tls;
pub use session::{NOTHING_IN_COMMON, Session, describe, is_not_begun, is_of_handshake, not_begun};

/// Returns the error that a handshake with a plain HTTP server produces.
#[cfg(test)]
pub(crate) fn plain_http_error() -> std::io::Error {
    std::io::Error::other(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType))
}
