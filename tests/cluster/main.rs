//! Tests clusters of real `quorlited` processes under machine and network faults.
//!
//! `workload` runs the clients, and `history` and `linear` check their records. `cluster`, `node`,
//! `links` and `spaces` provide the cluster. The other files hold scenarios ("stories"). Each
//! starts a healthy cluster, injects faults and calls [`story::Story::end`], which compares the
//! nodes with each other and with the clients' records.

#[path = "../judge/mod.rs"]
#[cfg(test)]
mod judge;
#[path = "../checker/linear.rs"]
mod linear;

#[path = "../support/faults.rs"]
mod faults;
#[path = "../support/rot.rs"]
mod rotten;
#[path = "../support/mod.rs"]
#[expect(dead_code, reason = "other test programs use the rest of it")]
mod support;
#[path = "../support/writes.rs"]
#[expect(dead_code, reason = "another test program uses the rest of it")]
mod writes;

mod cluster;
mod history;
mod links;
mod node;
mod sockets;
mod spaces;
mod story;
mod workload;

mod alike;
mod changes;
mod counters;
mod discovery;
mod extensions;
mod idle;
mod kills;
mod large;
mod loads;
mod machines;
mod members;
mod partitions;
mod room;
mod rot;
mod script;
mod slow;
mod strangers;
mod torture;
