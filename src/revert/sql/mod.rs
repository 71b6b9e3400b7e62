//! Writes the SQL script that reverts one log entry, or that restores some tables from a backup.
//!
//! It knows three states. It applies the difference from `seen` to `wanted` to the `live` database.
//!
//! | | wanted | seen |
//! |---|---|---|
//! | a revert | the state before the entry | the state after it |
//! | a restore | the named tables of the file | the copy that the preview has compared |
//!
//! Others write all the time, so the script itself compares the rows, inside its transaction. It
//! collects every conflict in a temporary table, and then fails with that list. A dry run runs the
//! same script on a copy. Only a revert merges later changes of a row.
//!
//! The wanted state already holds the effects of triggers and cascades, so neither may run. Only
//! the statements that keep a full-text index or a sum may be needed.
//!
//! | file | purpose |
//! |---|---|
//! | `plan` | the entry point, and the dry run |
//! | `target` | which entries or which request a revert takes back |
//! | `entry` | what an entry changed, and whether the live schema still fits |
//! | `shared_entry` | the states around one request of a shared entry |
//! | `reverted_entry` | what is known of the writes since, and what the script assumes |
//! | `later_writes` | what the statements since an entry may have done |
//! | `later_rows` | which keys those entries have really given to other rows |
//! | `counted_deletes` | rules that out within one entry, by its row counts |
//! | `hidden` | the later writes that changed nothing because of the entry |
//! | `restore_tables` | which definitions a restore keeps, and what identifies a row |
//! | `restore_derived` | how a restore keeps indexes and sums correct |
//! | `restore_sums` | checks that the lost rows have fired the triggers of a sum |
//! | `restore_rows` | the statements that restore one table |
//! | `script` | puts the statements in order |
//! | `staging` | copies rows of a state into a temporary table |
//! | `rows` | compares those rows with the live ones, and removes or inserts them |
//! | `bulk` | updates in place and rebuilds indexes, for large mistakes |
//! | `merge` | merges by column the rows that were changed again |
//! | `ended_rows` | the rows that would not exist without the entry, and were deleted or edited |
//! | `recount` | counts the rows that really change |
//! | `derived` | the columns that triggers maintain |
//! | `indexes` | keeps full-text indexes right |
//! | `key_reuse` | notices a row or a parent whose key may have been reused |
//! | `taken_ids`, `renumbering` | finds the newer rows with reused ids; gives them free ones |
//! | `id_origins` | when those rows got their ids, and whether a statement named them |
//! | `guards` | checks foreign keys; finds the views and triggers that the script breaks |
//! | `orphan_scope` | the only rows whose foreign keys need that check |
//! | `rules` | checks what triggers forbid with RAISE |
//! | `suspects` | the changed rows behind the conflicts |
//! | `doubts` | leaves those rows as they are, and writes them to a file |
//! | `remedy` | what helps if that would leave all rows |
//! | `error` | why nothing is changed |

mod bulk;
mod counted_deletes;
mod derived;
mod doubts;
mod ended_rows;
mod entry;
mod error;
mod guards;
mod hidden;
mod id_origins;
mod indexes;
mod key_reuse;
mod later_rows;
mod later_writes;
mod merge;
mod orphan_scope;
mod plan;
mod recount;
mod remedy;
mod renumbering;
mod restore_derived;
mod restore_rows;
mod restore_sums;
mod restore_tables;
mod reverted_entry;
mod rows;
mod rules;
mod script;
mod shared_entry;
mod staging;
mod suspects;
mod taken_ids;
mod target;
#[cfg(test)]
mod tests;

pub(crate) use doubts::RevertDoubts;
pub(crate) use error::{DoubtCounts, RevertError, TAKEN_BACK, list_statements};
pub(crate) use later_rows::{ReusedParents, tables_with_same_rows};
pub(crate) use plan::RevertPlan;
pub(crate) use remedy::{Remedy, RemedySearch};
pub(crate) use script::RevertOptions;
pub(crate) use shared_entry::SharedEntry;
pub(crate) use taken_ids::NewId;
pub(crate) use target::RevertTarget;
