//! The running node: the threads that connect Raft, the log, SQLite and the HTTP API.
//!
//! `raft` is a pure state machine, and `storage` and `engine` are libraries. This module drives
//! them. The server starts a `Node`, and the API reaches it through a `Handle`. The manual's
//! page on the architecture follows one write through the files.
//!
//! # Terms
//!
//! * The *draft* is the leader's copy-on-write overlay of the database, in which it runs SQL. It
//!   holds the changes that are not yet committed.
//! * A *detached body* is a file that a log entry refers to by SHA-256 instead of containing it.
//! * The *checkpoint record* (`Mark`) is the file that records which entry the database on disk
//!   corresponds to.
//! * An *incarnation* is the random id of a data directory.
//! * A *snapshot* is a read transaction that holds the database as of one entry.
//! * A *scrub* checks the whole database for corruption.
//! * The *archive* is the copy of the log at a backup target, for point-in-time recovery.
//! * The *watermark* is the file that records how far the log was synced.
//!
//! # Threads
//!
//! | thread | owns | receives | sends |
//! |---|---|---|---|
//! | `consensus` | the Raft core, the membership, unsaved proposals | proposals, reads, messages, sync progress, ticks | entries and the commit index to the writer; messages to the links; read indexes |
//! | `writer` | the log's end, SQLite's write connection, the checkpoint record | writes to run; commands to append, apply, install, take a snapshot, checkpoint | changed pages to the consensus state; sync progress; outcomes to callers |
//! | links (in `transport`, two per peer) | the connections to one peer | outgoing messages | responses and delivery failures |
//! | `answers` | | the results of large entries | each result to its caller |
//! | `checkpoint` | | | the new checkpoint record, after the syncs of one checkpoint |
//! | `compaction` | the removal of obsolete log segments; the syncs of the watermark | | |
//! | `joining` | the join state | | this node's addresses to peers |
//! | `discovery` | | | the addresses of the voters to Consul or etcd |
//! | `clocks` | | the peers' times | the clock skew to the shared state |
//! | `ranking` | | the voters whose priority to query | their reports to the consensus state |
//! | `maintenance` | its schedule | | proposals of VACUUM and PRAGMA optimize |
//! | `scrub` | its schedule, running repairs | scrub and repair tasks | snapshot and hold commands to the writer; calls to peers |
//! | callers (`api-N`, `node-N`) | a borrowed or pinned read connection | their own replies | events; snapshot and checkpoint commands |
//! | `dump`, `gzip-N` | the input of an SQL or compressed backup | | backup data, through bounded pipes |
//!
//! # Files
//!
//! | file | purpose |
//! |---|---|
//! | `requests`, `status`, `settings` | plain types for callers; read these first |
//! | `messages` | the messages between the threads |
//! | `write_request`, `proposals` | a write before it runs; its entry on the way to the log |
//! | `shared` | state published by the consensus and writer threads |
//! | `handle/` | the interface for callers: writes, reads, backups, digests, status, liveness |
//! | `consensus/` | the consensus thread and its private state |
//! | `writer/` | the writer thread and its private state |
//! | `sessions/` | transactions and other state that span requests |
//! | `cluster/` | the membership, its rules, priorities, the identity file and `peers.json` |
//! | `joining/` | joining or forming a cluster; JSON calls between nodes |
//! | `identity/` | which cluster this node is in; takeovers (manual failovers) and rejoins |
//! | `scrub/` | finding and repairing corruption |
//! | `refill/` | fetching a lost identity or database from the peers before a start |
//! | `directory/`, `start` | opening the data directory; connecting the parts; starting and stopping threads |
//! | `rescue` | exporting a stopped node's data as one SQLite file |
//! | `salvage` | applying entries to a database that has lost pages |
//! | `unarchived` | the entries that the archive still needs |
//! | `request_context` | whether a request may trim the undo log, and whether the undo log kept its write |
//! | `space_manager`, `undo_trimming` | freeing disk space for other threads, and what they may trim for it |
//! | `queue_losses` | remembering that queued writes may have been dropped |
//! | `obstacles` | what keeps `history --forget` from erasing deleted data |
//! | `page_source` | fetching an intact copy of a damaged page from the peers |
//! | `peer_requests` | turning peers' requests into events |
//! | `loads`, `bodies` | uploads; reference counts for detached bodies |
//! | `uploaded_script` | SQL text that runs while it is still being uploaded |
//! | `snapshot_transfers` | database transfers and the log entries they need |
//! | `clocks`, `maintenance` | detecting clock skew; scheduled VACUUM and PRAGMA optimize |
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

