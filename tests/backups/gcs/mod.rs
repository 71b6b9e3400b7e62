//! Tests the Google Cloud Storage backend (type `gcs`) against a local mock. Every configuration
//! points both `endpoint` and `token_uri` at the mock, so no test contacts Google.
//!
//! These are quick tests.

mod accounts;
pub(super) mod google;
pub(super) mod mock;
mod servers;
mod transfers;

use std::io::Read;

pub(crate) use mock::Mock;
use quorlite::recovery::backends::BackendError;
use quorlite::recovery::backup::target::BackupTarget;

use crate::backups::s3::{copy, open_backup, open_target, upload_if_unchanged};

fn target(mock: &Mock) -> BackupTarget {
    open_target("gcs", mock.sub("db")).expect("the configuration is good")
}

fn put(mock: &Mock, bytes: &[u8]) -> Result<(), BackendError> {
    upload_if_unchanged(&target(mock), &copy("db", None), bytes, &mut || Ok(()))
}

fn open(mock: &Mock) -> Result<Box<dyn Read + Send>, String> {
    Ok(open_backup("gcs", mock.sub("db"))?.ok_or("there is no copy")?)
}

fn read(mock: &Mock) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    open(mock)?.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    Ok(bytes)
}

/// Asserts that `result` is an error that contains `words` and reveals no secret.
#[track_caller]
fn assert_fails<T>(result: Result<T, impl ToString>, words: &str) {
    let error = result.err().expect(words).to_string();
    assert!(error.contains(words), "{error}");
    for secret in ["granted-", "upload_id", "eyJ", "MII"] {
        assert!(!error.contains(secret), "{error}");
    }
}
