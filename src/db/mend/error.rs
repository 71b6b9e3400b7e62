//! Why nothing is changed, and what the user can do about it.

use std::{fmt, io};

use serde_json::Value;

use crate::db::diff::DiffError;

/// Begins the script's error if rows conflict. Their number and a JSON array follow.
pub(super) const CONFLICTS: &str = "conflicts of a revert: ";

/// The script's error if the live schema is not the one that it was written for.
pub(super) const OUTDATED: &str = "the schema has changed since the preview; try again";

/// Conflicts that a refusal lists. They fit on a screen.
pub(super) const LISTED_MAX: usize = 20;

/// How SQLite's errors begin if it lacks something that an extension may bring.
const LACKS: [&str; 5] = [
    "no such function",
    "unknown function",
    "no such collation",
    "no such module",
    "no such tokenizer",
];

#[derive(Debug)]
pub(crate) enum MendError {
    /// Later writes are in the way. `first` lists some of the `count`, and `way` is the advice.
    Conflicts { count: u64, first: Vec<Conflict>, way: String },
    /// The entry changed no row and no definition.
    Nothing,
    /// The entry changed this table, whose rows SQL cannot compare or write.
    Opaque(String),
    /// One request cannot be told from the others of its entry, for this reason.
    Inseparable(&'static str),
    /// A statement of the script failed, or a view or trigger would, with this message.
    Failed(String),
    /// A file cannot be read or written.
    File(DiffError),
}

/// A row, or an element of the schema, that a later write has put in the way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Conflict {
    /// The name of a table, index, view, trigger or pragma.
    pub(crate) name: String,
    /// The row's key, or its values if it has no key.
    pub(crate) row: Option<String>,
    pub(crate) why: String,
}

impl MendError {
    /// Interprets the error of a script whose rehearsal has passed.
    pub(crate) fn since_preview(message: &str) -> Self {
        Self::of_script(message, "The database has changed since the preview, so try again")
    }

    pub(super) fn of_script(message: &str, way: &str) -> Self {
        // The user never sees the script, so the number of a statement says nothing.
        let message = message.rsplit_once(" (statement ").map_or(message, |(why, _)| why);
        let conflict = |one: &Value| {
            let text = |at: usize| one[at].as_str().map(str::to_owned);
            Some(Conflict { name: text(0)?, row: text(1), why: text(2)? })
        };
        let conflicts = || {
            let (count, list) = message.strip_prefix(CONFLICTS)?.split_once(' ')?;
            let list: Vec<Value> = serde_json::from_str(list).ok()?;
            let first = list.iter().filter_map(conflict).collect();
            Some(Self::Conflicts { count: count.parse().ok()?, first, way: way.to_owned() })
        };
        conflicts().unwrap_or_else(|| Self::Failed(message.to_owned()))
    }

    /// Whether a script that has failed with this message may work where an extension is loaded.
    pub(crate) fn needs_extension(why: &str) -> bool {
        LACKS.iter().any(|start| why.starts_with(start))
    }
}

impl From<DiffError> for MendError {
    fn from(error: DiffError) -> Self {
        Self::File(error)
    }
}

impl From<rusqlite::Error> for MendError {
    fn from(error: rusqlite::Error) -> Self {
        Self::File(error.into())
    }
}

impl From<io::Error> for MendError {
    fn from(error: io::Error) -> Self {
        Self::File(error.into())
    }
}

