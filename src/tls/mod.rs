//! TLS 1.2 and later, using rustls with ring's cipher suites.
//!
//! | file | purpose |
//! |---|---|
//! | `files` | loads PEM files and reloads them on change |
//! | `authority` | issues the certificates of `init` and `join`; RSA signatures outside TLS |
//! | `flaws` | explains unsupported certificates |
//! | `incoming` | the server side and client verification |
//! | `outgoing` | the client side and its ureq connector |
//! | `session` | one TLS session, independent of its socket |

mod authority;
mod files;
mod flaws;
mod incoming;
mod outgoing;
mod session;

pub(crate) use authority::{CannotIssue, CannotSign, RsaKey, issue, new_authority};
pub use files::Unusable;
pub use incoming::{Demands, Doorkeeper};
pub(crate) use outgoing::is_bad_certificate;
pub use outgoing::{Caller, Encrypted, Layer, Trust};
pub use session::{NOTHING_IN_COMMON, Session, describe, is_not_begun, is_of_handshake, not_begun};
