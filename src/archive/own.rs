//! Opens the archive on the leader that writes it.

use super::status::SharedStatus;
use crate::past::Archive;
use crate::past::Moment;
use crate::past::store::{ArchiveError, Store};
use crate::stop::Stop;

const NOT_READY: &str = "the leader has not opened it yet, or it has no copy yet. Try again soon";

impl SharedStatus {
    /// The name of the timeline that this node writes, once it has a copy.
    pub(crate) fn timeline(&self) -> Result<String, ArchiveError> {
        let (timeline, error) = self.with(|status| {
            let index = status.index.as_ref().filter(|index| !index.bases.is_empty());
            (index.map(|index| index.timeline.clone()), status.error.clone())
        });
        timeline.ok_or_else(|| unreadable(error.as_deref().unwrap_or(NOT_READY)))
    }

    /// Reads a timeline from the configured target. `stop` ends all work on the result.
    pub(crate) fn open(&self, timeline: &str, stop: &Stop) -> Result<Archive, ArchiveError> {
        let settings = self.with(|status| status.settings.clone());
        let settings = settings.ok_or_else(|| unreadable("this node has none"))?;
        let store = Store::new(&settings.address, settings.keys, stop).map_err(unreadable)?;
        Ok(Archive::pick(Archive::all(&store, Some(timeline), stop)?, Moment::Latest)?)
    }
}

fn unreadable(why: impl std::fmt::Display) -> ArchiveError {
    ArchiveError::Target(format!("cannot read the archive: {why}"))
}
