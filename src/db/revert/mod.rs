//! Writes the SQL that takes back one entry and keeps everything that was written since.
//!
//! It needs three files: the states before and after the entry, and a copy of the live database.
//! The first two give the rows, and the copy gives only the schema. Others write all the time, so
//! the script itself compares the rows, inside its transaction. It collects every conflict in a
//! temporary table, and then fails with that list. A rehearsal runs the same script on the copy.
//!
//! The two states already hold the effects of triggers and cascades, so neither may run. Only an
//! index without rows of its own may need its triggers.
//!
//! | file | purpose |
//! |---|---|
//! | `plan` | what the entry changed, and whether the live schema still fits |
//! | `script` | puts the statements in order |
//! | `stage` | copies rows of a state into a temporary table |
//! | `rows` | compares those rows with the live ones, and removes or inserts them |
//! | `merge` | merges by column the rows that were changed again |
//! | `indexes` | keeps full-text indexes right |
//! | `references` | checks foreign keys, views and triggers |
//! | `parents` | notices a parent whose key may have been reused |
//! | `renames` | notices a name that has passed to another table or column |
//! | `error` | why an entry is not taken back |

mod error;
mod indexes;
mod merge;
mod parents;
mod plan;
mod references;
mod renames;
mod rows;
mod script;
mod stage;
#[cfg(test)]
mod tests;

pub(crate) use error::RevertError;
pub(crate) use merge::Merging;
pub(crate) use plan::Plan;
