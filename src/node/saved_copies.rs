//! The name prefixes of the copies that a node sets aside in its data directory. Such a copy may
//! hold the last copy of a write, so only the user deletes it.

/// The data of a node that a takeover has left out.
pub(super) const BEFORE_REJOIN: &str = "before-rejoin-";
/// The database that a repair replaces.
pub(super) const BEFORE_REPAIR: &str = "before-repair-";
/// The data of a node whose acknowledged writes the cluster has lost.
pub(super) const LOST_WRITES: &str = "lost-writes-";
/// The files of a node that has been reset.
pub(super) const FORGOTTEN: &str = "forgotten-";

pub(super) const ALL: [&str; 5] = [BEFORE_REJOIN, BEFORE_REPAIR, LOST_WRITES, FORGOTTEN, "damaged"];
