//! Generates the SQL script that reverts log entries, or that restores some tables from a backup.
//!
//! Both operations involve three states of the database. The script applies the difference from the
//! `seen` state to the `wanted` state to the `live` database. That difference is called the
//! *preview*, because the user sees it first. "The entry" means the reverted entry, request or
//! range of entries, and "the file" means the backup that a restore reads.
//!
//! | | wanted | seen |
//! |---|---|---|
//! | a revert | the state before the entry | the state after it |
//! | a restore | the selected tables of the file | the copy of the live database in the preview |
//!
//! Other clients write concurrently, so the script itself compares the rows, inside its
//! transaction. It collects every conflict in a temporary table, and then fails with that list. A
//! dry run (or rehearsal) runs the same script on a copy. Only a revert merges later changes to a
//! row.
//!
//! The wanted state already includes the effects of triggers and cascades, so neither may run
//! during the script. The only exceptions are trigger statements that maintain a full-text index or
//! a sum.
//!
//! | file | purpose |
//! |---|---|
//! | `plan` | the entry point, and the dry run |
//! | `target` | identifies the entries or the request to revert |
//! | `entry` | finds what an entry changed, and checks that the live schema still matches |
//! | `shared_entry` | builds the states around one request of an entry that has several |
//! | `reverted_entry` | what is known about the later writes, and what the script assumes |
//! | `later_writes` | what the statements since an entry may have done |
//! | `later_rows` | which keys the later entries have actually reused |
//! | `counted_deletes` | rules out key reuse within one entry by its row counts |
//! | `hidden` | finds later writes that changed nothing because of the entry |
//! | `restore_tables` | decides which definitions a restore keeps, and how rows are matched |
//! | `restore_derived` | keeps indexes and sums correct in a restore |
//! | `restore_sums` | checks that the lost rows fired the triggers that maintain a sum |
//! | `restore_rows` | generates the statements that restore one table |
//! | `script` | puts the statements in order |
//! | `staging` | copies rows of a state into a temporary table |
//! | `rows` | compares staged rows with live rows, and deletes or inserts them |
//! | `bulk` | updates in place and rebuilds indexes, for large reverts |
//! | `merge` | merges rows that were changed again, column by column |
//! | `ended_rows` | rows that would not exist without the entry, and were deleted or edited |
//! | `recount` | counts the rows that actually change |
//! | `derived` | handles the columns that triggers maintain |
//! | `rounding` | allows for the rounding of floating-point sums |
//! | `indexes` | keeps full-text indexes consistent |
//! | `key_reuse` | detects a row or a parent whose key may have been reused |
//! | `taken_ids`, `renumbering` | find the newer rows with reused ids, and give them free ids |
//! | `id_origins` | when those rows got their ids, and whether a statement specified them |
//! | `guards` | checks foreign keys, and finds views and triggers that the script breaks |
//! | `orphan_scope` | limits the foreign key check to the rows that need it |
//! | `rules` | checks the constraints that triggers enforce with RAISE |
//! | `suspects` | records which changed rows cause the conflicts |
//! | `conflicts` | excludes those rows from the plan, and writes them to a file |
//! | `remedy` | finds advice when all rows would be excluded |
//! | `error` | the reasons for a refusal |

mod bulk;
mod conflicts;
mod counted_deletes;
mod derived;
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
mod rounding;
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

pub(crate) use conflicts::ConflictTracker;
pub(crate) use error::{ALREADY_REVERTED, ConflictCounts, RevertError, list_statements};
pub(crate) use later_rows::{ReusedParents, tables_with_same_rows};
pub(crate) use plan::RevertPlan;
pub(crate) use remedy::{Remedy, RemedySearch};
pub(crate) use script::RevertOptions;
pub(crate) use shared_entry::SharedEntry;
pub(crate) use taken_ids::NewId;
pub(crate) use target::RevertTarget;
