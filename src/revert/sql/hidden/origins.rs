//! Says where the later values of a column come from: whether they were set, added to or computed.
//!
//! That may differ from row to row. Only the two runs of `replay` can tell those rows apart.

use std::io::{self, Write};

use super::super::staging::{differs, staged};
use super::TempTableSql;

/// The relative error that a sum of real numbers may have, because its terms have another order.
const ROUNDING_MAX: f64 = 1e-12;

/// Where the later values of a column that the entry changed come from.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::revert::sql) enum Origins {
    /// None depends on the entry.
    Set,
    ByRow(RowOrigins),
    /// Some may depend on the entry, and nothing shows which.
    Unknown,
}

/// The keys of rows, each with its [`Origin`]. It leaves out [`Origin::Added`], so that further
/// additions do not outdate a script.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::revert::sql) struct RowOrigins(pub(super) TempTableSql);

/// Where the value of one row comes from. SQL has it as a number.
#[derive(Clone, Copy)]
pub(in crate::revert::sql) enum Origin {
    /// It is the value that the entry left, and what was added since.
    Added,
    /// It would be the same without the entry.
    Set,
    /// It would be another without the entry, and no addition gives that.
    Computed,
    Unknown,
}

/// What the two runs show of a column that later statements have set.
pub(in crate::revert::sql) struct ReplayedColumn {
    /// Whether a later value would be another without the entry.
    pub(in crate::revert::sql) depends_on_entry: bool,
    /// `None` if the runs lack a write that is no addition.
    pub(in crate::revert::sql) rows: Option<RowOrigins>,
}

impl Origin {
    /// An SQL condition that holds if the expression `origin` is this one.
    pub(in crate::revert::sql) fn is(self, origin: &str) -> String {
        format!("({origin}={})", self as u8)
    }

    /// An expression for the origin of a value. `old` is from before the entry, and `new` from
    /// after it. `real` is from the run with the entry, and `meant` from the one without it.
    /// `is_lost` holds if a run ends without the row.
    pub(super) fn expression([old, new, real, meant]: [&str; 4], is_lost: &str) -> String {
        let [added, set, computed, unknown] =
            [Self::Added, Self::Set, Self::Computed, Self::Unknown].map(|it| it as u8);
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
    /// Writes its table. Returns an expression for the origin of the row with this `key`.
    pub(in crate::revert::sql) fn write(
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
