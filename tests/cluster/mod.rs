//! Tests clusters of real `quorlited` processes under machine and network faults.
//!
//! `harness` and `node` run the cluster, and `links` and `namespaces` inject network faults.
//! `workload` runs the clients, `history` records their requests, and `checker` checks those
//! records for linearizability. The other files hold the tests. A test under load starts a healthy
//! cluster with `Scenario::begin`, injects faults and calls `Scenario::end`, which compares the
//! nodes with each other and with the clients' records.

pub(crate) mod harness;
mod history;
mod links;
mod namespaces;
pub(crate) mod node;
mod scenario;
mod sockets;
#[cfg(test)]
mod watching;
mod workload;

mod bad_peers;
mod changes;
#[cfg(test)]
mod checkpoints;
#[cfg(test)]
mod closed;
mod corruption;
mod counters;
#[cfg(test)]
mod deposed;
mod determinism;
mod discovery;
#[cfg(test)]
mod disk_faults;
mod disk_space;
mod erased;
mod extensions;
#[cfg(test)]
#[cfg(test)]
mod forgetting;
#[cfg(test)]
mod forks;
#[cfg(test)]
mod hangs;
mod idle;
#[cfg(test)]
mod images;
mod kills;
mod large;
mod loads;
#[cfg(test)]
pub(crate) mod logs;
mod machines;
mod members;
#[cfg(test)]
mod moments;
#[cfg(test)]
mod old_releases;
mod partitions;
#[cfg(test)]
mod planned_stops;
#[cfg(test)]
mod power_cuts;
#[cfg(test)]
mod recipes;
mod roles;
mod script;
mod sessions;
#[cfg(test)]
mod setup;
#[cfg(test)]
mod single_nodes;
mod slow;
#[cfg(test)]
mod slow_links;
mod soak;
#[cfg(test)]
mod state;
mod takeover;
#[cfg(test)]
mod three_hosts;
#[cfg(test)]
mod time_travel;
mod torture;
#[cfg(test)]
mod upgrade;
