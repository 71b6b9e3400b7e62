//! Quorlite: a replicated SQLite server that speaks rqlite's HTTP API.
//!
//! [`server::Server`] runs a node inside your program. Everything else goes through the node's HTTP
//! API, which `quorlite help api` describes. This starts a node, writes, backs it up and stops it:
//!
//! ```standalone_crate
//! use std::fs::File;
//!
//! use quorlite::server::Server;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # std::env::set_current_dir(&folder)?;
//! # let free = [0, 1].map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
//! # let [http, raft] = &free.map(|socket| socket.local_addr().unwrap().to_string());
//! // The arguments are those of `quorlited`.
//! let server = Server::start(["-http-addr", http, "-raft-addr", raft, "data"])?;
//! let url = server.url();
//!
//! ureq::post(format!("{url}/db/execute")).send(r#"["CREATE TABLE notes AS SELECT 'hi' text"]"#)?;
//!
//! let backup = ureq::get(format!("{url}/db/backup")).call()?;
//! std::io::copy(&mut backup.into_body().into_reader(), &mut File::create("backup.db")?)?;
//!
//! server.stop()?;
//!
//! // A backup is a plain SQLite file.
//! let copy = rusqlite::Connection::open("backup.db")?;
//! let text: String = copy.query_row("SELECT text FROM notes", [], |row| row.get(0))?;
//! assert_eq!(text, "hi");
//! # Ok(())
//! # }
//! ```
//!
//! [`client::run`] is the whole program `quorlite`. It takes over the process's signals.
//!
//! # A map of the source
//!
//! Everything else is internal, and may change in any release. Some of it is public only so that
//! the integration tests can reach it. The source has nine components, and each one imports only
//! from those below it in this table. `tests/tidy` enforces that.
//!
//! | component | purpose |
//! |---|---|
//! | `server` | the program `quorlited`: starts and stops everything else |
//! | `client` | the program `quorlite`: commands for scripts, and the interactive shell |
//! | `api` | the HTTP API. `api::routes` is the table of all routes |
//! | `integrations` | change data capture, discovery, SQLite extensions and OpenTelemetry |
//! | `recovery` | backups and their storage backends, the log archive, restore and revert |
//! | `node` | the threads that connect Raft, the log and SQLite, and cluster membership |
//! | `engine` | SQLite: running SQL, applying pages, checkpoints, snapshots and the undo log |
//! | `replication` | Raft, the log on disk, and the protocol between nodes |
//! | `common` | the operating system, the memory budget, HTTP, TLS, users and flags |
//!
//! Four directories are outside this order. `bin` has the two `main` functions, `manual` the pages
//! that `quorlite help` prints, and `python` the Python driver. `migrate` reads the formats of
//! earlier releases, and is used only at startup and while a backup is read.
//!
//! In the manual, `architecture` describes the design, and `contributing` where to add a feature.

#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod api;
pub mod client;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod common;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod engine;
mod integrations;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod manual;
mod migrate;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod node;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod recovery;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod replication;
pub mod server;

#[cfg(test)]
#[path = "../tests/raft_simulation/random.rs"]
mod chance;
#[cfg(any(test, fuzzing))]
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod fuzz;
