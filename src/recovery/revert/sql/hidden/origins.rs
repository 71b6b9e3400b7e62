//! Classifies the later values of a column that the reverted entry changed: set, added to or
//! computed.
//!
//! The class decides how a revert merges the value. Suppose that the entry changed `n` from 10
//! to 100. A later `n = n - 1` is `Added`, and reverts to 9. `n = 50` is `Set`, and does not depend
//! on the entry. `n = n * 2` is `Computed` from the wrong value. The class may differ from row to
//! row, and only the two runs of `replay`, with and without the entry, can distinguish those rows.

use std::io::{self, Write};

use super::super::rounding::ROUNDING_MAX;
use super::super::staging::{differs, staged};
use super::TempTableSql;

/// Where the later values of a column that the entry changed come from.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::recovery::revert::sql) enum Origins {
    /// No later value depends on the entry.
    Set,
    ByRow(RowOrigins),
    /// Some values may depend on the entry, but it is unknown which.
    Unknown,
}

/// The keys of rows, each with its [`Origin`]. Rows with [`Origin::Added`] are omitted, so that
/// further additions do not invalidate a script.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::recovery::revert::sql) struct RowOrigins(pub(super) TempTableSql);

/// Where the value in one row comes from. Represented as a number in SQL.
#[derive(Clone, Copy)]
pub(in crate::recovery::revert::sql) enum Origin {
    /// The value that the entry left, plus later additions.
    Added,
    /// The value would be the same without the entry.
    Set,
    /// The value would be different without the entry, in a way that no addition explains.
    Computed,
    Unknown,
}

/// What the two replays show about a column that later statements have set.
pub(in crate::recovery::revert::sql) struct ReplayedColumn {
    /// Whether any later value would be different without the entry.
    pub(in crate::recovery::revert::sql) depends_on_entry: bool,
    /// `None` if the replays omit a write that is not an addition.
    pub(in crate::recovery::revert::sql) rows: Option<RowOrigins>,
}

impl Origin {
    /// Returns an SQL condition that holds if the expression `origin` evaluates to this origin.
    pub(in crate::recovery::revert::sql) fn is(self, origin: &str) -> String {
        format!("({origin}={})", self as u8)
    }

    /// Returns an SQL expression for the origin of a value. `old` is the value before the entry and
    /// `new` the value after it. `real` comes from the replay with the entry, and `meant` from the
    /// replay without it. `is_lost` holds if either replay ends without the row.
    pub(super) fn expression([old, new, real, meant]: [&str; 4], is_lost: &str) -> String {
        let [added, set, computed, unknown] =
            [Self::Added, Self::Set, Self::Computed, Self::Unknown].map(|origin| origin as u8);
        let depends = differs(real, meant);
        let sum = format!("({old}+({real}-{new}))");
        let margin = format!("iif(typeof({meant})='real',{ROUNDING_MAX:e}*abs({meant}),0)");
        format!(
            "CASE WHEN {is_lost} THEN {unknown} WHEN NOT ({depends}) THEN {set}
               WHEN typeof({meant})=typeof({sum}) AND {meant}-{sum} BETWEEN -{margin} AND {margin}
               THEN {added} ELSE {computed} END"
        )
    }
}

impl RowOrigins {
    /// Writes the temporary table of origins, and returns an SQL expression for the origin of the
    /// row with `key`.
    pub(in crate::recovery::revert::sql) fn write(
        &self,
        key: &[String],
        out: &mut dyn Write,
    ) -> io::Result<String> {
        out.write_all(&self.0.sql)?;
        Ok(format!(
            "coalesce((SELECT k.c{} FROM {} k WHERE ({})=({})),{})",
            key.len(),
            self.0.name,
            staged("k.", key.len()).join(","),
            key.join(","),
            Origin::Added as u8
        ))
    }
}
