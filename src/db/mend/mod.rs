//! Writes the one script that brings rows back: for a revert, and for a restore of tables.
//!
//! It knows three states. It applies the difference from `seen` to `wanted` to the `live` database.
//!
//! | | wanted | seen |
//! |---|---|---|
//! | a revert | the state before the entry | the state after it |
//! | a restore | the named tables of the file | the copy that the preview has compared |
//!
//! Others write all the time, so the script itself compares the rows, inside its transaction. It
//! collects every conflict in a temporary table, and then fails with that list. A rehearsal runs the
//! same script on a copy. Only a revert merges later changes of a row.
//!
//! The wanted state already holds the effects of triggers and cascades, so neither may run. Only
//! the statements that keep an index or a sum may be needed.
//!
//! | file | purpose |
//! |---|---|
//! | `entry` | what an entry changed, and whether the live schema still fits |
//! | `separate` | the states around one request of a shared entry |
//! | `later` | what the statements since an entry may have done |
//! | `hidden` | the later writes that changed nothing because of the entry |
//! | `tables`, `feeds` | which definitions, indexes and sums a restore keeps |
//! | `script` | puts the statements in order; the entry point, and the rehearsal |
//! | `stage` | copies rows of a state into a temporary table |
//! | `rows` | compares those rows with the live ones, and removes or inserts them |
//! | `merge` | merges by column the rows that were changed again |
//! | `derived` | the columns that triggers keep |
//! | `indexes` | keeps full-text indexes right |
//! | `keys` | notices a row or a parent whose key may have been reused |
//! | `guards` | checks foreign keys; finds the views and triggers that the script breaks |
//! | `error` | why nothing is changed |

mod derived;
mod entry;
mod error;
mod feeds;
mod guards;
mod hidden;
mod indexes;
mod keys;
mod later;
mod merge;
mod rows;
mod script;
mod separate;
mod stage;
mod tables;
#[cfg(test)]
mod tests;

pub(crate) use error::{MendError, list_statements};
pub(crate) use script::{Choices, Plan};
pub(crate) use separate::Shared;