mod bodies;
mod clocks;
mod cluster;
mod consensus;
mod directory;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod handle;
mod identity;
mod joining;
mod loads;
mod maintenance;
mod messages;
mod obstacles;
mod page_source;
mod peer_requests;
mod proposals;
pub(crate) mod queue_losses;
mod refill;
mod request_context;
mod requests;
mod rescue;
mod salvage;
mod saved_copies;
mod scrub;
mod sessions;
mod settings;
mod shared;
mod snapshot_transfers;
mod space_manager;
mod start;
mod status;
mod unarchived;
mod undo_trimming;
mod uploaded_script;
mod write_request;
mod writer;

#[cfg(test)]
#[path = "../../tests/node_simulation/mod.rs"]
mod simulation;

pub(crate) use clocks::SKEW_MAX;
pub use cluster::membership::Member;
pub(crate) use cluster::ranking::PRIORITY_DEFAULT;
pub(crate) use cluster::routes::{PeerRoute, PeerRoutes};
pub(crate) use directory::archive_recovery::{ArchiveSource, ArchivedTimeline, EntrySink};
pub(crate) use directory::forget::EMPTY_BYTES_MAX;
#[cfg(test)]
pub(crate) use directory::tests::settings as test_settings;
pub use directory::{StartError, forget::forget};
pub use handle::Handle;
pub use handle::admin::Admin;
pub use handle::backups::Backups;
pub(crate) use handle::backups::{EarlierState, is_strong_tag};
pub(crate) use handle::cluster_state::{StateError, StateStore};
pub use handle::database::LocalDatabase;
pub use handle::digest::{Digest, Digests};
pub use handle::disk::Disk;
pub use handle::entries::AppliedEntries;
pub use handle::health::Health;
pub(crate) use handle::history::RestoreLog;
pub(crate) use handle::killing::WorkControl;
pub use handle::leadership::Leadership;
pub use handle::liveness::{Dead, Pulse};
pub use handle::loads::Restored;
pub(crate) use handle::loads::UploadOptions;
pub use handle::previous::PreviousDatabase;
pub use handle::raft::RaftStatus;
pub use handle::reads::{Reading, Reads};
pub use handle::repair::Repairs;
pub(crate) use handle::routes::{Network, PeerContact};
pub(crate) use handle::sessions::SessionHost;
pub use handle::status::StatusReports;
pub(crate) use handle::time_travel::TimeTravel;
pub(crate) use identity::{RecoveryCommand, RecoveryProgress, monitor::ProcessHooks};
pub use joining::discovery::{Discovery, List, Register};
pub use joining::neighbours::Neighbours;
pub use joining::permissions::Reach;
pub(crate) use maintenance::{ANALYSIS_LIMIT_DEFAULT, optimize_request};
pub(crate) use obstacles::Obstacle;
pub(crate) use refill::fetch::Refill;
pub(crate) use request_context::RequestContext;
pub use requests::{
    Accept, Allowance, Answer, Backup, BackupError, BackupHead, DigestError, Format, Freshness,
    Level, LoadError, MemberError, ProposeError, Query, ReadError,
};
pub use rescue::{Rescued, rescue};
pub(crate) use sessions::receipt::{ActiveTicket, CommitReceipt, TicketOutcome};
pub(crate) use sessions::request::{LOST, SessionClient, lost};
pub(crate) use sessions::session::{ClientRequestState, Session, SessionError};
pub(crate) use sessions::table::SessionKey;
pub(crate) use settings::HostSettings;
pub use settings::{Capture, ClusterSettings, DiskLimits, JoinAs, ScrubSettings, Settings};
pub(crate) use shared::Admission;
pub use snapshot_transfers::IncomingCopy;
pub use start::Node;
pub use status::{
    BackupsStatus, Cluster, Comparison, DatabaseStatus, DiskStatus, PeerStatus, ReadFaults,
    ScrubReport, ScrubStatus, Status,
};
pub(crate) use write_request::{Patience, ScriptOptions, SqlOptions, Statements, WriteKind};

pub(crate) use crate::replication::transport::{CallError, KeyHeaders, UNKNOWN_HEADER};
