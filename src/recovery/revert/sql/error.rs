//! The reasons why a revert or a restore of tables is refused.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::common::util::sql_cause::SqlCause;
use crate::common::util::words::counted;
use crate::engine::compare::DiffError;

/// The prefix of a script's error if rows conflict. A JSON array of them follows.
pub(super) const BLAMED: &str = "conflicts of a revert: ";

/// A script's error if the live schema differs from the schema that it was generated for.
pub(super) const OUTDATED: &str = "the schema has changed since the preview";

/// The maximum number of conflicts or statements that are reported, so that they fit on a screen.
pub(super) const LISTED_MAX: usize = 20;

/// The number of rows or statements shown when `--conflicts` is suggested. The conflicts file has
/// them all.
const SHOWN_MAX: usize = 5;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RevertError {
    #[error("{0}")]
    Conflicts(Conflicts),
    #[error("it changed no row and no definition; quorlite history lists the other writes")]
    Nothing,
    #[error("it changed none of those tables; without --table, --dry-run shows what it changed")]
    OtherTables,
    #[error("its rows are already as they were before it")]
    AsBefore,
    #[error("entry {0} has already reverted it, or a part of it")]
    AlreadyReverted(u64),
    /// The entry changed this table, whose rows SQL cannot compare or write.
    #[error(
        "it changed the table {0}, whose rows SQL cannot copy; `quorlite restore --before ENTRY` \
         restores the whole database"
    )]
    Opaque(String),
    /// One request cannot be separated from the others in its entry, for this reason.
    #[error(
        "the request cannot be separated from the others, because {0}. --whole-entry reverts all \
         of them, and you can then repeat those that were right"
    )]
    Inseparable(&'static str),
    /// A statement of the script failed with this message, or a view or trigger would fail
    /// afterwards.
    #[error("the result would not be valid: {0}")]
    Failed(String),
    /// The script failed on the cluster, because of a write since it was generated.
    #[error("{0}; try again")]
    Outdated(String),
    /// A file cannot be read or written.
    #[error("{0}")]
    File(DiffError),
}

/// What stands in the way of a revert or a restore of tables.
#[derive(Debug, Default)]
pub(crate) struct Conflicts {
    /// The first few rows or schema objects.
    pub(crate) first: Vec<RevertConflict>,
    pub(crate) count: u64,
    /// The later statements that may have depended on the mistake.
    pub(crate) statements: Vec<String>,
    /// What the user must check before newer rows get other ids.
    pub(crate) doubts_of_new_ids: Vec<RevertConflict>,
    /// Set if `--conflicts` would get past these conflicts.
    pub(crate) counts: Option<ConflictCounts>,
}

/// A row or schema object that cannot be reverted because of a later write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct RevertConflict {
    /// The name of a table, index, view or trigger.
    pub(crate) name: String,
    /// The row's key.
    pub(crate) row: Option<String>,
    pub(crate) why: String,
}

/// The numbers of conflict-free rows (`proved`), conflicting rows (`in_doubt`), and later
/// statements that may have depended on the mistake. The field names are JSON keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConflictCounts {
    pub(crate) proved: u64,
    pub(crate) in_doubt: u64,
    pub(crate) statements: u64,
}

impl ConflictCounts {
    pub(crate) fn has_conflicts(self) -> bool {
        self.in_doubt + self.statements > 0
    }
}

impl fmt::Display for ConflictCounts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { proved, in_doubt, statements } = *self;
        write!(out, "{} conflict-free, {in_doubt} conflicting", counted(proved, "row"))?;
        if statements > 0 {
            write!(out, ", and {} to check", counted(statements, "later statement"))?;
        }
        Ok(())
    }
}

impl RevertConflict {
    pub(super) fn for_object(name: &str, why: String) -> Self {
        Self { name: name.to_owned(), row: None, why }
    }
}

impl fmt::Display for Conflicts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = if self.counts.is_some() { SHOWN_MAX } else { LISTED_MAX };
        match self.counts {
            Some(counts) => write!(out, "{counts}:")?,
            None => write!(out, "these are in the way:")?,
        }
        for RevertConflict { name, row, why } in self.first.iter().take(shown) {
            let row = row.as_ref().map_or_default(|row| format!(", row {row}"));
            write!(out, "\n  {name}{row}: {why}")?;
        }
        if let more @ 1.. = self.count.saturating_sub(self.first.len().min(shown) as u64) {
            write!(out, "\n  and {more} more")?;
        }
        for RevertConflict { name, why, .. } in &self.doubts_of_new_ids {
            write!(out, "\n  {name}, if newer rows get other ids: {why}")?;
        }
        if !self.statements.is_empty() {
            let list = list_some(&self.statements, shown);
            write!(
                out,
                "\nThese statements may have done something else without it:\n{}",
                list.trim_end()
            )?;
        }
        Ok(())
    }
}

impl RevertError {
    /// Returns the refusal for schema objects, which `--conflicts` cannot leave out.
    pub(super) fn for_objects(mut first: Vec<RevertConflict>) -> Self {
        let count = first.len() as u64;
        first.truncate(LISTED_MAX);
        Self::Conflicts(Conflicts { first, count, ..Conflicts::default() })
    }

    /// Converts the error of a script that failed on the cluster.
    pub(crate) fn since_preview(message: &str) -> Self {
        let message = without_position(message);
        let is_resource = matches!(
            SqlCause::classify(None, message),
            Some(SqlCause::NoExtension | SqlCause::Full | SqlCause::MemoryLimit)
        );
        if is_resource {
            Self::Failed(message.to_owned())
        } else if message.starts_with(BLAMED) {
            Self::Outdated("its rows have changed since the preview".to_owned())
        } else {
            Self::Outdated(message.to_owned())
        }
    }

    /// Whether a script that failed like this may succeed where an extension is loaded.
    pub(crate) fn needs_extension(&self) -> bool {
        matches!(self, Self::Failed(message) if SqlCause::classify(None, message) == Some(SqlCause::NoExtension))
    }
}

impl<E: Into<DiffError>> From<E> for RevertError {
    fn from(error: E) -> Self {
        Self::File(error.into())
    }
}

/// The user never sees the script, so the number of its statement would be meaningless.
pub(super) fn without_position(message: &str) -> &str {
    message.rsplit_once(" (statement ").map_or(message, |(reason, _)| reason)
}

/// Returns one indented line for each of the first statements, and one line with the number of the
/// rest.
pub(crate) fn list_statements(statements: &[String]) -> String {
    list_some(statements, LISTED_MAX)
}

fn list_some(statements: &[String], count: usize) -> String {
    let more = statements.len().saturating_sub(count);
    let rest = (more > 0).then(|| format!("  and {more} more, which --json lists\n"));
    statements.iter().take(count).map(|line| format!("  {line}\n")).chain(rest).collect()
}
