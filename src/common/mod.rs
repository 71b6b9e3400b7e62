//! Building blocks and shared data types that depend on neither Raft nor SQLite.
//!
//! Every other component may use these modules, and they use no other component.
//!
//! | module | purpose |
//! |---|---|
//! | `auth` | users, passwords and permissions |
//! | `config` | the server's command line, from one table of flags |
//! | `disk` | atomic, durable file operations; the lock on a directory |
//! | `duration`, `size` | parsers for values such as `10s` and `64M` |
//! | `encrypt` | encryption of backups in the age format |
//! | `fields` | reads JSON configuration files, and rejects unknown fields |
//! | `findings` | the kinds of problem that `doctor`, the probes and the alerts report |
//! | `http` | the HTTP listener, without any routes |
//! | `memory` | the memory budget (`-memory-max`) |
//! | `os` | threads, clocks, files and processes |
//! | `outbound`, `proxy` | what all HTTP clients share, and HTTP proxies |
//! | `settings` | the replicated map of users, backup targets, settings and locks |
//! | `stats` | counters for monitoring |
//! | `text` | the encodings of text files |
//! | `tls` | certificates and encrypted connections |
//! | `util` | error codes, dates and other small helpers |

pub mod auth;
pub mod config;
pub mod disk;
pub mod duration;
pub(crate) mod encrypt;
pub mod fields;
pub(crate) mod findings;
pub mod http;
pub(crate) mod memory;
pub mod os;
pub(crate) mod outbound;
pub mod proxy;
pub(crate) mod settings;
pub mod size;
pub mod stats;
pub mod text;
pub mod tls;
pub(crate) mod util;
