//! Serves a `/db/query` request from a database file, without a node.
//!
//! The `quorlite` client calls this, so that a query of a backup obeys the same rules and prints
//! the same values as a query of a server.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use super::encode::results::{self, ResponseEnvelope, ResultOptions, SqlEndpoint};
use super::encode::table::ResultSetEncoder;
use super::params::{BadParam, Params, QueryFlag};
use crate::engine::query::readers::{Gone, QueryOptions, ReadError, Readers};
use crate::engine::run::outcome::{Columns, Outcome, Receiver, Row};
use crate::replication::command::parse_statements;

/// The number of bytes that are buffered before writing, which is the capacity of a pipe.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// The reason why a query of a file did not produce a complete response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QueryFileError {
    #[error(transparent)]
    Param(#[from] BadParam),
    #[error("{0}")]
    Read(ReadError),
    #[error(transparent)]
    Output(#[from] io::Error),
}

/// Runs the statements in `body` on the database at `path`, with the parameters in the query string
/// `query`, and writes the response body to `sink`.
pub(crate) fn query_file(
    path: &Path,
    query: &str,
    body: &[u8],
    sink: &mut dyn Write,
) -> Result<(), QueryFileError> {
    let params = Params::parse(query)?;
    let result_options = ResultOptions::new(SqlEndpoint::Query, &params);
    let statements = match parse_statements(body) {
        Ok((statements, _)) => statements,
        Err(bad) => {
            let envelope =
                ResponseEnvelope { error: Some(&bad.to_string()), ..ResponseEnvelope::default() };
            let response = results::encode(&[], envelope, result_options);
            return Ok(sink.write_all(&response)?);
        }
    };
    let never: Gone = Arc::new(|| false);
    let options =
        QueryOptions { is_untyped: params.has(QueryFlag::Untyped), ..QueryOptions::default() };
    let out = [results::HEAD, b"["].concat();
    let mut encoder = OfflineEncoder { result_options, sink, out, is_first: true, table: None };
    let readers = Readers::of_closed(path);
    let result =
        readers.begin(&never).and_then(|read| read.run(&statements, &options, &mut encoder));
    result.map_err(QueryFileError::Read)?;
    encoder.out.push(b']');
    results::push_envelope(&mut encoder.out, ResponseEnvelope::default(), result_options);
    Ok(encoder.sink.write_all(&encoder.out)?)
}

/// Encodes rows as SQLite produces them, because buffered rows lose the bytes of text that is not
/// UTF-8.
struct OfflineEncoder<'s> {
    result_options: ResultOptions,
    sink: &'s mut dyn Write,
    /// The encoded bytes that have not been written yet.
    out: Vec<u8>,
    /// Whether no result has begun yet.
    is_first: bool,
    table: Option<ResultSetEncoder>,
}

impl OfflineEncoder<'_> {
    /// Opens a statement's result object.
    fn open(&mut self) {
        self.out.extend_from_slice(if std::mem::take(&mut self.is_first) { b"{" } else { b",{" });
    }
}

impl Receiver for OfflineEncoder<'_> {
    fn columns(&mut self, columns: Columns) {
        self.open();
        self.table = Some(ResultSetEncoder::new(columns, self.result_options));
    }

    fn row(&mut self, row: &dyn Row) -> bool {
        self.table.as_mut().expect("columns come before rows").push_row(&mut self.out, row);
        self.out.len() >= BUFFER_BYTES_MAX
    }

    fn end(&mut self, outcome: Outcome<()>) -> bool {
        if self.table.is_none() {
            self.open();
        }
        results::push_outcome(&mut self.out, self.table.take(), &outcome, self.result_options);
        self.out.len() >= BUFFER_BYTES_MAX
    }

    fn send(&mut self, _: &dyn Fn() -> bool) -> bool {
        let written = self.sink.write_all(&self.out);
        self.out.clear();
        written.is_ok()
    }
}
