//! Proves from another machine that a target can be restored.

use std::path::Path;

use super::catalogue::Candidate;
use super::restore::{RestoreError, fetch, newest};
use crate::archive::{Archive, ArchiveError, Location, Point};
use crate::fields::Fields;
use crate::stop::Stop;

/// What was found sound.
pub(crate) struct Verified {
    /// The name of the newest copy.
    pub(crate) copy: String,
    /// The time of the newest state, in milliseconds since 1970, if the target tells it.
    pub(crate) time: Option<i64>,
    /// The end of the log, if there is an archive.
    pub(crate) end: Option<Point>,
    /// The older copy from which the log leads to the newest one.
    pub(crate) proven_from: Option<String>,
}

/// Checks the newest copy, and the archive if the other `fields` of the target name a log. It
/// works in the empty folder `scratch`. Unlike a restore, it never turns to an older copy.
pub(crate) fn verify(
    location: &Location,
    mut fields: Fields,
    scratch: &Path,
) -> Result<Verified, ArchiveError> {
    let stop = Stop::default();
    if ["log", "at", "before"].iter().any(|name| fields.take(name).is_some()) {
        let verify = || Archive::newest(&location.store(&stop)?, &stop)?.verify(scratch);
        let (copy, end, proven_from) = match verify() {
            // Retention may have removed a file during the first attempt.
            Err(ArchiveError::Damaged(_)) => verify(),
            first => first,
        }?;
        return Ok(Verified { copy, time: Some(end.time), end: Some(end), proven_from });
    }
    let mut source = newest::open(location, &stop)?;
    let Candidate { name, taken_at, .. } =
        fetch::newest(&mut source, &scratch.join("copy"), &stop)?;
    Ok(Verified { copy: name, time: taken_at, end: None, proven_from: None })
}

impl From<RestoreError> for ArchiveError {
    fn from(error: RestoreError) -> Self {
        let text = error.to_string();
        match error {
            RestoreError::Archive(error) => error,
            RestoreError::Unfit { place, unfit } => unfit.at(&place),
            RestoreError::Config(_) | RestoreError::Key(_) | RestoreError::Time(_) => {
                Self::Usage(text)
            }
            RestoreError::Place(_) => Self::Target(text),
            RestoreError::Local(_) => Self::Local(text),
            _ => Self::Damaged(text),
        }
    }
}
