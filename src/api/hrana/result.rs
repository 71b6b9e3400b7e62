//! Reads a statement's result for our own client, and gives it the form of `/db/query`.

use serde::Deserialize;

use super::parse::Argument;
use crate::api::encode::results::{self, Endpoint, Envelope};
use crate::api::params::Params;
use crate::api::sql::statements::form;
use crate::db::outcome::{Outcome, Rows, StatementResult};

/// The result of a statement in a response.
#[derive(Deserialize)]
pub(crate) struct HranaResult {
    cols: Vec<Column>,
    rows: Vec<Vec<Argument>>,
    pub(crate) affected_row_count: i64,
    pub(crate) last_insert_rowid: Option<String>,
    query_duration_ms: Option<f64>,
}

#[derive(Deserialize)]
struct Column {
    name: String,
    decltype: Option<String>,
}

impl HranaResult {
    pub(crate) fn has_columns(&self) -> bool {
        !self.cols.is_empty()
    }

    pub(crate) fn seconds(&self) -> Option<f64> {
        self.query_duration_ms.map(|time| time / 1000.0)
    }

    /// The body that `/db/query` has for these rows and this query string. `None` if either is
    /// malformed.
    pub(crate) fn into_response(self, query: &str) -> Option<Vec<u8>> {
        let (form, seconds) = (form(Endpoint::Query, &Params::parse(query).ok()?), self.seconds());
        if self.rows.iter().any(|row| row.len() != self.cols.len()) {
            return None;
        }
        let column = |it: Column| (it.name, it.decltype.unwrap_or_default().to_lowercase());
        let (columns, declared) = self.cols.into_iter().map(column).unzip();
        let values = self.rows.into_iter().flatten().map(|value| value.0).collect();
        let result = StatementResult::Rows(Rows { columns, declared, values });
        Some(results::encode(&[Outcome { result, seconds }], Envelope::default(), form))
    }
}
