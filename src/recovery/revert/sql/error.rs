//! The reasons why a revert or a restore of tables is refused, and the advice for each.
//!
//! The generated SQL script detects most conflicts itself and reports them in its error message,
//! which this module parses back into a `RevertError`. A conflict's reason may end in advice after
//! a semicolon, and the options mentioned there are extracted for the summary that the user sees.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::common::util::sql_cause::SqlCause;
use crate::engine::compare::DiffError;

/// The prefix of the script's error if rows conflict. The number of conflicts and a JSON array
/// follow.
pub(super) const CONFLICTS: &str = "conflicts of a revert: ";

/// The script's error if the live schema differs from the schema that it was generated for.
pub(super) const OUTDATED: &str = "the schema has changed since the preview; try again";

/// The suffix of the conflict reason if the same entry has already been reverted.
pub(crate) const ALREADY_REVERTED: &str = "is taken back already";

/// The suffix of the conflict reason for a row whose key has certainly been reused.
pub(super) const REUSED: &str = "it has been deleted, and a newer row has its key";

pub(super) const KEY_TAKEN: &str = "another row has taken its key";

pub(super) const RENAMED: &str = "If the entry renamed a table or a column, rename it back with ALTER TABLE, \
    which keeps the later writes. If not, revert the later entries first";

/// The number of rows or statements shown when `--conflicts` is suggested. The conflicts file has
/// them all.
const SHOWN_MAX: usize = 5;

/// The options with which the user asserts facts that the history cannot show. If no row is
/// conflict-free, the other options often change nothing, so `remedy` suggests them only after a
/// successful dry run.
const ASSERTION_OPTIONS: [&str; 4] =
    ["--keep-computed", "--reset-columns", "--same-rows", "--skip-statements"];

/// The maximum number of conflicts listed in a refusal, so that they fit on a screen.
pub(super) const LISTED_MAX: usize = 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RevertError {
    /// Later writes conflict with the revert. `first` lists some of the `count` conflicts, and
    /// `way` is the advice.
    #[error("later writes conflict with it:\n{}{way}", list(.first, *.count))]
    Conflicts { count: u64, first: Vec<RevertConflict>, way: String },
    /// These later statements may have an effect that is not visible in any database state.
    #[error(
        "later statements may have been meant for its rows, and the revert would not keep their \
         effect:\n{}--skip-statements reverts anyway. Then repeat those that were meant for these \
         rows, and only on these rows: they have already run on the others. The log keeps no \
         values of a statement that found no row",
        list_statements(.0)
    )]
    Hidden(Vec<String>),
    #[error("it changed no row and no definition; quorlite history lists the other writes")]
    Nothing,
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
    #[error("{}", explain(.0))]
    Failed(String),
    /// See [`TableRestoreRefusal`].
    #[error("{0}")]
    Refused(String),
    /// A file cannot be read or written.
    #[error("{0}")]
    File(DiffError),
}

/// The suffix of the reason for a conflict that `--new-ids` resolves.
pub(super) const NEW_IDS_HELP: &str = "; --new-ids gives that row a free id";

/// A row or schema object that cannot be reverted because of a later write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct RevertConflict {
    /// The name of a table, index, view, trigger or pragma.
    pub(crate) name: String,
    /// The row's key, or its values if it has no key.
    pub(crate) row: Option<String>,
    pub(crate) why: String,
}

/// The numbers of conflict-free rows (`proved`), conflicting rows (`in_doubt`), and later
/// statements that may need repeating. The field names are JSON keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConflictCounts {
    pub(crate) proved: u64,
    pub(crate) in_doubt: u64,
    pub(crate) statements: u64,
}

impl std::fmt::Display for ConflictCounts {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { proved, in_doubt, statements } = *self;
        let plural = |count| if count == 1 { "" } else { "s" };
        write!(out, "{proved} row{} conflict-free, {in_doubt} conflicting", plural(proved))?;
        if statements > 0 {
            write!(
                out,
                ", and {statements} later statement{} may need repeating",
                plural(statements)
            )?;
        }
        Ok(())
    }
}

impl RevertConflict {
    /// Returns the conflict without the advice on options for a row. Advice about a schema object
    /// is kept.
    fn abbreviated(&self) -> Self {
        let end = self.row.as_ref().and(self.why.find("; ")).unwrap_or(self.why.len());
        Self { why: self.why[..end].to_owned(), ..self.clone() }
    }
}

