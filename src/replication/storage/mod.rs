//! The Raft log, and the other files that must survive a crash.
//!
//! Only this module and `common::disk` sync files. It makes data durable before the node acknowledges
//! it, and detects later loss or corruption.
//!
//! ```text
//! data directory                                                          module
//!   lock                     one process at a time                        disk::lock
//!   raft/                    the log                                      log
//!     0000000007-00000000000000031250.log    sealed: full, synced, read only
//!     0000000008-00000000000000062500.log    the active segment
//!     watermark              how far the log is synced and committed      watermark
//!     damaged/               the segments of the last damaged log         salvage
//!   bodies/                  large payloads, named by their SHA-256       bodies
//!   reserve                  space to free when the disk is full          reserve
//! ```
//!
//! # Format
//!
//! The log is one stream of records, split into segment files. `record` documents the layout of a
//! record, and `segment` the layout of a segment's head. Replaying the records in order rebuilds
//! the log:
//!
//! | record | meaning |
//! |--------|---------|
//! | head | starts a segment after the entry with this ID; holds version and salt |
//! | hard state | sets term and vote; repeated after each head |
//! | entry | appends the next entry |
//! | truncate | drops the entries after this ID |
//! | compact | drops the entries up to this ID |
//! | reset | drops all entries; the log continues after this ID |
//!
//! Segments are append-only, because truncating the file to drop conflicting entries could lose a
//! vote that was written after them. All changes therefore have a single order, and a batch can mix
//! any kinds of record.
//!
//! Every record repeats the previous record's checksum, also across segments. This chain detects
//! lost, duplicated and misplaced records.
//!
//! # Batches
//!
//! ```text
//! append, set_hard_state, truncate_from, compact    buffered; already visible to readers
//! sync                                              one write, one fdatasync; now durable
//! ```
//!
//! A batch starts where the synced data ends. The file is zero-filled ahead, so most syncs do not
//! change its length. A segment over its size limit is sealed after a batch, never within one.
//!
//! # Torn or damaged
//!
//! A power cut during a sync may leave any subset of the batch's sectors written. A bad record in
//! the last batch is therefore only *torn*, even if good records follow it, because the batch was
//! never acknowledged. An earlier bad record is *damaged*: it was synced and may have been
//! acknowledged.
//!
//! Each record stores how far its segment was synced when it was written. A separate file, the
//! *watermark*, also records a recent synced position. Recovery classifies a bad record at offset
//! `X` like this:
//!
//! | condition | result |
//! |-----------|--------|
//! | a later segment exists | damaged: a segment is synced before it is sealed |
//! | a valid header after `X` has `synced > X` | damaged |
//! | the watermark is beyond `X`, even if only zeros follow | damaged |
//! | it is the head or the first hard state | damaged: both are synced before the file is named |
//! | its checksums are valid but its contents are impossible | damaged |
//! | otherwise | torn: the segment is truncated at `X` |
//!
//! A damaged log does not open, and `storage::salvage` builds a new one from what is left of it. A
//! torn log is truncated and synced before any new write, so that old bytes cannot reappear. An
//! intact log is synced too, because a killed process may have left it only in the page cache.
//!
//! Header checksums use a salt that only this node knows, so client data cannot be mistaken for a
//! record.
//!
//! Damage that starts after the watermark and extends to the log's end looks like a torn write. To
//! detect it, the caller must compare the log's end with what is known elsewhere.
//!
//! # Failures
//!
//! * If the disk is full, the batch is dropped, the file is truncated and synced, and the log stays
//!   usable. The zero-filled space acts as a small reserve.
//! * A failed sync or any other failed write is fatal, because the kernel may drop the pages and
//!   report success for the next sync. All later writes fail, and the process exits.
//! * A crash while creating a segment leaves a temporary file, which startup removes. A crash while
//!   removing segments leaves no gap, because they are removed oldest first with a sync each.
//!
//! # Invariants
//!
//! * After `sync` returns `Ok`, the data survives any crash unchanged, or the log does not open.
//! * A read returns exactly the bytes that were appended. An unreadable entry is an error, never
//!   "no such entry".
//! * Every segment holds the hard state, so compaction cannot lose it.
//! * A length read from a file is never used to size an allocation before its checksum is verified.
//! * A file under its final name (a segment, a body, or a file from `durable`) is complete.

pub mod bodies;
pub(crate) mod checked_file;
pub mod copies;
pub mod inspect;
pub mod outbox;
pub mod reserve;
pub(crate) mod salvage;
pub(crate) mod space_claim;
pub(crate) mod watermark;

mod batch;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod index;
mod log;
mod options;
mod reader;
mod record;
mod recovery;
mod segment;
mod window;

pub use index::Entry;
pub use log::{Log, LogError};
pub use options::Options;
pub use reader::{ReadError, Reader};
pub use record::{BODY_BYTES_MAX, Flaw, Kind};
pub use recovery::{Cut, OpenError, Recovered};
