//! Quorlite: a replicated SQLite server that speaks rqlite's HTTP API.
//!
//! This page gives an overview. Each module's own page has the details. The manual's page
//! `internals` is a tour through the layers.
//!
//! # Overview
//!
//! ```text
//! clients --HTTP--> api workers --writes--> writer thread: owns the Raft log
//!                     |   ^                   |   ^    and SQLite's write connection
//!                     |   +---- outcomes -----+   |
//!                     |                           | what to save, what is committed
//!                     v                           v
//!            reader pool, backups           consensus state
//!                                                 ^
//!                                                 v
//!                                           links (two threads a peer) <--HTTP--> other nodes
//! ```
//!
//! **A write.** `http` parses the request. `api` parses the statements and passes them to `node`; a
//! follower forwards the whole request to the leader instead. `node` stamps them with the time.
//! The writer thread runs them in a draft of the database, which readers cannot see.
//! `raft` makes the changed pages a log entry. The writer appends all queued entries to the log in
//! `storage` and syncs once. Meanwhile `transport` sends them to the followers, which do the same.
//! Once a majority has synced, the writer applies the pages to the database and answers each
//! worker.
//!
//! **A read.** `api` asks `node` whether this node may serve the requested consistency level. It
//! then borrows a read-only connection from `db::readers` and encodes the rows. It never waits for
//! the writer.
//!
//! **A transaction** that spans requests belongs to a session (`node::sessions`). It stays open in
//! the draft while other writes wait, and its COMMIT is a write like any other.
//!
//! **A backup.** The writer opens a read transaction between two batches, so the snapshot matches
//! exactly one Raft index. The worker announces the exact length, then streams the pages in order.
//!
//! # Code map
//!
//! | module | purpose |
//! |---|---|
//! | [`command`] | the commands in log entries, and their encoding |
//! | [`raft`] | the protocol as a pure state machine: no clock, disk, network or thread |
//! | [`storage`] | the Raft log and the other files that must survive a crash |
//! | [`db`] | SQLite: drafts, applying pages, checkpoints, snapshots, dumps, deltas, diffs; the only user of rusqlite |
//! | [`http`] | the HTTP server, without routes |
//! | [`transport`] | best-effort, non-blocking delivery of messages, bodies and snapshots between nodes |
//! | [`node`] | the threads that connect `raft`, `storage` and `db`; joining; the scrub |
//! | `discovery` | clients that find other nodes: DNS, multicast DNS, Consul, etcd |
//! | [`api`] | the HTTP API; uses the node only through `node::Handle` |
//! | `backends` | where backups go: a folder, a command, S3, Google Cloud Storage |
//! | [`backup`] | scheduled backups, and restore at the first start |
//! | `archive` | writes the log between the backups, from which any moment can be restored |
//! | `restore` | reads backups and archives, and plans the restore of a moment |
//! | `findings` | what is wrong with a cluster, and which probes fail because of it |
//! | `encrypt` | encrypts backups in the age format |
//! | `cdc` | delivers changed rows to an endpoint |
//! | `extensions` | finds and loads SQLite extensions |
//! | `memory` | the memory budget, and who waits for it |
//! | `settings` | the cluster state: users, backup targets, named settings and locks |
//! | [`auth`] | users, passwords and permissions |
//! | [`tls`] | certificates and encryption |
//! | `otlp` | pushing metrics to an OpenTelemetry collector |
//! | [`config`] | parsing and validating the command line, from one table of flags |
//! | [`client`] | the client: commands for scripts and the interactive shell |
//! | `released` | adapters for released Rust items that the programs no longer use |
//! | [`manual`] | the pages that `help TOPIC` prints |
//!
//! Smaller modules: [`server`] (startup and shutdown), [`inspect`] (prints a log), [`stats`]
//! (counters), [`proxy`] (HTTP proxies), [`duration`] (Go's durations), [`size`] (byte sizes),
//! [`text`] (file encodings), `fields` (JSON configuration files), `outbound` (what all HTTP
//! clients share), [`os`] (threads, clocks, randomness) and `util` (error codes, dates and other
//! helpers).
//!
//! # Invariants
//!
//! * **Nothing in `raft` reads a clock, draws a random number or touches a disk.**
//! * **Nothing is acknowledged before it is synced** on a majority of the voters' disks.
//! * **Only the writer thread writes** to the log and to the database.
//! * **The database file is the snapshot.** `db/mark` records its last entry. After a crash, every
//!   later entry is applied again, exactly once.
//! * **SQL runs once, on the leader.** All nodes write the pages that it changed.
//! * **A statement gives the result that plain SQLite gives**, whatever it is batched with.
//! * **A local error, such as a disk failure, never becomes the result of an entry.**
//! * **No allocation is sized by a number that a client sent.**
//! * **Whatever grows with a request draws from the memory budget.**
//! * **A failed backup never looks successful.** An error is either reported before the first byte
//!   or aborts the connection.

pub mod api;
mod archive;
pub mod auth;
mod backends;
pub mod backup;
mod cdc;
#[cfg(test)]
#[path = "../tests/simulation/random.rs"]
mod chance;
pub mod client;
pub mod command;
mod compare;
pub mod config;
pub mod db;
mod discovery;
pub mod duration;
mod encrypt;
mod extensions;
mod fields;
mod findings;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod http;
pub mod inspect;
pub mod manual;
mod memory;
pub mod node;
pub mod os;
mod otlp;
mod outbound;
pub mod proxy;
pub mod raft;
mod released;
mod restore;
mod revert;
mod salvage;
pub mod server;
mod settings;
pub mod size;
pub mod stats;
pub mod storage;
pub mod text;
pub mod tls;
pub mod transport;
mod util;