impl RevertError {
    /// Formats the refusal with `counts`, for a user who is then offered `--conflicts` or another
    /// remedy. Mentions `--same-rows` only if `may_be_same_rows`.
    pub(crate) fn explain_with_counts(
        &self,
        counts: ConflictCounts,
        may_be_same_rows: bool,
    ) -> String {
        let (lines, mut options) = match self {
            Self::Conflicts { count, first, .. }
                if counts.proved > 0
                    || first.iter().all(|conflict| conflict.row.is_some())
                        && !self.advises_rename() =>
            {
                let shown: Vec<_> =
                    first.iter().take(SHOWN_MAX).map(RevertConflict::abbreviated).collect();
                let mut options = self.mentioned_options();
                if first.iter().any(|conflict| {
                    conflict.why.contains(REUSED) || conflict.why.starts_with(KEY_TAKEN)
                }) {
                    options.remove("--same-rows");
                }
                (list(&shown, *count), options)
            }
            Self::Hidden(statements) => {
                (list_some(statements, SHOWN_MAX), ["--skip-statements"].into())
            }
            Self::Refused(message) if message.contains("--same-rows") => {
                (format!("  {}\n", self.first_reason()), ["--same-rows"].into())
            }
            _ => return format!("{self}\n{counts}."),
        };
        options.retain(|option| may_be_same_rows || *option != "--same-rows");
        if counts.proved == 0 {
            options.retain(|option| ASSERTION_OPTIONS.contains(option));
        }
        let mut text = format!("{counts}:\n{}", lines.trim_end());
        if !options.is_empty() {
            text += &format!(
                "\nIf you know more, see {} in the manual: quorlite help revert",
                Vec::from_iter(options).join(" and ")
            );
        }
        text
    }

    /// Returns the command-line options that the listed conflicts mention.
    pub(super) fn mentioned_options(&self) -> BTreeSet<&str> {
        self.conflicts().iter().flat_map(|conflict| options_in(&conflict.why)).collect()
    }

    pub(super) fn mentions_table(&self, table: &str) -> bool {
        self.conflicts().iter().any(|conflict| conflict.name.eq_ignore_ascii_case(table))
    }

    fn conflicts(&self) -> &[RevertConflict] {
        if let Self::Conflicts { first, .. } = self { first } else { &[] }
    }

    /// Whether a script that failed on the cluster with this error may succeed if it is
    /// regenerated.
    pub(crate) fn may_be_outdated(&self) -> bool {
        matches!(self, Self::Conflicts { .. } | Self::Refused(_))
            || matches!(self, Self::Failed(message) if !Self::is_resource_failure(message))
    }

    fn advises_rename(&self) -> bool {
        matches!(self, Self::Conflicts { way, .. } if way == RENAMED)
    }

    /// Returns the first reason on one line, without advice.
    pub(super) fn first_reason(&self) -> String {
        let text = match self {
            Self::Conflicts { first, .. } => list(first, 0),
            Self::Failed(message) => message.clone(),
            _ => self.to_string(),
        };
        text.split(['\n', ';']).next().unwrap_or_default().trim().to_owned()
    }

    /// Whether `message` reports a missing resource (an extension, disk space or memory) rather
    /// than a problem with the rows.
    pub(super) fn is_resource_failure(message: &str) -> bool {
        matches!(
            SqlCause::classify(None, message),
            Some(SqlCause::NoExtension | SqlCause::Full | SqlCause::MemoryLimit)
        )
    }

    /// Parses the error of a script that failed on the cluster after its dry run had succeeded.
    pub(crate) fn since_preview(message: &str) -> Self {
        Self::from_script_error(message, "The database has changed since the preview, so try again")
    }

    /// Parses the error message of a script. `advice` is shown with any conflicts.
    pub(super) fn from_script_error(message: &str, advice: &str) -> Self {
        // The user never sees the script, so the statement number would be meaningless.
        let message = message.rsplit_once(" (statement ").map_or(message, |(reason, _)| reason);
        let conflict = |fields: &Value| {
            let text = |at: usize| fields[at].as_str().map(str::to_owned);
            Some(RevertConflict { name: text(0)?, row: text(1), why: text(2)? })
        };
        let conflicts = || {
            let (count, list) = message.strip_prefix(CONFLICTS)?.split_once(' ')?;
            let list: Vec<Value> = serde_json::from_str(list).ok()?;
            let first = list.iter().filter_map(conflict).collect();
            Some(Self::Conflicts { count: count.parse().ok()?, first, way: advice.to_owned() })
        };
        conflicts().unwrap_or_else(|| Self::Failed(message.to_owned()))
    }

    /// Whether `--new-ids` resolves one of the conflicts.
    pub(crate) fn is_fixed_by_new_ids(&self) -> bool {
        self.conflicts().iter().any(|conflict| conflict.why.ends_with(NEW_IDS_HELP))
    }

