//! TLS 1.2 and later, using rustls with ring's cipher suites.
//!
//! | file | purpose |
//! |---|---|
//! | `files`, `watched` | loads PEM files and reloads them on change |
//! | `authority` | issues the certificates of `init` and `join` |
//! | `flaws` | explains unsupported certificates |
//! | `incoming`, `callers` | the server side and client verification |
//! | `outgoing`, `layer` | the client side and its ureq connector |
//! | `session` | one TLS session, independent of its socket |
//! | `signing` | RSA signatures outside TLS |

mod authority;
mod callers;
mod files;
mod flaws;
mod incoming;
mod layer;
mod outgoing;
mod session;
mod signing;
mod watched;

pub(crate) use authority::{CannotIssue, issue, new_authority};
pub use files::Unusable;
pub use incoming::{Demands, Doorkeeper};
pub use layer::{Encrypted, Layer};
pub(crate) use outgoing::is_bad_certificate;
pub use outgoing::{Caller, Trust};
pub use session::{NOTHING_IN_COMMON, Session, describe, is_not_begun, is_of_handshake, not_begun};
pub(crate) use signing::{CannotSign, RsaKey};
