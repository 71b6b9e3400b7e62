//! What a mirror follows: the cluster (`cluster`), or a backup target (`target`). Both supply deltas
//! and page changes in the formats of `engine::write::mirror`, so the same code writes the file.

use std::io::Read;
use std::time::{Duration, Instant};

use super::position_file::{PositionFile, TimelinePosition};
use crate::client::failure::Failure;
use crate::client::session::Session;
use crate::engine::write::mirror::{Mirror, MirrorError, MirrorPosition};

pub(super) const BUFFER_BYTES: usize = 256 << 10;

/// An open mirror file that holds the state of the database at `position`.
pub(super) struct OpenMirror {
    pub(super) file: Mirror,
    pub(super) position: MirrorPosition,
    /// When all pages of the file were last checked.
    pub(super) compared_at: Instant,
}

/// Why a mirror has not advanced.
pub(super) enum FollowError {
    /// The log does not lead from its position to the newest state.
    NeedsComparison,
    File(MirrorError),
    Source(Failure),
}

impl<E: Into<Failure>> From<E> for FollowError {
    fn from(error: E) -> Self {
        Self::Source(error.into())
    }
}

pub(super) trait MirrorSource {
    /// Returns the newest state, and the delta that leads to it from a file with the checksums
    /// `sums`.
    fn delta(
        &mut self,
        sums: Vec<u8>,
        session: &mut Session,
    ) -> Result<(TimelinePosition, Box<dyn Read>), Failure>;

    /// Waits briefly for changes, and applies them. Returns the time at which the mirror is now
    /// known to have been up to date, or `None` if it is not yet.
    fn follow(
        &mut self,
        mirror: &mut OpenMirror,
        position_file: &mut PositionFile,
        session: &mut Session,
    ) -> Result<Option<Instant>, FollowError>;

    /// Called when a comparison has given the mirror the state of the last delta.
    fn finish_comparison(&mut self, _: &Mirror, _: &mut PositionFile) -> Result<(), Failure> {
        Ok(())
    }

    /// Opens a mirror that can be followed without a comparison.
    fn resume(&mut self, _: &PositionFile) -> Option<OpenMirror> {
        None
    }

    /// Prepares another attempt after `failure`, and returns the longest pause before it. `None`
    /// means that the user must act.
    fn prepare_retry(&mut self, failure: &Failure, session: &mut Session) -> Option<Duration>;

    /// Whether advice may refer to the live cluster.
    fn is_cluster(&self) -> bool;
}

impl OpenMirror {
    /// A mirror whose pages have just been checked.
    pub(super) fn new(file: Mirror, position: MirrorPosition) -> Self {
        Self { file, position, compared_at: Instant::now() }
    }
}
