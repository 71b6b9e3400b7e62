//! The undo log, which lets a node show earlier states of its database without a backup (time
//! travel). Queries of a point in time, `diff` and `revert` use it.
//!
//! While the writer thread applies a Raft entry, it appends a record with the old form of each
//! changed page. Records are grouped into blocks, and blocks into segment files, which expire as a
//! whole. A reader pins a snapshot of the current database, and rolls back only the pages that it
//! reads.
//!
//! | file | purpose |
//! |---|---|
//! | `format` | the on-disk format of a segment |
//! | `packing` | encodes the old form of a page as a delta against its new form |
//! | `segment` | reads and truncates one segment file |
//! | `segment_list` | the list of segments, which all threads share |
//! | `retention` | pure functions that decide which segments to delete |
//! | `cost` | predicts the disk space that an entry needs |
//! | `recorder` | buffers and writes the records |
//! | `applying` | keeps the recorder at the last applied entry, also across loads |
//! | `records` | iterates over the records, newest first |
//! | `times` | finds the entry for a wall-clock time |
//! | `page_index` | finds the records of a page |
//! | `state` | rolls pages back |
//! | `reader` | the interface for readers |
//! | `lending` | copies a segment to a member that does not have it |
//!
//! # Invariants
//!
//! * **A page is exact, or its read fails.** Each rollback step verifies the page's checksums
//!   before and after. The checksums of an entry's pages must also reproduce that entry's chain
//!   checksum (the running checksum over all page changes).
//! * **No error here fails a write or a start.** The undo log only becomes shorter.
//! * **A full disk deletes nothing by itself.** The writer's disk accounting decides that.
//! * **The segments have no gap.** Everything before a gap or before damage is deleted.
//! * **Records are written before the checkpoint record (`Mark`) passes their entries.** A start
//!   truncates the undo log at the checkpoint, and replaying the Raft log writes the rest again.

mod applying;
mod cost;
mod error;
mod format;
mod lending;
pub(super) mod packing;
mod page_index;
mod reader;
pub(super) mod recorder;
mod records;
mod retention;
mod segment;
mod segment_list;
mod state;
#[cfg(test)]
mod tests;
mod times;

pub(crate) use cost::{DiskCost, StepSizes};
pub(crate) use error::{UndoError, UndoPoint};
pub(crate) use format::UndoKind;
pub(crate) use reader::{UndoReader, UndoStep};
pub(crate) use retention::UndoLimits;
pub(crate) use segment_list::UndoLog;

/// The name of the undo log's directory, inside the data directory.
pub(crate) const DIR_NAME: &str = "past";
