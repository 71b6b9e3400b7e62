//! Generates the SQL script that reverts log entries, or that restores some tables from a backup.
//!
//! Both operations involve three states of the database. The script applies the difference from the
//! *wrong* state to the *old* state to the *live* database. "The mistake" is the reverted entry,
//! request or range of entries, and "the file" is the backup that a restore reads.
//!
//! | | old | wrong |
//! |---|---|---|
//! | a revert | the state before the mistake | the state after it |
//! | a restore | the selected tables of the file | a copy of the live database |
//!
//! Every value comes from these states, and no trigger or cascade runs. The result must be what the
//! later statements would have made of the old state. Whatever is not proved to be so is a
//! conflict, which stops the whole operation unless the user has said how to resolve it.
//!
//! The decisions are made on a copy of the live database. Other clients may write before the script
//! runs, so it first checks that the rows which it writes are still the same.
//!
//! | file | purpose |
//! |---|---|
//! | `plan` | the entry point, and the dry run |
//! | `target` | identifies the entries or the request to revert |
//! | `entry` | finds what the mistake changed, and checks that the live schema still matches |
//! | `schema_drift` | whether later changes to the schema prevent the revert of an object |
//! | `shared_entry` | builds the states around one request of an entry that has several |
//! | `later/` | what the statements since the mistake may have read and written |
//! | `restore_tables` | decides which definitions a restore keeps, and how rows are matched |
//! | `restore_links` | what a restore cannot prove about parents and triggers |
//! | `application_file` | what takes the place of those statements in an application's file |
//! | `unwritable`, `file_transaction` | the tables that only that application can write; runs a script there |
//! | `table` | reads the changed rows of a table in the three states |
//! | `verdict` | decides what happens to one row |
//! | `sums` | repeats later additions on an old value |
//! | `ties` | finds the rows that must stay because another one does |
//! | `findings` | collects the conflicting rows |
//! | `conflicts_file` | writes them to the file of `--conflicts` |
//! | `new_ids` | gives free ids to the newer rows that took the ids of deleted ones |
//! | `script` | the schemas and the checks that the parts of a script share |
//! | `assembly` | puts those parts in order |
//! | `staging`, `rows` | carry the rows into the script, and write them |
//! | `indexes`, `mirrors` | keep full-text indexes consistent |
//! | `foreign_keys`, `definitions` | check that no foreign key, view or trigger breaks |
//! | `options` | the user's decisions about conflicts |
//! | `error` | the reasons for a refusal |

mod application_file;
mod assembly;
mod conflicts_file;
mod definitions;
mod entry;
mod error;
mod file_transaction;
mod findings;
mod foreign_keys;
mod indexes;
mod later;
mod mirrors;
mod new_ids;
mod options;
mod plan;
mod restore_links;
mod restore_tables;
mod rows;
mod schema_drift;
mod script;
mod shared_entry;
mod staging;
mod sums;
mod table;
mod target;
mod ties;
mod unwritable;
mod verdict;

pub(crate) use error::{ConflictCounts, Conflicts, RevertError, list_statements};
pub(crate) use file_transaction::{DroppedTables, FileWriteError, kind_in_file, run_in_file};
pub(crate) use new_ids::NewId;
pub(crate) use options::{Resolution, RevertOptions};
pub(crate) use plan::{DryRun, Rehearsed, RevertPlan};
pub(crate) use shared_entry::SharedEntry;
pub(crate) use target::{RevertTarget, describe_script};
