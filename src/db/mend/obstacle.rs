//! Why a restore of tables cannot be exact, and what the user can do about it.

use std::fmt;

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
