//! The running node: the threads that join protocol, log, SQLite and the HTTP API.
//!
//! # Threads
//!
//! | thread | owns | is told | tells |
//! |---|---|---|---|
//! | `consensus` | the raft core, the members, proposals not yet saved | proposals, reads, messages, "saved up to", ticks | the writer what to save and what is committed; the links what to send; readers their index |
//! | `writer` | the log's end, SQLite's write connection, the mark | append and apply, install, pin, checkpoint | "saved up to"; outcomes to whoever waits |
//! | links (in `transport`, two a peer) | the connections to one other node | what to send | answers, and what could not be sent |
//! | `joining` | the way into a cluster | | other nodes, by small questions: where this node is |
//! | `clocks` | | other nodes, by small questions for the time | the board |
//! | `maintenance` | its timetable | the time | proposals of VACUUM and PRAGMA optimize |
//! | `scrub` | its timetable, and the exchange of a damaged database | orders to scrub or repair | the writer to pin and to hold; other nodes, by small questions |
//! | callers (`api-N`, `node-N`) | a borrowed read connection, or a backup's pinned one | | events, orders to pin or to make a checkpoint; each waits for its own reply |
//! | `dump`, `gzip-N` | what a backup in SQL or a packed one is made from | | its bytes, through bounded pipes |
//!
//! # Files
//!
//! | file | is for |
//! |---|---|
//! | `answers` | what callers ask and are answered: read this first |
//! | `handle`, `admission` | the door: every question a caller may ask; which writes are let in |
//! | `reads` | what must be true before a read is served here |
//! | `settings`, `directory`, `assembly`, `start` | what a node is told; what a data directory says; joining all parts; starting and stopping the threads |
//! | `identity`, `peers_file`, `skipped` | whose promises a directory holds; members set, and entries passed over, by hand |
//! | `survivors` | whether there is still a leader when members are set by hand |
//! | `forget` | a damaged directory set aside, so that its node can join again as new |
//! | `rescue/` | everything that a stopped node's disk has, as one SQLite file |
//! | `consensus`, with `turns`, `proposing`, `peers`, `handing`, `changing` | its state and events; its thread, and the writer's turns; writes; other nodes; files handed to them; members and leadership |
//! | `writer`, with `saving`, `pace`, `pending`, `applying`, `running`, `detaching`, `upkeep`, `room` | its thread: orders and the log; how quick the disk is; what waits to be applied; applying; clients' requests; changes too large for an entry; checkpoints, pins and limits; room on the disk |
//! | `maintenance` | its thread |
//! | `joining`, `founding`, `calls`, with `neighbours` | into a cluster; making one; small questions; their sockets |
//! | `changes` | who may become a member, and in which order: pure |
//! | `membership`, `memberships`, `moves` | the members, as entries hold them; which are in force; who is elsewhere by now |
//! | `clocks` | whether this node's clock can be believed |
//! | `inbox` | other nodes' requests, as events |
//! | `copying` | members that are sent the whole database, with the log that they need next; this node, if it is sent one |
//! | `board` | what the two owners let everybody see |
//! | `status`, `pulse` | a picture of everything, for people; whether it lives, for machines |
//! | `scrub/`, with `holding` | its thread: looking for what has rotted, and exchanging a damaged database for the leader's; the writer's part in that |
//! | `backups`, `digest`; `loads`, `claims`, `named_bodies` | databases going out, and compared; databases coming in, and who needs their files |
//! | `restoring` | the first database of a new cluster |
//! | `flaw` | mistakes that only tests can plant |
//!
//! # The life of a write
//!
//! A caller's [`Handle::execute`] sends the parsed request to the writer, if this node leads. The writer
//! runs all that wait in a draft of the database. Then it takes a turn with the consensus state: the core
//! places the changed pages as one entry, which goes to the writer's own queue and to the links at once.
//! The writer appends everything that has queued up and syncs; each follower's consensus thread has
//! its own writer do the same, and says so in the answer to the append. As soon as a majority holds it,
//! this node among them, the core says that it is committed, every node's writer writes the pages into
//! its database, and this one's answers the callers.
//!
//! While a member is of the first releases, requests go into the log as SQL, and every node runs them.
//!
//! # Invariants
//!
//! * Nothing is answered before it is synced on a majority and applied here.
//! * Whoever has a turn with the consensus state touches no disk, waits for no socket and runs no SQL.
//! * Only the writer thread writes, to the log or to SQLite.
//! * A panic in `consensus` or `writer` ends the process: what they own cannot be trusted, and
//!   the next start recovers as after a power cut.
//! * Entries of this node that cannot be applied for its own reasons are never answered for.
//! * What may have been done is never answered as if it had not been.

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