    /// Whether a script that failed with `message` may succeed where an extension is loaded.
    pub(crate) fn needs_extension(message: &str) -> bool {
        SqlCause::classify(None, message) == Some(SqlCause::NoExtension)
    }
}

impl<E: Into<DiffError>> From<E> for RevertError {
    fn from(error: E) -> Self {
        Self::File(error.into())
    }
}

/// Returns one line for each of the `first` conflicts, and one line with the number of the rest.
fn list(first: &[RevertConflict], count: u64) -> String {
    let line = |RevertConflict { name, row, why: reason }: &RevertConflict| match row {
        Some(row) => format!("  {name}, row {row}: {reason}\n"),
        None => format!("  {name}: {reason}\n"),
    };
    let more = count.saturating_sub(first.len() as u64);
    first.iter().map(line).chain((more > 0).then(|| format!("  and {more} more\n"))).collect()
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

fn options_in(message: &str) -> impl Iterator<Item = &str> {
    message
        .split([' ', ';'])
        .filter(|word| word.starts_with("--") && *word != "--table" && *word != "--before")
}

fn explain(message: &str) -> String {
    match message {
        OUTDATED => message.to_owned(),
        "constraint failed" => {
            "an index that a trigger fills has a row already; name it too with --table".to_owned()
        }
        _ => format!(
            "the result would not be valid: {message}. Restore what it needs, or change the later \
             rows, indexes, views or triggers that this error mentions, and try again"
        ),
    }
}

/// Why a restore of tables is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TableRestoreRefusal {
    /// A row differs from the backup, and SQLite may have reused its key.
    #[error(
        "row {key} of {table} differs from the file's; if it is the same row, add --same-rows; if \
         a newer row has taken the key, first move that row and its children to a key that neither \
         side has, or revert the DELETE with quorlite revert ENTRY --new-ids"
    )]
    KeyReused { table: String, key: String },
    /// The name of a column may now refer to another column.
    #[error(
        "{column} of {table} may be another column than the file's; if a column was \
         renamed, give the newer one a free name and rename it back for the restore; if \
         the file's values belong there as they are, add --same-columns; or else copy the \
         rows with quorlite query --in FILE SQL"
    )]
    Moved { table: String, column: String },
    /// The backup's table may have been renamed to `heir`.
    #[error(
        "{heir} has more of the file's rows than {table}; if {table} was renamed to that, give the \
         newer table a free name and rename it back for the restore; if the rows belong in \
         {table}, add --same-columns"
    )]
    Replaced { table: String, heir: String },
    /// A table without a key has rows that may be either new rows or changed old rows.
    #[error(
        "{table} has no primary key, and rows that are not in the file have taken the place of old \
         rows; if no old row has changed, add --same-rows; if some have, first change them back or \
         delete them"
    )]
    NewOrChanged { table: String },
    /// The two definitions of a table share neither a key nor a row id, so rows cannot be matched.
    #[error(
        "no key identifies which rows of {table} are gone; copy them with quorlite query --in FILE \
         SQL, or drop the table first to get the file's"
    )]
    NoPairs { table: String },
    /// The values of a column would be lost if it was renamed.
    #[error(
        "column {old} of {table} is gone and {new} is new; if it was renamed, rename it \
         back for the restore; if not, add a column {old} for the restore"
    )]
    Renamed { table: String, old: String, new: String },
    /// The triggers of a table cannot keep a full-text index consistent.
    #[error("the triggers of {table} cannot keep the index {index} consistent; {way}")]
    Index { table: String, index: String, way: IndexAdvice },
    /// A trigger derives data from a table, so `table` must be restored from the backup too.
    #[error(
        "{complaint}. Or restore all of {table} with it, or revert one statement with quorlite \
         revert"
    )]
    Derived { complaint: String, table: String },
}

/// What the user can do about a full-text index that the restore would leave inconsistent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum IndexAdvice {
    /// Restore the index from the backup by also specifying these tables.
    #[error("add --table {}", .0.join(" --table "))]
    AddTables(Vec<String>),
    /// The same, but without `--only-missing`.
    #[error("leave out --only-missing, and restore --table {}", .0.join(" --table "))]
    RestoreWhole(Vec<String>),
    /// Drop the index, because the backup does not have it.
    #[error("drop it and its triggers, and build it afterwards")]
    Drop,
    /// Drop this table first, because it must get the backup's definition and row ids.
    #[error("drop {0} first to get the file's")]
    RecreateTable(String),
}
