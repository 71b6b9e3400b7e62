//! Tests clusters of real `quorlited` processes under machine and network faults.
//!
//! `workload` runs the clients, and `history` and `checker` check their records. `harness`, `node`,
//! `links` and `spaces` provide the cluster. The other files hold scenarios ("stories"). Each
//! starts a healthy cluster, injects faults and calls [`story::Scenario::end`], which compares the
//! nodes with each other and with the clients' records.

pub(crate) mod harness;
mod history;
mod links;
pub(crate) mod node;
mod sockets;
mod namespaces;
mod scenario;
#[cfg(test)]
mod watching;
mod workload;

mod determinism;
#[cfg(test)]
mod boxes;
mod changes;
mod counters;
mod discovery;
mod extensions;
mod idle;
#[cfg(test)]
mod disk_faults;
mod kills;
mod large;
mod loads;
#[cfg(test)]
pub(crate) mod logs;
mod single_nodes;
mod machines;
mod members;
mod partitions;
#[cfg(test)]
mod recipes;
mod roles;
mod disk_space;
mod corruption;
mod script;
mod sessions;
#[cfg(test)]
mod setup;
mod slow;
mod bad_peers;
mod takeover;
mod torture;
