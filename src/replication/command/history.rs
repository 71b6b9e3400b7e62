//! Lists the statements of a log entry, as `quorlite history` prints them.

pub use crate::released::history::changes;
