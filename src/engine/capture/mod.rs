//! Records the rows that the leader's SQL changes, for change data capture (CDC).
//!
//! SQL runs only on the leader, so SQLite's hooks collect the changed rows there. Each event is one
//! line of JSON. The lines follow the page changes in the log entry, so they are committed together
//! with the data, and the `cdc` module delivers them later. An event is discarded when SQLite rolls
//! back its change.
//!
//! | file | purpose |
//! |---|---|
//! | `recorder` | decides which changes become events |
//! | `ddl` | detects the changes for which SQLite calls no hook |
//! | `buffer` | holds the events, and tracks transactions and savepoints |
//! | `event` | encodes one event as JSON |
//! | `hooks` | SQLite's callbacks |

mod buffer;
mod ddl;
mod event;
mod hooks;
mod recorder;
#[cfg(test)]
mod tests;

pub(in crate::engine) use recorder::ChangeRecorder;
pub use recorder::Wanted;
