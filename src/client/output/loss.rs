//! Detects when printed rows may differ from the stored values, so that the client can warn about
//! an inexact export.
//!
//! By default, the API rewrites the values of some column types, and replaces invalid UTF-8 in text
//! by U+FFFD.

use serde_json::value::RawValue;

use super::{RowFormat, RowStyle};
use crate::client::failure::Failure;
use crate::client::results::Rows;

/// Declared types whose values the API rewrites.
const REWRITTEN: [&str; 5] = ["blob", "boolean", "date", "datetime", "timestamp"];

const REPLACED: &str = "has U+FFFD, which may stand for bytes that are not UTF-8";

/// How the output may differ from the stored values.
#[derive(Debug, thiserror::Error)]
pub(in crate::client) enum ExportLoss<'r> {
    /// Exact values were requested, but the server did not return the raw bytes of a text in this
    /// column.
    #[error(
        "column {0:?} {REPLACED}: \"quorlite query\" gets them from an upgraded server, or with \
         --in from a backup"
    )]
    Bytes(&'r str),
    /// Exact values were requested, but the server is too old to confirm them.
    #[error(
        "this server does not confirm exact values, so 2.0 may be 2 and infinity may be text: \
         upgrade it, or query a backup with --in"
    )]
    OldServer,
    /// The format cannot represent invalid UTF-8, and this column may contain some.
    #[error("column {0:?} {REPLACED}: --format insert and --format jsonl --stored keep them")]
    Replaced(&'r str),
    /// The API has rewritten the values of this column, and `import` cannot reverse that when it
    /// reads the JSON Lines back.
    #[error("the values of column {0:?} are rewritten: for an exact copy, add --stored")]
    Rewritten(&'r str),
}

impl<'r> ExportLoss<'r> {
    pub(in crate::client) fn detect(
        style: &RowStyle,
        rows: &'r Rows<'_>,
    ) -> Option<ExportLoss<'r>> {
        if rows.values.is_empty() || matches!(style.format, RowFormat::Table | RowFormat::Line) {
            return None;
        }
        let is_replaced = |raw: &&RawValue| raw.get().contains(char::REPLACEMENT_CHARACTER);
        let replaced = rows.values.iter().find_map(|row| row.iter().position(is_replaced));
        match replaced.map(|index| &rows.columns[index]) {
            Some(column) if style.is_lossless() => Some(ExportLoss::Bytes(column)),
            Some(column) => Some(ExportLoss::Replaced(column)),
            None if style.is_lossless() => (!rows.is_lossless).then_some(ExportLoss::OldServer),
            None if style.format == RowFormat::Jsonl => {
                let mut columns = rows.columns.iter().zip(&rows.types);
                let rewritten = columns.find(|(_, kind)| REWRITTEN.contains(&kind.as_str()));
                rewritten.map(|(column, _)| ExportLoss::Rewritten(column))
            }
            None => None,
        }
    }

    /// Fails if rows that were requested with `lossless` are missing the raw bytes of a text.
    pub(in crate::client) fn check_texts(rows: &Rows<'_>) -> Result<(), Failure> {
        let exact = RowStyle { format: RowFormat::Insert, ..RowStyle::default() };
        match ExportLoss::detect(&exact, rows) {
            Some(loss @ ExportLoss::Bytes(_)) => Err(Failure::refused(loss.to_string())),
            _ => Ok(()),
        }
    }

    /// Whether the user asked for exact values, and so must be told even with `--quiet`.
    pub(in crate::client) fn was_exact_requested(&self) -> bool {
        matches!(self, ExportLoss::Bytes(_) | ExportLoss::OldServer)
    }
}
