//! The running node: the threads that connect Raft, the log, SQLite and the HTTP API.
//!
//! # Terms
//!
//! * A *draft* is the leader's view of the database with its uncommitted changes.
//! * A *detached body* is a file that a log entry refers to by SHA-256 instead of containing it.
//! * The *mark* is the file that records which entry the database on disk corresponds to.
//! * An *incarnation* is the random name of a data directory.
//!
//! # Threads
//!
//! | thread | owns | receives | sends |
//! |---|---|---|---|
//! | `consensus` | the Raft core, the membership, unsaved proposals | proposals, reads, messages, sync progress, ticks | entries and the commit index to the writer; messages to the links; read indexes |
//! | `writer` | the log's end, SQLite's write connection, the mark | orders to append, apply, install, pin, checkpoint | sync progress; outcomes to callers |
//! | links (in `transport`, two per peer) | the connections to one peer | outgoing messages | responses and delivery failures |
//! | `joining` | the join state | | this node's addresses to peers |
//! | `clocks` | | the peers' times | the clock skew to the board |
//! | `maintenance` | its schedule | | proposals of VACUUM and PRAGMA optimize |
//! | `scrub` | its schedule, running repairs | scrub and repair tasks | pin and hold orders to the writer; calls to peers |
//! | callers (`api-N`, `node-N`) | a borrowed or pinned read connection | their own replies | events; pin and checkpoint orders |
//! | `dump`, `gzip-N` | the input of an SQL or compressed backup | | backup data, through bounded pipes |
//!
//! # Files
//!
//! | file | purpose |
//! |---|---|
//! | `answers` | request, response and error types; read this first |
//! | `handle`, `admission` | the interface for callers; admission of writes |
//! | `reads` | read consistency levels |
//! | `settings`, `directory`, `assembly`, `start` | configuration; opening the data directory; connecting the parts; starting and stopping threads |
//! | `identity`, `peers_file`, `skipped` | the identity file; manual recovery; manually skipped entries |
//! | `survivors` | checking for a live leader before a manual recovery |
//! | `forget` | moving damaged data aside so that the node can rejoin |
//! | `rescue/` | exporting a stopped node's data as one SQLite file |
//! | `consensus`, with `turns`, `proposing`, `peers`, `handing`, `changing` | consensus state and events; its lock and thread; proposals; peer messages; sending bodies; membership and leadership changes |
//! | `writer`, with `saving`, `pace`, `pending`, `applying`, `running`, `detaching`, `upkeep`, `room` | the writer thread; log writes; sync latency; unapplied entries; applying; client requests; oversized changes; checkpoints, pins and limits; disk space |
//! | `maintenance` | scheduled VACUUM and PRAGMA optimize |
//! | `joining`, `founding`, `calls`, with `neighbours` | joining a cluster; forming one; JSON calls between nodes; their transport |
//! | `changes` | pure rules for membership changes |
//! | `membership`, `memberships`, `moves` | the membership format; its history; addresses not yet in the log |
//! | `clocks` | detecting clock skew |
//! | `inbox` | turning peers' requests into events |
//! | `copying` | database transfers and the log entries they need |
//! | `board` | state published by the consensus and writer threads |
//! | `status`, `pulse` | status reports; liveness checks |
//! | `scrub/`, with `holding` | finding and repairing corruption; the writer's part in that |
//! | `backups`, `digest`; `loads`, `claims`, `named_bodies` | backups and content digests; uploads and reference counts for their files |
//! | `restoring` | restoring a backup into a new cluster |
//! | `flaw` | bugs that tests inject |
//!
//! # The path of a write
//!
//! On the leader, [`Handle::execute`] sends the parsed request to the writer. The writer runs all
//! queued requests in a draft. It then locks the consensus state and proposes the changed pages as
//! one entry, which goes to its own queue and to the links at once. The writer appends all queued
//! entries and syncs. Each follower does the same before it acknowledges the append. The entry is
//! committed once a majority that includes the leader holds it. Every node's writer then writes the
//! pages to its database, and the leader's writer responds to the callers.
//!
//! While any member runs a release without page support, the log holds SQL that every node runs.
//!
//! # Invariants
//!
//! * A write is acknowledged only after it is synced on a majority and applied locally.
//! * A thread that holds the consensus lock touches no disk, waits for no socket and runs no SQL.
//! * Only the writer thread writes to the log or to SQLite.
//! * A panic in `consensus` or `writer` ends the process, because their state cannot be trusted.
//!   The next start recovers as after a power cut.
//! * A local failure to apply an entry is never returned as that entry's outcome.
//! * A write that may have taken effect is never reported as not done.

mod assembly;
mod board;
mod bodies;
mod clocks;
mod cluster;
mod consensus;
mod copying;
mod directory;
mod flaw;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod handle;
mod joining;
mod loads;
mod maintenance;
mod messages;
mod peer_requests;
mod proposals;
mod requests;
mod rescue;
mod scrub;
mod settings;
mod start;
mod status;
mod writer;

#[cfg(test)]
#[path = "../../tests/nodes/mod.rs"]
mod simulation;

pub use cluster::membership::Member;
pub use copying::IncomingCopy;
pub use directory::StartError;
pub use directory::forget::forget;
pub use handle::Handle;
pub use handle::digest::Digest;
pub use handle::liveness::{Dead, Pulse};
pub use handle::reads::Reading;
pub use handle::restoring::Restored;
pub use joining::calls::Reach;
pub use joining::neighbours::Neighbours;
pub use requests::{
    Accept, Allowance, Answer, Backup, BackupError, BackupHead, Content, DigestError, Format,
    Freshness, Level, LoadError, MemberError, ProposeError, Query, ReadError,
};
pub use rescue::{Rescued, rescue};
pub use scrub::{Comparison, ScrubReport, ScrubStatus};
pub use settings::{ClusterSettings, DiskLimits, JoinAs, ScrubSettings, Settings};
pub use start::Node;
pub use status::{
    BackupsStatus, Cluster, DatabaseStatus, DiskStatus, PeerStatus, ReadFaults, Status,
};
