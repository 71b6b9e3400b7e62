//! Encryption of backups in the age format, which the program `age` opens too.
//!
//! A *recipient* is a public key, and an *identity* is the secret key that belongs to it. All
//! cryptography is the crate `age`'s.
//!
//! | file | purpose |
//! |---|---|
//! | `keys` | reading and making keys |
//! | `stream` | encrypting and decrypting streams |

mod keys;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use keys::{EncryptionKeys, Identities, KeyError, Recipients, WasEncrypted, generate};
pub(crate) use stream::{CHUNK_BYTES, DecryptionError, START_BYTES, is_encrypted};
