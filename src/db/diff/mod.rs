//! Compares two database files, and writes the SQL that turns the first into the second.
//!
//! Both files are only read. Each row of one file is looked up in the other, so memory holds the
//! two schemas and one row of each file. Values are equal only if their types and bytes are.
//!
//! | file | purpose |
//! |---|---|
//! | `schema` | the tables, indexes, views and triggers of one file |
//! | `table` | a table's columns and key |
//! | `rows` | pairs the rows of a table, and counts or writes their differences |
//! | `comparison` | finds all differences |
//! | `script` | puts the statements in order |
//! | `guards` | checks that make a script safe on a database that is in use |
//! | `error` | why a comparison fails |

mod comparison;
mod error;
mod guards;
mod rows;
mod schema;
mod script;
mod table;
#[cfg(test)]
mod tests;

pub use comparison::{Change, Comparison, Difference, Number, Purpose};
pub use error::DiffError;
pub use rows::{Counts, Tally};
