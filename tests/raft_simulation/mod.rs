//! A seeded, single-threaded simulation of Raft clusters. It runs real Raft cores with simulated
//! disks, network, clocks, clients, operator and faults, to find protocol bugs that need a rare
//! order of events. The directory is compiled as a test module of `raft`, so that it can use
//! private items.
//!
//! Raft's invariants are checked after every step. At the end all faults stop, which is called
//! healing. The cluster must then reach one leader, equal logs and states, and successful reads and
//! writes. The clients' history must be linearizable. A failed run prints its seed and last events.
//! Runs are independent of each other, and the real clock only limits the total time.
//!
//! Start reading at `runs`, which has the tests, `world`, which has the event loop, and `driver`,
//! which connects a core to its disk and the network.

mod ancestry;
mod clients;
mod disk;
mod driver;
mod faults;
mod images;
mod injected_bugs;
mod invariants;
#[path = "../linearizability/linear.rs"]
mod linear;
mod machine;
mod network;
mod node;
mod operator;
mod plan;
mod runs;
mod world;

use super::injected_bugs::{RaftBug, planted};
use crate::chance as random;
