//! The *cluster state*: everything that belongs to the cluster but is not in the database, namely
//! users, backup targets, named settings and locks.
//!
//! The state is a map of records, which Raft replicates so that all members agree on it. Each
//! change is one log entry. The checkpoint record (`Mark`) and each snapshot hold the whole state.
//! Loading a database file leaves the state unchanged. The state contains secrets, so only an
//! encrypted backup target receives all of it.
//!
//! This module does no I/O. Each kind of [`Record`] is defined where it is used.
//!
//! | file | contents |
//! |---|---|
//! | `state` | the map of records, and a change to it |
//! | `named` | the table of named settings, and how their values combine with flags |
//! | `forgotten` | the record that makes all members discard their undo logs |
//! | `tls_only` | the record that keeps secrets off unencrypted links |
//! | `audit` | descriptions of changes for the server's log |
//! | `routes`, `calls` | the JSON of the HTTP routes and of the calls between members |
//!
//! A node makes a checkpoint before it uses a changed setting, so that it keeps the setting without
//! a leader, or if its log is damaged. The archive receives an empty entry in place of each change,
//! so that it holds no secrets and cannot bring back a lost lock. The state has at most 256 KiB,
//! which is enough for about 700 locks.

mod audit;
pub(crate) mod calls;
mod forgotten;
mod named;
pub(crate) mod routes;
mod state;
mod tls_only;

pub(crate) use forgotten::UndoLogCutoff;
pub(crate) use named::{
    CDC_OFF, ClusterValue, NamedValues, Setting, SettingValues, overrides_foreign_keys,
};
pub(crate) use state::{
    ClusterState, LOCK_KINDS, Record, STATE_BYTES_MAX, SharedClusterState, StateChange,
};
pub(crate) use tls_only::TlsOnly;
