//! Tests the Google Cloud Storage backend (type `gcs`) against a local mock. Every configuration
//! points both `endpoint` and `token_uri` at the mock, so no test contacts Google.

mod accounts;
pub(super) mod google;
pub(super) mod mock;
mod servers;
mod transfers;

use std::io::Read;

pub(crate) use mock::Mock;
use quorlite::backup::{Target, open_source, open_target};

use crate::backups::s3::{context, copy};

fn target(mock: &Mock) -> Box<dyn Target> {
    open_target("gcs", mock.sub("db"), &context()).expect("the configuration is good")
}

/// Uploads a backup, on the condition that no other client stores one under that name meanwhile.
fn put(mock: &Mock, mut bytes: &[u8]) -> Result<(), String> {
    target(mock).put_if(&copy("db", None), &mut bytes, &mut || Ok(()))
}

fn open(mock: &Mock) -> Result<Box<dyn Read + Send>, String> {
    Ok(open_source("gcs", mock.sub("db"), &context())?.open()?.ok_or("there is no copy")?)
}

fn read(mock: &Mock) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    open(mock)?.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    Ok(bytes)
}

/// Asserts that `result` is an error that contains `words` and reveals no secret.
#[track_caller]
fn assert_fails<T>(result: Result<T, String>, words: &str) {
    let error = result.map(drop).expect_err(words);
    assert!(error.contains(words), "{error}");
    for secret in ["granted-", "upload_id", "eyJ", "MII"] {
        assert!(!error.contains(secret), "{error}");
    }
}
