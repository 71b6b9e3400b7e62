//! Cluster identity: decides which cluster a node belongs to, at startup and then periodically.
//!
//! Raft does not cover a node whose disk was wiped or cloned, or a cluster that an operator has
//! split by a manual failover. This module detects those cases by sending the `info` call to other
//! nodes. It uses these terms:
//!
//! * A *wiped member* has lost its disk. Without `-join` it bootstraps a second cluster by mistake.
//!   Its old cluster *claims* it by addressing it with its node id, and the leader then *recalls*
//!   it, which makes it reset and rejoin. If it has accepted writes meanwhile, it saves them first.
//! * A *clone* runs from a copy of another node's data directory.
//! * An *incarnation* is the random name of a data directory. A wipe changes it, and a clone shares
//!   it.
//! * A node is *bound* if its identity file specifies a cluster.
//! * Two nodes are on different sides of a *fork* if each is missing an entry that the other has
//!   committed.
//! * A *takeover* lets one survivor continue without a majority. It begins a new *timeline* (a
//!   named series of database states), and the other members are *superseded*. JSON on disk and on
//!   the wire calls a timeline `history`.
//!
//! | file | purpose |
//! |---|---|
//! | `facts` | a node's own state, as one value |
//! | `decide` | pure: the action that follows from the facts, the flags and the peers' answers |
//! | `incoming` | pure: the reaction to another node's `info` or `recall` call |
//! | `startup`, `monitor` | query the peers and act, before the node runs and while it runs |
//! | `commands`, `rules` | `takeover` and `rejoin`: accepting them, and the pure checks |
//! | `removal` | pure: whether a takeover is void, because its node had been removed |
//! | `stalemate` | pure: why the responding voters cannot elect a leader |
//! | `dispute` | pure: which side of a fork stops, and whose data may be replaced |
//! | `fork_watch` | applies that rule to a running node |
//! | `files` | the state on disk |
//!
//! Once it is decided that a node joins a cluster, `joining` does the rest.

mod commands;
mod decide;
mod dispute;
pub(super) mod facts;
pub(super) mod files;
mod fork_watch;
mod incoming;
pub(super) mod monitor;
mod removal;
mod rules;
mod stalemate;
pub(super) mod startup;
#[cfg(test)]
mod tests;

pub(crate) use commands::{RecoveryCommand, RecoveryProgress};
