//! Why nothing is changed.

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
