//! Tests clusters of real `quorlited` processes under machine and network faults.
//!
//! `workload` runs the clients, and `history` and `checker` check their records. `harness`, `node`,
//! `links` and `spaces` provide the cluster. The other files hold scenarios ("stories"). Each
//! starts a healthy cluster, injects faults and calls [`story::Story::end`], which compares the
//! nodes with each other and with the clients' records.

pub(crate) mod harness;
mod history;
mod links;
pub(crate) mod node;
mod sockets;
mod spaces;
mod story;
#[cfg(test)]
mod watching;
mod workload;

mod alike;
#[cfg(test)]
mod boxes;
mod changes;
mod counters;
mod discovery;
mod extensions;
mod idle;
#[cfg(test)]
mod judged;
mod kills;
mod large;
mod loads;
#[cfg(test)]
pub(crate) mod logs;
mod loners;
mod machines;
mod members;
mod partitions;
#[cfg(test)]
mod recipes;
mod roles;
mod room;
mod rot;
mod script;
mod sessions;
#[cfg(test)]
mod setup;
mod slow;
mod strangers;
mod takeover;
mod torture;
