//! Why a revert or a restore of tables is refused, and what the user can do about it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::compare::DiffError;
use crate::util::sql_cause::SqlCause;

/// Begins the script's error if rows conflict. Their number and a JSON array follow.
pub(super) const CONFLICTS: &str = "conflicts of a revert: ";

/// The script's error if the live schema is not the one that it was written for.
pub(super) const OUTDATED: &str = "the schema has changed since the preview; try again";

/// Ends the conflict with an earlier revert of the same entry.
pub(crate) const TAKEN_BACK: &str = "is taken back already";

/// Ends the conflict of a row whose key is certain to have been used again.
pub(super) const REUSED: &str = "it has been deleted, and a newer row has its key";

pub(super) const TAKEN: &str = "another row has taken its key";

pub(super) const RENAMED: &str = "If the entry renamed a table or a column, rename it back with ALTER TABLE, \
    which keeps the later writes. If not, revert the later entries first";

/// Rows or statements that are shown beside the offer of `--conflicts`. Its file has them all.
const SHOWN_MAX: usize = 5;

/// The options with which the user states what the history cannot show. If no row is proved, the
/// others often change nothing, so `remedy` advises them only after a rehearsal.
const STATING_FACTS: [&str; 4] =
    ["--keep-computed", "--reset-columns", "--same-rows", "--skip-statements"];

/// Conflicts that a refusal lists. They fit on a screen.
pub(super) const LISTED_MAX: usize = 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RevertError {
    /// Later writes are in the way. `first` lists some of the `count`, and `way` is the advice.
    #[error("later writes conflict with it:\n{}{way}", list(.first, *.count))]
    Conflicts { count: u64, first: Vec<RevertConflict>, way: String },
    /// These later statements may have an effect that no state shows.
    #[error(
        "later statements may have been meant for its rows, and the revert would not keep their \
         effect:\n{}--skip-statements reverts all the same. Then repeat those that were meant for \
         these rows, and only on these rows: they have already run on the others. The log \
         keeps no values of a statement that found no row",
        list_statements(.0)
    )]
    Hidden(Vec<String>),
    #[error("it changed no row and no definition; quorlite history lists the other writes")]
    Nothing,
    /// The entry changed this table, whose rows SQL cannot compare or write.
    #[error(
        "it changed the table {0}, whose rows SQL cannot copy; quorlite restore --before ENTRY \
         goes back with the whole database"
    )]
    Opaque(String),
    /// One request cannot be told from the others of its entry, for this reason.
    #[error(
        "the request cannot be told from the others, because {0}. --whole-entry takes back all of \
         them, and you can then repeat those that were right"
    )]
    Inseparable(&'static str),
    /// A statement of the script failed, or a view or trigger would, with this message.
    #[error("{}", explain(.0))]
    Failed(String),
    /// See [`TableRestoreRefusal`].
    #[error("{0}")]
    Refused(String),
    /// A file cannot be read or written.
    #[error("{0}")]
    File(DiffError),
}

/// Ends the reason of a conflict that a new id resolves.
pub(super) const NEW_IDS_HELP: &str = "; --new-ids gives that row a free id";

/// A row, or an element of the schema, that a later write has put in the way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct RevertConflict {
    /// The name of a table, index, view, trigger or pragma.
    pub(crate) name: String,
    /// The row's key, or its values if it has no key.
    pub(crate) row: Option<String>,
    pub(crate) why: String,
}

/// How the changed rows divide, and how many later statements may need repeating.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DoubtCounts {
    pub(crate) proved: u64,
    pub(crate) in_doubt: u64,
    pub(crate) statements: u64,
}

impl std::fmt::Display for DoubtCounts {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { proved, in_doubt, statements } = *self;
        let plural = |count| if count == 1 { "" } else { "s" };
        write!(out, "{proved} row{} proved, {in_doubt} in doubt", plural(proved))?;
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
    /// Without the options that decide a row. What is to be done about a definition stays.
    fn in_short(&self) -> Self {
        let end = self.row.as_ref().and(self.why.find("; ")).unwrap_or(self.why.len());
        Self { why: self.why[..end].to_owned(), ..self.clone() }
    }
}

