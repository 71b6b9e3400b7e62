//! Detects the two cases in which a response may lack the stored values that the client requested.

use serde_json::value::RawValue;

use crate::client::failure::Failure;
use crate::client::sender::results::Rows;

/// How the rows of a response may differ from the stored values.
#[derive(Debug, thiserror::Error)]
pub(in crate::client) enum ExportLoss<'r> {
    /// The rows that a write returns pass through the log as UTF-8. In all other rows, a text with
    /// U+FFFD is sent as its bytes.
    #[error(
        "column {0:?} has U+FFFD, which may stand for bytes that are not UTF-8: \"quorlite query\" \
         gets them from a Quorlite server, or with --in from a backup"
    )]
    Bytes(&'r str),
    /// The server is rqlite, which converts values by the declared type of their column.
    #[error(
        "this server does not confirm exact values, so it may have converted dates, booleans and \
         reals: query a backup with --in"
    )]
    Unconfirmed,
}

impl<'r> ExportLoss<'r> {
    pub(super) fn detect(rows: &'r Rows<'_>) -> Option<ExportLoss<'r>> {
        let is_replaced = |raw: &&RawValue| raw.get().contains(char::REPLACEMENT_CHARACTER);
        if rows.may_have_replacement
            && let Some(index) = rows.values.iter().find_map(|row| row.iter().position(is_replaced))
        {
            return Some(ExportLoss::Bytes(&rows.columns[index]));
        }
        (!rows.is_lossless && !rows.values.is_empty()).then_some(ExportLoss::Unconfirmed)
    }

    /// Fails if the rows are missing the bytes of a text.
    pub(in crate::client) fn check_texts(rows: &Rows<'_>) -> Result<(), Failure> {
        match ExportLoss::detect(rows) {
            Some(loss @ ExportLoss::Bytes(_)) => Err(Failure::refused(loss.to_string())),
            Some(ExportLoss::Unconfirmed) | None => Ok(()),
        }
    }
}
