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
//! | `restore` | which definitions a restore keeps, and what identifies a row |
//! | `columns` | whether a name still means the same column |
//! | `partners` | pairs rows without a key by their values and order |
//! | `parents` | guards against a parent's key that another row has taken |
//! | `feeds` | keeps the indexes right that triggers fill |
//! | `trigger` | the parts of a trigger |
//! | `compiling` | finds the views and triggers that a restore breaks |
//! | `obstacle` | why a restore is refused |
//! | `error` | why a comparison fails |

pub(super) mod columns;
mod comparison;
mod compiling;
mod error;
mod feeds;
mod guards;
mod obstacle;
mod parents;
mod partners;
mod restore;
pub(super) mod rows;
pub(super) mod schema;
mod script;
pub(super) mod table;
#[cfg(test)]
mod tests;
pub(super) mod trigger;

pub use comparison::{Change, Comparison, Difference, Number, Purpose};
pub(crate) use compiling::Uses;
pub use error::DiffError;
pub use rows::{Counts, Tally};