impl RevertError {
    /// The refusal for a reader who is then offered `--conflicts` or another remedy. Unless
    /// `may_be_same_rows`, it does not name `--same-rows`.
    pub(crate) fn beside(&self, counts: DoubtCounts, may_be_same_rows: bool) -> String {
        let (lines, mut options) = match self {
            Self::Conflicts { count, first, .. }
                if counts.proved > 0
                    || first.iter().all(|it| it.row.is_some()) && !self.advises_rename() =>
            {
                let shown: Vec<_> =
                    first.iter().take(SHOWN_MAX).map(RevertConflict::in_short).collect();
                let mut options = self.named_options();
                if first.iter().any(|it| it.why.contains(REUSED) || it.why.starts_with(TAKEN)) {
                    options.remove("--same-rows");
                }
                (list(&shown, *count), options)
            }
            Self::Hidden(all) => (list_some(all, SHOWN_MAX), ["--skip-statements"].into()),
            Self::Refused(why) if why.contains("--same-rows") => {
                (format!("  {}\n", self.first_reason()), ["--same-rows"].into())
            }
            _ => return format!("{self}\n{counts}."),
        };
        options.retain(|it| may_be_same_rows || *it != "--same-rows");
        if counts.proved == 0 {
            options.retain(|option| STATING_FACTS.contains(option));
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

    /// The options that the listed conflicts mention.
    pub(super) fn named_options(&self) -> BTreeSet<&str> {
        self.conflicts().iter().flat_map(|conflict| options_in(&conflict.why)).collect()
    }

    pub(super) fn names_table(&self, table: &str) -> bool {
        self.conflicts().iter().any(|conflict| conflict.name.eq_ignore_ascii_case(table))
    }

    fn conflicts(&self) -> &[RevertConflict] {
        if let Self::Conflicts { first, .. } = self { first } else { &[] }
    }

    /// Whether a script that has failed so on the cluster may work if it is made again.
    pub(crate) fn may_be_outdated(&self) -> bool {
        matches!(self, Self::Conflicts { .. } | Self::Refused(_))
            || matches!(self, Self::Failed(why) if !Self::lacks_means(why))
    }

    fn advises_rename(&self) -> bool {
        matches!(self, Self::Conflicts { way, .. } if way == RENAMED)
    }

    /// One line, without advice.
    pub(super) fn first_reason(&self) -> String {
        let text = match self {
            Self::Conflicts { first, .. } => list(first, 0),
            Self::Failed(why) => why.clone(),
            _ => self.to_string(),
        };
        text.split(['\n', ';']).next().unwrap_or_default().trim().to_owned()
    }

    /// Whether a script has failed with this message for a reason that lies in no row.
    pub(super) fn lacks_means(why: &str) -> bool {
        matches!(
            SqlCause::of(None, why),
            Some(SqlCause::NoExtension | SqlCause::Full | SqlCause::MemoryLimit)
        )
    }

    /// Interprets the error of a script whose dry run has passed.
    pub(crate) fn since_preview(message: &str) -> Self {
        Self::of_script(message, "The database has changed since the preview, so try again")
    }

    pub(super) fn of_script(message: &str, way: &str) -> Self {
        // The user never sees the script, so the number of a statement says nothing.
        let message = message.rsplit_once(" (statement ").map_or(message, |(why, _)| why);
        let conflict = |one: &Value| {
            let text = |at: usize| one[at].as_str().map(str::to_owned);
            Some(RevertConflict { name: text(0)?, row: text(1), why: text(2)? })
        };
        let conflicts = || {
            let (count, list) = message.strip_prefix(CONFLICTS)?.split_once(' ')?;
            let list: Vec<Value> = serde_json::from_str(list).ok()?;
            let first = list.iter().filter_map(conflict).collect();
            Some(Self::Conflicts { count: count.parse().ok()?, first, way: way.to_owned() })
        };
        conflicts().unwrap_or_else(|| Self::Failed(message.to_owned()))
    }

    /// Whether `--new-ids` resolves one of the conflicts.
    pub(crate) fn yields_to_new_ids(&self) -> bool {
        self.conflicts().iter().any(|conflict| conflict.why.ends_with(NEW_IDS_HELP))
    }

    /// Whether a script that has failed with this message may work where an extension is loaded.
    pub(crate) fn needs_extension(why: &str) -> bool {
        SqlCause::of(None, why) == Some(SqlCause::NoExtension)
    }
}

impl<E: Into<DiffError>> From<E> for RevertError {
    fn from(error: E) -> Self {
        Self::File(error.into())
    }
}

/// One line for each of the `first` conflicts, and one for the rest.
fn list(first: &[RevertConflict], count: u64) -> String {
    let line = |RevertConflict { name, row, why }: &RevertConflict| match row {
        Some(row) => format!("  {name}, row {row}: {why}\n"),
        None => format!("  {name}: {why}\n"),
    };
    let more = count.saturating_sub(first.len() as u64);
    first.iter().map(line).chain((more > 0).then(|| format!("  and {more} more\n"))).collect()
}

/// One indented line for each of the first statements, and one for the rest.
pub(crate) fn list_statements(all: &[String]) -> String {
    list_some(all, LISTED_MAX)
}

fn list_some(all: &[String], count: usize) -> String {
    let more = all.len().saturating_sub(count);
    let rest = (more > 0).then(|| format!("  and {more} more, which --json lists\n"));
    all.iter().take(count).map(|line| format!("  {line}\n")).chain(rest).collect()
}

fn options_in(why: &str) -> impl Iterator<Item = &str> {
    why.split([' ', ';'])
        .filter(|word| word.starts_with("--") && *word != "--table" && *word != "--before")
}

fn explain(why: &str) -> String {
    match why {
        OUTDATED => why.to_owned(),
        "constraint failed" => {
            "an index that a trigger fills has a row already; name it too with --table".to_owned()
        }
        _ => format!(
            "the result would not be valid: {why}. Bring back what it needs, or change the later \
             rows, indexes, views or triggers that this names, and try again"
        ),
    }
}

/// Why a restore of tables is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TableRestoreRefusal {
    /// A row differs under a key that SQLite may have given out again.
    #[error(
        "row {key} of {table} differs from the file's; if it is the same row, add \
         --same-rows; if a newer row has taken the key, first move that row and its \
         children to a key that neither side has, or take back the DELETE with quorlite \
         revert ENTRY --new-ids"
    )]
    KeyReused { table: String, key: String },
    /// The name of a column may mean another column now.
    #[error(
        "{column} of {table} may be another column than the file's; if a column was \
         renamed, give the newer one a free name and rename it back for the restore; if \
         the file's values belong there as they are, add --same-columns; or else copy the \
         rows with quorlite query --in FILE SQL"
    )]
    Moved { table: String, column: String },
    /// The file's table may be called `heir` now.
    #[error(
        "{heir} has more of the file's rows than {table}; if {table} was renamed to that, \
         give the newer table a free name and rename it back for the restore; if the rows \
         belong into {table}, add --same-columns"
    )]
    Replaced { table: String, heir: String },
    /// A table without a key has rows that may be new, or changed old ones.
    #[error(
        "{table} has no primary key, and rows that the file lacks stand where old rows \
         are gone; if no old row has changed, add --same-rows; if some have, \
         first change them back or delete them"
    )]
    NewOrChanged { table: String },
    /// The two definitions of a table share no key and no row id.
    #[error(
        "no key tells which rows of {table} are gone; copy them with quorlite query --in \
         FILE SQL, or drop the table first to get the file's"
    )]
    NoPairs { table: String },
    /// The values of a column would be lost if it was renamed.
    #[error(
        "column {old} of {table} is gone and {new} is new; if it was renamed, rename it \
         back for the restore; if not, add a column {old} for the restore"
    )]
    Renamed { table: String, old: String, new: String },
    /// The triggers of a table cannot keep an index right.
    #[error("the triggers of {table} cannot keep the index {index} right; {way}")]
    Index { table: String, index: String, way: IndexAdvice },
    /// A trigger derives data from a table, and `table` must come from the file too.
    #[error(
        "{complaint}. Or restore all of {table} with it, or take back one statement \
         with quorlite revert"
    )]
    Derived { complaint: String, table: String },
}

/// What the user can do about an index that the restore would leave wrong.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum IndexAdvice {
    /// It comes from the file, with these tables.
    #[error("add --table {}", .0.join(" --table "))]
    Name(Vec<String>),
    /// The same, but only whole.
    #[error("leave out --only-missing, and restore --table {}", .0.join(" --table "))]
    NameWhole(Vec<String>),
    /// The file lacks it.
    #[error("drop it and its triggers, and build it afterwards")]
    Drop,
    /// This table must get the file's definition and row ids.
    #[error("drop {0} first to get the file's")]
    Anew(String),
}
