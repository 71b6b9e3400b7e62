//! A revert takes back the changes of some entries and keeps the later ones.
//!
//! The client and the API share its steps and its report. They differ only in their
//! [`RevertHost`].
//!
//! | file | purpose |
//! |---|---|
//! | `steps` | plans, rehearses and applies |
//! | `rehearsal` | reads the later writes, and tries the script |
//! | `source` | states and statements, from the local past or from an archive |
//! | `requests` | the requests of an entry or a range, and whether they belong together |
//! | `last_write` | finds the caller's last write in the history; pure |
//! | `candidates` | decides by the senders which write that is; pure |
//! | `other_sessions` | which writes of other terminals make that choice uncertain; pure |
//! | `parts` | the entries that one client command has written; pure |
//! | `report` | what the user is shown, and what the client and a node exchange |
//! | `refusal` | why a revert ends early |
//! | `sql/` | writes the script, for a revert and for a restore of tables |

mod candidates;
mod last_write;
mod other_sessions;
mod parts;
mod refusal;
mod rehearsal;
mod report;
mod requests;
mod source;
mod sql;
mod steps;

pub(crate) use crate::storage::checked_file::CheckedFile;
pub(crate) use last_write::LastWrite;
pub(crate) use refusal::{RefusalKind, RevertFailure, RevertRefusal};
pub(crate) use report::{RevertFields, RevertReport, RevertStep, SameRowsAnswer, SameRowsRequest};
pub(crate) use source::{HostResult, RevertHost, RevertSource};
pub(crate) use sql::{
    DoubtCounts, NewId, Remedy, ReusedParents, RevertDoubts, RevertError, RevertOptions,
    RevertPlan, RevertTarget, list_statements, tables_with_same_rows,
};
pub(crate) use steps::{ATTEMPTS_MAX, PlannedRevert};
