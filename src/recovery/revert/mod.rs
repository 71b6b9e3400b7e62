//! Reverts the changes of one or more Raft log entries while keeping all later writes.
//!
//! Restoring a backup after a mistake would also discard every write since. A revert instead
//! compares the database before and after the target entries, and generates a SQL script that
//! applies the inverse difference to the live database. The script is rehearsed (run on a copy of
//! the live database) and then applied in one transaction. If later writes conflict with it, the
//! revert is refused, unless `--conflicts` asks to leave the conflicting rows unchanged and write
//! them to a file.
//!
//! The historical states come from the node's undo log (its local record of old page versions) or
//! from an archive (the Raft log stored with the backups). The client and the API share the steps
//! and the report, and differ only in their [`RevertHost`].
//!
//! | file | purpose |
//! |---|---|
//! | `steps` | plans, rehearses and applies a revert |
//! | `source` | reads states and statements from the undo log or from an archive |
//! | `requests` | lists the reverted requests, and decides whether they belong together |
//! | `entry_rows` | counts the rows of a protected file's entry, which has no requests |
//! | `last_write` | searches the history for the caller's last command (no I/O) |
//! | `reused_keys` | finds the tables in which no id was reused, for a restore of tables |
//! | `report` | the result that a node sends and the client prints |
//! | `refusal` | the reasons why a revert stops early |
//! | `sql/` | generates the script, for a revert and for a restore of tables |

mod entry_rows;
mod last_write;
mod refusal;
mod report;
mod requests;
mod reused_keys;
mod source;
mod sql;
mod steps;

pub(crate) use crate::replication::storage::checked_file::CheckedFile;
pub(crate) use entry_rows::EntryRows;
pub(crate) use last_write::{LastWrite, LoggedCommand, NewestCommands};
pub(crate) use refusal::{RefusalKind, RevertFailure, RevertRefusal};
pub(crate) use report::{
    RevertFields, RevertReport, RevertStep, SameRowsRequest, SameRowsResponse,
};
pub(crate) use reused_keys::tables_with_same_rows;
pub(crate) use source::{HostResult, RevertHost, RevertSource};
pub(crate) use sql::{
    ConflictCounts, DroppedTables, DryRun, FileWriteError, NewId, Rehearsed, Resolution,
    RevertError, RevertOptions, RevertPlan, RevertTarget, describe_script, kind_in_file,
    list_statements, run_in_file,
};
pub(crate) use steps::{ATTEMPTS_MAX, PlannedRevert};
