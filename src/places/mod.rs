//! The places that keep backups and archives: a folder, a command, an S3 or a GCS bucket.
//!
//! A [`Place`] stores named files and has no policy. An [`Address`] opens one.
//!
//! | file | purpose |
//! |---|---|
//! | `place`, `error` | the interface; its errors |
//! | `address` | the settings of a place |
//! | `versions` | lists at a place where no file may be replaced |
//! | `folder` | a folder on a local or network disk |
//! | `command` | an operator's commands, and running them |
//! | `s3`, `gcs`, `bucket` | the two object stores; what they share |
//! | `memory` | facts about a place that survive restarts |
//! | `throttle` | counting, hashing and pacing a stream |

mod address;
mod bucket;
pub(crate) mod command;
mod error;
mod folder;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod gcs;
pub(crate) mod memory;
mod place;
mod s3;
pub(crate) mod throttle;
pub(crate) mod versions;

pub(crate) use address::Address;
pub(crate) use bucket::SILENCE_MAX;
pub(crate) use error::{PlaceError, optional};
#[cfg(test)]
pub(crate) use place::Metadata;
pub(crate) use place::{
    CATALOGUE, Content, Guarded, LOG, Listed, MayReplace, Place, PlaceKind, Purpose, Put, Reader,
};
pub use place::{Copy, Seen};

use crate::fields::{ConfigError, Fields};
use crate::stop::Stop;

/// Builds the place that the fields `type` and `sub` name, without connecting to it.
pub(crate) fn open(
    kind: &str,
    sub: Fields,
    purpose: Purpose,
    stop: &Stop,
) -> Result<Box<dyn Place>, ConfigError> {
    Ok(match kind {
        "file" => Box::new(folder::Folder::new(sub, purpose, stop)?),
        "exec" => Box::new(command::Commands::new(sub, purpose, stop)?),
        "s3" => Box::new(s3::Client::new(sub, &purpose, stop)?),
        "gcs" => Box::new(gcs::Client::new(sub, &purpose, stop)?),
        _ => {
            return Err(ConfigError::Rule(format!(
                "unsupported storage type \"{kind}\": file, exec, s3 or gcs is needed"
            )));
        }
    })
}
