//! Storage backends for backups and archives: a folder, a command, an S3 or a GCS bucket.
//!
//! A [`Place`] stores named files and has no policy. A [`Address`] opens one.
//!
//! | file | purpose |
//! |---|---|
//! | `backend` | the interface; its errors |
//! | `versions` | lists at a backend where no file may be replaced |
//! | `folder` | a folder on a local or network disk |
//! | `command` | an operator's commands, and running them |
//! | `s3`, `gcs`, `bucket` | the two object stores; what they share |
//! | `facts` | facts about a backend that survive restarts |
//! | `throttle` | counting, hashing and pacing a stream |

mod bucket;
pub(crate) mod command;
mod folder;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod gcs;
pub(crate) mod memory;
mod place;
mod s3;
pub(crate) mod throttle;
pub(crate) mod versions;

pub(crate) use bucket::{PART_BYTES, SILENCE_MAX};
#[cfg(test)]
pub(crate) use place::Metadata;
pub(crate) use place::{
    CATALOGUE, Content, Guarded, LOG, Listed, MayReplace, Place, PlaceError, PlaceKind, Purpose,
    Put, Reader, optional,
};
pub use place::{Copy, Seen};

use self::versions::Versioned;
use crate::fields::{ConfigError, Fields};
use crate::stop::Stop;

/// Each thread opens a backend for itself, so that it has connections of its own.
#[derive(Clone)]
pub(crate) struct Address {
    /// The fields `type` and `sub` of a configuration.
    pub(crate) kind: String,
    pub(crate) sub: Fields,
    /// Whether no file may be replaced or removed.
    pub(crate) is_append_only: bool,
    /// Hides the versions of lists that arrived after this time, in milliseconds since 1970.
    pub(crate) as_of: Option<i64>,
}

impl Address {
    pub(crate) fn new(kind: &str, sub: Fields) -> Self {
        Self { kind: kind.to_owned(), sub, is_append_only: false, as_of: None }
    }

    /// Takes the fields `type` and `sub`.
    pub(crate) fn take(fields: &mut Fields) -> Result<Self, ConfigError> {
        Ok(Self::new(&fields.word("type")?, fields.object("sub", "in sub")?))
    }

    /// Builds the backend, without connecting to it.
    pub(crate) fn open(&self, why: Purpose, stop: &Stop) -> Result<Box<dyn Place>, ConfigError> {
        let sub = self.sub.clone();
        let place: Box<dyn Place> = match self.kind.as_str() {
            "file" => Box::new(folder::Folder::new(sub, why, stop)?),
            "exec" => Box::new(command::Commands::new(sub, why, stop)?),
            "s3" => Box::new(s3::Client::new(sub, &why, stop)?),
            "gcs" => Box::new(gcs::Client::new(sub, &why, stop)?),
            kind => {
                return Err(ConfigError::Rule(format!(
                    "unsupported storage type \"{kind}\": file, exec, s3 or gcs is needed"
                )));
            }
        };
        Ok(Box::new(Versioned::new(place, self.is_append_only, self.as_of)))
    }

    /// Whether the backend has a way to list its files.
    pub(crate) fn can_list(&self) -> bool {
        self.kind != "exec" || self.sub.peek("list").is_some()
    }
}
