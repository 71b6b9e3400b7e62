//! Compares two database files, and writes the SQL that turns the first into the second.
//!
//! Both files are only read. Each row of one file is looked up in the other, so memory holds the
//! two schemas and one row of each file. Values are equal only if their types and bytes are.
//!
//! | file | purpose |
//! |---|---|
//! | `comparison` | finds all differences |
//! | `rows` | pairs the rows of a table, and counts or writes their differences |
//! | `script` | puts the statements in order |
//! | `error` | why a comparison fails |

mod comparison;
mod error;
pub(super) mod rows;
mod script;
#[cfg(test)]
mod tests;

pub(super) use comparison::open;
pub use comparison::{Change, Comparison, Difference, Number, Purpose};
pub use error::DiffError;
pub use rows::{Counts, Tally};
