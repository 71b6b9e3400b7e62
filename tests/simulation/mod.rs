//! A seeded, single-threaded simulation of Raft clusters: real cores with simulated disks, network,
//! clocks, clients, operator and faults.
//!
//! Raft's invariants are checked after every step. At the end all faults stop, and the cluster must
//! reach one leader, equal logs and states, and successful reads and writes. The client history
//! must be linearizable. A failed run prints its seed and last events. Runs are independent, and
//! the real clock only limits the total time.

mod ancestry;
mod clients;
mod disk;
mod driver;
mod faults;
mod images;
mod injected_bugs;
mod invariants;
#[path = "../checker/linear.rs"]
mod linear;
mod machine;
mod network;
mod node;
mod operator;
mod plan;
mod runs;
mod world;

use super::flaw::{RaftBug, planted};
use crate::chance as random;
