//! `/console/csv`: writes the rows that the console shows as CSV, with the encoder of `/db/query`.
//!
//! Running their statement again could return other rows, so the page sends the rows back in
//! batches. As with the parameter `mark_formulas`, each guard against a formula is [`GUARD_MARK`].

use serde::Deserialize;

use crate::api::body::BodyFormat;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::reply;
use crate::api::encode::results::{GUARD_MARK, ResultOptions, SqlEndpoint};
use crate::api::encode::text;
use crate::common::util::hex;
use crate::engine::run::outcome::Rows;
use crate::replication::command::Value;

const BAD_ROWS: &str = "the body does not hold rows in the console's format: reload the page";

#[derive(Deserialize)]
struct RowBatch {
    columns: Vec<String>,
    types: Vec<String>,
    untyped: Vec<usize>,
    /// All cells, row after row. Each is a text, because JavaScript would round large integers.
    cells: Vec<(CellKind, String)>,
    has_header: bool,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum CellKind {
    Null,
    Number,
    Text,
    /// In hexadecimal digits.
    Blob,
}

pub(in crate::api) fn csv(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let body = call.body()?.reserve_for_parsing(BodyFormat::Json, &call.memory_timeout(), false)?;
    let (rows, has_header) = parse(&body.bytes).ok_or_else(|| reply::text(400, BAD_ROWS))?;
    let options = ResultOptions {
        exact: true,
        formula_guard: Some(GUARD_MARK),
        ..ResultOptions::new(SqlEndpoint::Query, call.params)
    };
    Ok(reply::bytes(text::encode_csv(&rows, has_header, options)))
}

fn parse(body: &[u8]) -> Option<(Rows, bool)> {
    let RowBatch { columns, types, untyped, cells, has_header } =
        serde_json::from_slice(body).ok()?;
    let value = |(kind, text): (CellKind, String)| match kind {
        CellKind::Null => Some(Value::Null),
        CellKind::Number => {
            text.parse().map(Value::Integer).or_else(|_| text.parse().map(Value::Real)).ok()
        }
        CellKind::Text => Some(Value::Text(text)),
        CellKind::Blob => hex::decode(&text).map(Value::Blob),
    };
    let values: Vec<Value> = cells.into_iter().map(value).collect::<Option<_>>()?;
    let is_whole = !columns.is_empty() && values.len().is_multiple_of(columns.len());
    is_whole.then_some((Rows { columns, declared: types, untyped, values }, has_header))
}
