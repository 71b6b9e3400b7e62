//! Cluster identity: decides which cluster a node is in, at startup and then on a timer.
//!
//! * A *wiped member* has lost its disk. Without `-join` it bootstraps a second cluster by mistake.
//!   Its old cluster *claims* it by calling it by its id, and the leader then *recalls* it.
//! * A *clone* runs from a copy of another node's data directory.
//! * An *incarnation* identifies a data directory. A wipe changes it, and a clone shares it.
//! * A node is *bound* if its identity file names a cluster.
//! * A node has *diverged* if the leader lacks entries that the node has committed.
//! * A *takeover* lets one survivor continue without a majority. It begins a new timeline, and the
//!   other members are *superseded*. Stored and sent JSON calls a timeline `history`.
//!
//! | file | purpose |
//! |---|---|
//! | `facts` | what a node knows of itself, as one value |
//! | `decide` | pure: the action that follows from the facts, the flags and the peers' answers |
//! | `incoming` | pure: the reaction to another node's `info` or `recall` |
//! | `startup`, `monitor` | asking the peers and acting, before the node runs and while it runs |
//! | `commands`, `rules` | `takeover` and `rejoin`: accepting them, and the pure checks |
//! | `removal` | pure: whether a takeover is void, because its node had been removed |
//! | `stalemate` | pure: why the voters that answer cannot elect a leader |
//! | `forked` | pure: whether a leader is on the other side of a fork, and which side rejoins |
//! | `files` | the state on disk |
//!
//! `joining` gets a node into the cluster once it is decided that it joins one.

mod commands;
mod decide;
pub(super) mod facts;
pub(super) mod files;
mod forked;
mod incoming;
pub(super) mod monitor;
mod removal;
mod rules;
mod stalemate;
pub(super) mod startup;
#[cfg(test)]
mod tests;

pub(crate) use commands::{RecoveryCommand, RecoveryProgress};
