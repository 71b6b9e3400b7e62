//! Turns the chosen state into a checked database file.
//!
//! | file | purpose |
//! |---|---|
//! | `fetch`, `download` | fetching the newest intact backup; unpacking one |
//! | `checksum` | finding a backup's checksum in a sidecar or a local catalogue |
//! | `rebuild` | building the database as of an entry |
//! | `replaying` | applying entries to a downloaded backup |
//! | `stepping` | the states before and after entries of a protected file, from one replay |
//! | `protected_file` | the header, owner and mode of a protected file's state |
//! | `purpose` | which check a restored state must pass |

pub(super) mod checksum;
pub(super) mod download;
pub(super) mod fetch;
pub(super) mod protected_file;
pub(super) mod purpose;
pub(crate) mod rebuild;
pub(super) mod replaying;
pub(super) mod stepping;
