//! The consensus core: Raft as a pure state machine.
//!
//! This module uses no clock, system randomness, disk, socket, thread or SQLite. Its caller, the
//! *driver*, reports ticks, messages and completed syncs, and the core answers with what to save,
//! send and apply. The core sees an entry's index, term and kind, but never its body. A random seed
//! therefore reproduces a run exactly, and a test can simulate thousands of cluster-hours.
//!
//! Beyond standard Raft, the core copes with members that have lost part of their log, and with
//! members whose disk was restored from an older image. In the comments, "thesis" is Diego Ongaro's
//! dissertation, "Consensus: Bridging Theory and Practice".
//!
//! # Files
//!
//! | file | contents |
//! |---|---|
//! | `message`, `ready` | messages between nodes; work for the driver (read these first) |
//! | `core` | the state and the main entry points |
//! | `durable` | completed and failed writes; messages that wait for the disk |
//! | `election` | pre-votes, votes, stepping down (Raft paper 5.2; thesis 3.10, 4.2.3, 9.6) |
//! | `replication` | appends, snapshots, commitment (Raft paper 5.3, 5.4; thesis 5) |
//! | `membership` | single-server changes, leadership transfer (thesis 4 and 3.10) |
//! | `reads` | linearizable reads without a log entry (thesis 6.4) |
//! | `log_loss` | voting restrictions for a node that may have lost entries |
//! | `history`, `provenance` | leadership ids, in the log and in messages |
//! | `forks`, `fork_state` | members whose logs have diverged after a disk image was restored |
//! | `stalemate` | predicts whether the remaining voters can elect a leader |
//! | `validation` | detection of messages that no correct member can send |
//! | `invariants` | assertions for debug builds |
//! | `injected_bugs` | bugs that tests inject to check the simulation |
//! | `configuration`, `progress` | majorities; the leader's state for each peer |
//! | `log_terms`, `random` | terms by index; seeded random numbers |
//!
//! # Driving the core
//!
//! The driver (`node::consensus`) reports events with [`Core::tick`], [`Core::step`],
//! [`Core::propose`], [`Core::read`] and [`Core::saved`]. It then takes a [`Ready`] and handles it:
//!
//! 1. Save `install`, `hard_state` and `entries` in this order, with one write and one sync. Save
//!    each `Ready` in the order taken. Only then call [`Core::saved`] with its number.
//! 2. Send `messages`, `appends` and `snapshots` immediately. They may be lost, but report the
//!    outcome of each append: pass on its reply, or call [`Core::not_delivered`].
//! 3. Apply and acknowledge the entries up to `commit`.
//! 4. Apply and acknowledge the entries up to `commit_once_durable` once this `Ready` and all
//!    earlier ones are fully saved. The rest of the quorum already has these entries. A partial
//!    save is not enough, because saving only an entry of an older term does not commit it (Raft
//!    paper, figure 8). With one voter this rule covers every entry. It avoids another call into
//!    the core, but the sync is still required.
//! 5. Serve each read in `reads` once its index is applied.
//!
//! # Guarantees
//!
//! * No message is sent before the term, vote or entries that it promises are durable (Raft paper,
//!   figure 2; thesis, 3.8). This also holds in a single-node cluster. Appends promise nothing, so
//!   the leader sends them while it is still writing (thesis, 10.2.1).
//! * Only entries of the current term are committed by counting replicas (Raft paper, section
//!   5.4.2). A new leader therefore begins with a no-op (thesis, 6.4).
//! * A node treats an entry as committed only if it holds the entry durably.
//! * A log is truncated only at a conflicting entry, and never at a committed one.
//! * Members that count towards a vote or a commit have the same history, even after a disk was
//!   restored from an image.
//! * A read index is returned only after an entry of the leader's term is committed and a majority
//!   has answered a later heartbeat round.
//! * A configuration is in force as soon as it is appended. Truncation undoes it (thesis, 4.1).
//! * At most one append is in flight to each member, and the driver limits its size. Other entries
//!   wait in the log; there is no send queue.
//!
//! # Glossary
//!
//! | word | meaning |
//! |---|---|
//! | last | the last entry in the log, durable or not |
//! | saved | the last entry known to be on this node's disk |
//! | commit | the last entry known to be on a quorum's disks and on this node's |
//! | matched | the last entry known to be on one member's disk |
//! | agreed | the last entry known to match the leader's log |
//! | leadership id | a random number that distinguishes two leaders of the same term |
//! | distrusts its log | may have lost entries or its vote, and so restricts its votes |
//! | unfit | would be unable to write as leader, and so campaigns last |
//! | learner | a member that receives the log but does not count towards a majority |

mod configuration;
mod core;
mod durable;
mod election;
mod fork_state;
mod forks;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod history;
mod injected_bugs;
mod invariants;
mod log_loss;
mod log_terms;
mod membership;
mod message;
mod progress;
mod provenance;
mod random;
mod reads;
mod ready;
mod replication;
mod stalemate;
mod types;
mod validation;

#[cfg(test)]
#[path = "../../../tests/raft_simulation/mod.rs"]
mod simulation;

pub use configuration::Configuration;
pub use core::{Core, Refusal, Role, Start};
pub(crate) use history::{LeadershipId, Leaderships, NO_ID, Point, leadership_in, noop_body};
pub use message::{Content, Head, Message, Payload};
pub(crate) use provenance::Provenance;
pub use provenance::ProvenanceTag;
pub use ready::{Append, Install, Ready};
pub(crate) use stalemate::{Elector, LogSummary};
pub use types::{EntryId, EntryKind, HardState, Index, NodeId, Term};