impl fmt::Display for MendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Conflicts { count, first, way } => {
                writeln!(f, "later writes conflict with it:")?;
                for Conflict { name, row, why } in first {
                    match row {
                        Some(row) => writeln!(f, "  {name}, row {row}: {why}")?,
                        None => writeln!(f, "  {name}: {why}")?,
                    }
                }
                if *count > first.len() as u64 {
                    writeln!(f, "  and {} more", count - first.len() as u64)?;
                }
                f.write_str(way)
            }
            Self::Nothing => f.write_str("it changed no row and no definition"),
            Self::Opaque(table) => write!(
                f,
                "it changed the table {table}, whose rows SQL cannot copy; quorlite restore \
                 --before goes back with the whole database"
            ),
            Self::Inseparable(why) => write!(
                f,
                "the request cannot be told from the others, because {why}. --whole-entry takes \
                 back all of them, and you can then repeat those that were right"
            ),
            Self::Failed(why) if why == OUTDATED => f.write_str(why),
            Self::Failed(why) if why == "constraint failed" => f.write_str(
                "an index that a trigger fills has a row already; name it too with --table",
            ),
            Self::Failed(why) => write!(
                f,
                "the result would not be valid: {why}. Bring back what it needs, or change the \
                 later rows, indexes, views or triggers that this names, and try again"
            ),
            Self::File(error) => error.fmt(f),
        }
    }
}

/// A reason to change nothing.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// A row differs under a key that SQLite may have given out again.
    KeyReused { table: String, key: String },
    /// The name of a column may mean another column now.
    Moved { table: String, column: String },
    /// The file's table may be called `heir` now.
    Replaced { table: String, heir: String },
    /// A table without a key has rows that may be new, or changed old ones.
    NewOrChanged { table: String },
    /// The two definitions of a table share no key and no row id.
    NoPairs { table: String },
    /// The values of a column would be lost if it was renamed.
    Renamed { table: String, old: String, new: String },
    /// The triggers of a table cannot keep an index right.
    Index { table: String, index: String, way: Way },
    /// A trigger derives data from a table, and `table` must come from the file too.
    Derived { complaint: String, table: String },
}

/// How an index can become right.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// It comes from the file, with these tables.
    Name(Vec<String>),
    /// The same, but only whole.
    NameWhole(Vec<String>),
    /// The file lacks it.
    Drop,
    /// The table must get the file's definition and row ids.
    Anew,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KeyReused { table, key } => write!(
                f,
                "row {key} of {table} differs from the file's; if it is the same row, add \
                 --same-rows; if a newer row has taken the key, first move that row and its \
                 children to a key that neither side has"
            ),
            Self::Moved { table, column } => write!(
                f,
                "{column} of {table} may be another column than the file's; if a column was \
                 renamed, give the newer one a free name and rename it back for the restore; if \
                 the file's values belong there as they are, add --same-columns; or else copy the \
                 rows with quorlite query --in"
            ),
            Self::Replaced { table, heir } => write!(
                f,
                "{heir} has more of the file's rows than {table}; if {table} was renamed to that, \
                 give the newer table a free name and rename it back for the restore; if the rows \
                 belong into {table}, add --same-columns"
            ),
            Self::NewOrChanged { table } => write!(
                f,
                "{table} has no primary key, and rows that the file lacks stand where old rows \
                 are gone; if no old row has changed, add --same-rows; if some have, \
                 first change them back or delete them"
            ),
            Self::NoPairs { table } => write!(
                f,
                "no key tells which rows of {table} are gone; copy them with quorlite query --in, \
                 or drop the table first to get the file's"
            ),
            Self::Renamed { table, old, new } => write!(
                f,
                "column {old} of {table} is gone and {new} is new; if it was renamed, rename it \
                 back for the restore; if not, add a column {old} for the restore"
            ),
            Self::Index { table, index, way } => {
                write!(f, "the triggers of {table} cannot keep the index {index} right; ")?;
                match way {
                    Way::Name(tables) => write!(f, "add --table {}", tables.join(" --table ")),
                    Way::NameWhole(tables) => write!(
                        f,
                        "leave out --only-missing, and restore --table {}",
                        tables.join(" --table ")
                    ),
                    Way::Drop => f.write_str("drop it and its triggers, and build it afterwards"),
                    Way::Anew => write!(f, "drop {table} first to get the file's"),
                }
            }
            Self::Derived { complaint, table } => write!(
                f,
                "{complaint}. Or restore all of {table} with it, or take back one statement \
                 with quorlite revert"
            ),
        }
    }
}
