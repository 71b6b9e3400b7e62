//! Records the rows that the leader's SQL changes, for change data capture.
//!
//! Each event is one line of JSON. The lines follow the page changes in the log entry, so they are
//! committed together with the data. An event is taken back when SQLite rolls its change back.
//!
//! | file | purpose |
//! |---|---|
//! | `recorder` | decides which changes become events |
//! | `ddl` | finds the changes that have no callback |
//! | `buffer` | holds the events and follows transactions and savepoints |
//! | `event` | the JSON of one event |
//! | `hooks` | SQLite's callbacks |

mod buffer;
mod ddl;
mod event;
mod hooks;
mod recorder;
#[cfg(test)]
mod tests;

pub(in crate::db) use recorder::ChangeRecorder;
pub use recorder::Wanted;
