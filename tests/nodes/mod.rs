//! A seeded, single-threaded simulation of whole nodes. Consensus, writer, log, checkpoints and
//! SQLite files are real. The clock, network and machines are simulated.
//!
//! A node's threads take turns in random order. Nodes crash between turns or during a write and
//! restart from their files. Meanwhile clients insert rows and restore one file repeatedly. `laws`
//! checks the invariants after each writer turn. At the end all faults stop and the nodes must
//! converge.

mod clients;
mod delivery;
mod laws;
mod network;
mod node;
mod plan;
mod runs;
mod trouble;
mod world;

use crate::chance as random;
