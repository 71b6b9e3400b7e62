//! A seeded, single-threaded simulation of whole nodes. It tests how consensus, the writer, the
//! log, checkpoints and the SQLite files work together under faults. Those parts are the real code,
//! while the clock, the network and the machines are simulated. The directory is compiled as a test
//! module of `node`, so that it can use private items.
//!
//! A node's threads take turns in random order. Nodes crash between turns or during a write, and
//! restart from their files. Meanwhile clients insert rows, run transactions, take backups and
//! restore one file repeatedly. `invariants` checks the invariants after each turn of a writer, and
//! `serializability` checks each response to a transaction. At the end all faults stop. The nodes
//! must then converge, and every client must get its response.
//!
//! The runs of `incidents` have other faults and invariants, because they test which cluster a node
//! belongs to. So do those of `images`, which restore old disk images.
//!
//! Start reading at `runs`, which has the tests, and `world`, which has the main loop. Times are
//! simulated milliseconds. A parameter called `at` is the index of a node in `World::nodes`.

mod background;
mod backups;
mod calls;
mod clients;
mod cluster_state;
mod corruption;
mod delivery;
mod faults;
mod images;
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
