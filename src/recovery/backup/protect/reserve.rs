//! Keeps all temporary files together from using the disk space that the application needs.
//!
//! Each job checks the free space before it begins, but a copy of the file and the verification of a
//! backup may then grow at the same time. With this reserve, one of them fails instead.

use std::path::Path;
use std::sync::Arc;

use crate::common::os::{self, FreeMargin, SpaceManager, UndoTrimming};

pub(super) struct SpaceReserve(FreeMargin);

impl SpaceReserve {
    /// Reserves `min_free` on the disk of `dir`, for as long as the result exists.
    pub(super) fn hold(dir: &Path, min_free: FreeMargin) -> Arc<Self> {
        let reserve = Arc::new(Self(min_free));
        os::register_space_manager(dir, Arc::<Self>::downgrade(&reserve));
        reserve
    }
}

/// Unlike a node, `protect` has no space that it could give up.
impl SpaceManager for SpaceReserve {
    fn reclaim_space(&self, _: u64, _: UndoTrimming) {}

    fn undo_log_bytes(&self) -> u64 {
        0
    }

    fn undo_log_advice(&self) -> Option<String> {
        None
    }

    fn claimed_bytes(&self) -> u64 {
        self.0.bytes()
    }
}
