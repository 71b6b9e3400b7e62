//! A seeded, single-threaded simulation of whole nodes. Consensus, writer, log, checkpoints and
//! SQLite files are real. The clock, network and machines are simulated.
//!
//! A node's threads take turns in random order. Nodes crash between turns or during a write and
//! restart from their files. Meanwhile clients insert rows, run transactions, take backups and
//! restore one file repeatedly. `invariants` checks the invariants after each writer turn, and
//! `serializability` checks each answer of a transaction. At the end all faults stop. The nodes
//! must then converge, and every client must get its answer.
//!
//! The runs of `incidents` have other faults and invariants: they are about which cluster a node is
//! in.

mod background;
mod backups;
mod calls;
mod clients;
mod cluster_state;
mod corruption;
mod delivery;
mod faults;
mod incidents;
mod invariants;
mod network;
mod node;
mod plan;
mod runs;
mod scripts;
mod serializability;
mod session_requests;
mod transactions;
mod world;

use crate::chance as random;
