//! Encrypts and decrypts backups and archived log files in the age format, so that the standard
//! program `age` can open them too.
//!
//! In age's terms, a *recipient* is a public key, and an *identity* is the matching secret key. A
//! node needs only recipients to write backups. All cryptography is done by the crate `age`.
//!
//! | file | purpose |
//! |---|---|
//! | `keys` | reading and generating keys |
//! | `stream` | encrypting and decrypting streams |

mod keys;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use keys::{EncryptionKeys, Identities, KeyError, Recipients, WasEncrypted, generate};
pub(crate) use stream::{CHUNK_BYTES, DecryptionError, START_BYTES, is_encrypted};
