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
//! # let [http, raft] = &free.map(|it| it.local_addr().unwrap().to_string());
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
//! Other public modules keep working, but are internals. The manual's page `internals` is a tour
//! through them, and says how to build their documentation.

#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod api;
mod archive;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod auth;
mod backends;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod backup;
mod cdc;
#[cfg(test)]
#[path = "../tests/simulation/random.rs"]
mod chance;
pub mod client;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod command;
mod compare;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod config;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod db;
mod discovery;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod duration;
mod encrypt;
mod extensions;
mod fields;
mod findings;
#[cfg(any(test, fuzzing))]
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod fuzz;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod http;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod inspect;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod manual;
mod memory;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod node;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod os;
mod otlp;
mod outbound;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod proxy;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod raft;
mod released;
mod restore;
mod revert;
mod salvage;
pub mod server;
mod settings;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod size;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod stats;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod storage;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod text;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod tls;
#[cfg_attr(all(doc, not(internals)), doc(hidden))]
pub mod transport;
mod util;
