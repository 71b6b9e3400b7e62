//! Decrypts a backup in the age format into a private temporary file.
//!
//! Decryption detects damage only when it reaches the damaged chunk, so the whole file is decrypted
//! before any of it is used.

use std::io::{Read, Write as _};
use std::path::Path;

use super::inspect;
use super::inspect::unwritable;
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::signals::interrupt::TempPath;
use crate::client::temporary::private_dir;
use crate::common::encrypt::{self, DecryptionError, KeyError};
use crate::common::util::streams;

/// The size of age's chunks.
const COPY_BYTES: usize = 64 << 10;

/// Whether `path` is a regular file that can be read and is encrypted.
pub(crate) fn is_encrypted(path: &Path) -> bool {
    let start = || inspect::start_of(path, encrypt::START_BYTES as u64);
    path.is_file() && start().is_ok_and(|start| encrypt::is_encrypted(&start))
}

/// Decrypts all of `source` into a temporary file. `bytes` is the size of `source`, if known.
pub(crate) fn copy(
    name: &str,
    source: impl Read,
    bytes: Option<u64>,
    session: &Session,
) -> Result<TempPath, Failure> {
    let mut plaintext =
        session.identities()?.open(source).map_err(|error| open_failure(name, &error))?;
    let (mut file, copy) = private_dir::make_file(bytes.unwrap_or(0))?;
    let progress = session.terminal.progress("decrypting", bytes);
    let mut buffer = vec![0; COPY_BYTES];
    let read_failure = |error| {
        let is_damage = DecryptionError::is_damage(&error);
        open_failure(
            name,
            &if is_damage { DecryptionError::Damaged } else { DecryptionError::Unreadable(error) },
        )
    };
    while let count @ 1.. = streams::read(&mut plaintext, &mut buffer).map_err(read_failure)? {
        file.write_all(&buffer[..count]).map_err(|error| unwritable(&copy, &error))?;
        progress.add(count as u64);
    }
    Ok(copy)
}

/// Returns the failure for an encrypted file that cannot be decrypted.
fn open_failure(name: &str, error: &DecryptionError) -> Failure {
    let (status, hint) = match error {
        DecryptionError::NoIdentity | DecryptionError::WrongIdentity => (Status::Usage, ""),
        DecryptionError::Foreign => (Status::BadFile, ""),
        DecryptionError::Damaged => {
            (Status::BadFile, ". Nothing of it was used. Use another backup")
        }
        DecryptionError::Unreadable(_) => (Status::LocalFile, ""),
    };
    Failure::new(status, format!("{name} {error}{hint}"))
}

impl From<KeyError> for Failure {
    fn from(error: KeyError) -> Failure {
        let is_local = matches!(error, KeyError::Unreadable { .. });
        Failure::new(if is_local { Status::LocalFile } else { Status::Usage }, error.to_string())
    }
}
