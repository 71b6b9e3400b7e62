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

mod backups;
mod clients;
mod delivery;
mod background;
mod serializability;
mod invariants;
mod incidents;
mod network;
mod node;
mod calls;
mod plan;
mod corruption;
mod runs;
mod scripts;
mod transactions;
mod faults;
mod session_requests;
mod world;

use crate::chance as random;
