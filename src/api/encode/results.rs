//! Encodes the results of `/db/execute`, `/db/query`, `/db/request` and `/db/load` as JSON.
//!
//! Output goes into one buffer in a single pass, with fields in rqlite's order. `table` encodes the
//! rows, and `rows` streams the same format.
//!
//! ```json
//! {"results":[{"last_insert_id":1,"rows_affected":1,"time":0.1}],"time":0.2,"raft_index":7}
//! {"results":[{"columns":["id"],"types":["integer"],"values":[[1]]}]}
//! {"results":[{"types":{"id":"integer"},"rows":[{"id":1}]}]}
//! ```

use std::io;

use super::json::{indent, push_array, push_double, push_integer, push_string, push_unsigned};
use super::reply::SQL_FAILED;
use super::table::ResultSetEncoder;
use super::text::TextFormat;
use crate::api::params::{ErrorFields, Params, QueryFlag};
use crate::common::http::{Outlet, Reply};
use crate::common::util::sql_cause::SqlCause;
use crate::engine::run::codes;
use crate::engine::run::outcome::{Cell, KeptChanges, Outcome, Row, StatementResult};
use crate::engine::session::StoredTexts;
use crate::replication::command::Value;

/// The endpoint being served. Each formats errors and writes slightly differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum SqlEndpoint {
    Execute,
    Query,
    Request,
}

/// How a blob is written in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum BlobForm {
    /// `"AP8="`, which cannot be distinguished from text.
    Base64,
    /// `[0,255]`.
    Array,
    /// `{"$blob":"AP8="}`.
    Object,
}

/// A guard against formulas that no UTF-8 text contains. From one response with this mark, the
/// console makes both a file for spreadsheets and the exact file.
pub(in crate::api) const GUARD_MARK: u8 = 0xff;

/// Output options for results.
#[derive(Clone, Copy, Debug)]
pub(in crate::api) struct ResultOptions {
    pub(in crate::api) endpoint: SqlEndpoint,
    /// Returns each row as an object with the column names as keys, instead of as an array.
    pub(in crate::api) associative: bool,
    pub(in crate::api) blobs: BlobForm,
    /// Returns booleans and dates as stored, ignoring the declared type.
    pub(in crate::api) stored: bool,
    /// Like `stored`, but also distinguishes blobs from text, and reals from integers.
    pub(in crate::api) exact: bool,
    /// Like `exact`, but also distinguishes infinity from text, and preserves text that is not
    /// UTF-8.
    pub(in crate::api) lossless: bool,
    /// In a format other than JSON, the byte to put before text that a spreadsheet would evaluate
    /// as a formula.
    pub(in crate::api) formula_guard: Option<u8>,
    pub(in crate::api) error_fields: ErrorFields,
    /// Whether an error comes with its `code` and `cause`.
    pub(in crate::api) codes: bool,
    pub(in crate::api) timings: bool,
    pub(in crate::api) pretty: bool,
    /// The parameter `fail`: every error is reported in the HTTP status or, if that has already
    /// been sent, aborts the connection.
    pub(in crate::api) fails: bool,
    /// A format other than JSON, for the rows of a query.
    pub(in crate::api) text: Option<TextFormat>,
}

impl ResultOptions {
    pub(in crate::api) fn new(endpoint: SqlEndpoint, params: &Params) -> Self {
        let blobs = if params.has(QueryFlag::BlobObject) {
            BlobForm::Object
        } else if params.has(QueryFlag::BlobArray) {
            BlobForm::Array
        } else {
            BlobForm::Base64
        };
        Self {
            endpoint,
            associative: params.has(QueryFlag::Associative),
            blobs,
            stored: params.has(QueryFlag::Stored),
            exact: params.has(QueryFlag::Exact),
            lossless: params.has(QueryFlag::Lossless),
            formula_guard: if params.has(QueryFlag::MarkFormulas) {
                Some(GUARD_MARK)
            } else {
                params.has(QueryFlag::NoFormulas).then_some(b'\'')
            },
            error_fields: params.error_fields,
            codes: params.has(QueryFlag::Codes),
            timings: params.has(QueryFlag::Timings),
            pretty: params.has(QueryFlag::Pretty),
            fails: params.has(QueryFlag::Fail),
            text: None,
        }
    }

    /// Sets an error status on a response that reports an error, if the request has the parameter
    /// `fail`.
    pub(in crate::api) fn failed(self, reply: Reply) -> Reply {
        if !self.fails || reply.status != 200 {
            return reply;
        }
        Reply { status: if reply.is_of_unknown_outcome() { 500 } else { SQL_FAILED }, ..reply }
    }

    /// Adds the content type if the output format is not JSON, which is the route's default.
    pub(in crate::api) fn with_content_type(self, mut reply: Reply) -> Reply {
        reply.headers.extend(self.text.map(|text| ("Content-Type", text.content_type().into())));
        reply
    }
}

/// The top-level fields of a response, in addition to its results.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::api) struct ResponseEnvelope<'e> {
    /// A failure of the whole request.
    pub(in crate::api) error: Option<&'e str>,
    /// Printed only with `timings`.
    pub(in crate::api) seconds: f64,
    /// The number of a queued write.
    pub(in crate::api) sequence_number: Option<u64>,
    /// Not printed when 0.
    pub(in crate::api) raft_index: u64,
}

/// Initial buffer size, enough for most responses without rows.
const CAPACITY: usize = 256;

/// Encodes a complete response body.
pub(in crate::api) fn encode(
    outcomes: &[Outcome],
    envelope: ResponseEnvelope<'_>,
    options: ResultOptions,
) -> Vec<u8> {
    encode_with_texts(outcomes, &StoredTexts::new(), envelope, options)
}

/// Like `encode`, with the raw bytes of some text values in `texts`. If `texts` is not empty, there
/// must be only one outcome.
pub(in crate::api) fn encode_with_texts(
    outcomes: &[Outcome],
    texts: &StoredTexts,
    envelope: ResponseEnvelope<'_>,
    options: ResultOptions,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(CAPACITY);
    out.extend(HEAD);
    push_array(&mut out, outcomes, |out, outcome| push_buffered(out, outcome, texts, options));
    push_envelope(&mut out, envelope, options);
    if options.pretty { indent(&out) } else { out }
}

/// The start of a response, up to the results array.
pub(in crate::api) const HEAD: &[u8] = b"{\"results\":";

/// Appends the fields after the results array, and the closing brace.
pub(in crate::api) fn push_envelope(
    out: &mut Vec<u8>,
    envelope: ResponseEnvelope<'_>,
    options: ResultOptions,
) {
    if let Some(error) = envelope.error {
        out.extend(b",\"error\":");
        push_string(out, error);
    }
    if options.timings {
        out.extend(b",\"time\":");
        push_double(out, envelope.seconds);
    }
    if let Some(number) = envelope.sequence_number {
        out.extend(b",\"sequence_number\":");
        push_unsigned(out, number);
    }
    if envelope.raft_index != 0 {
        out.extend(b",\"raft_index\":");
        push_unsigned(out, envelope.raft_index);
    }
    out.push(b'}');
}

/// Appends an outcome whose rows are in memory.
fn push_buffered(
    out: &mut Vec<u8>,
    outcome: &Outcome,
    texts: &StoredTexts,
    options: ResultOptions,
) {
    out.push(b'{');
    let StatementResult::Rows(rows) = &outcome.result else {
        return push_outcome(out, None, outcome, options);
    };
    let mut table = ResultSetEncoder::new(rows.heading(), options);
    for (number, row) in rows.values.chunks_exact(rows.columns.len().max(1)).enumerate() {
        table.push_row(out, &RowWithTexts { row, first: number * row.len(), texts });
    }
    push_outcome(out, Some(table), outcome, options);
}

/// Completes a statement's open result object. `table` is the encoder that has written the
/// statement's rows, if there were any.
pub(in crate::api) fn push_outcome<R>(
    out: &mut Vec<u8>,
    table: Option<ResultSetEncoder>,
    Outcome { result, seconds, code, kept }: &Outcome<R>,
    options: ResultOptions,
) {
    let shows_no_rows =
        table.is_none() && options.endpoint == SqlEndpoint::Query && options.associative;
    if let Some(table) = table {
        table.push_end(out);
    }
    match result {
        StatementResult::Rows(_) => {}
        StatementResult::Written { .. } if shows_no_rows => out.extend(br#""types":{},"rows":[],"#),
        StatementResult::Written { last_insert_id, rows_affected } => {
            push_written(out, *last_insert_id, *rows_affected);
        }
        StatementResult::Failed(error) => {
            if shows_no_rows {
                out.extend(br#""rows":[],"#);
            }
            push_error(out, error, *code, options.error_fields);
            if options.codes
                && let Some(code) = *code
            {
                push_code(out, codes::name(code), error);
            }
            match kept.filter(|_| options.codes) {
                Some(KeptChanges::Rows(rows)) => out.extend(format!("\"kept\":{rows},").bytes()),
                Some(KeptChanges::Unknown) => out.extend(br#""kept":"unknown","#),
                None => {}
            }
        }
    }
    if options.timings
        && let Some(seconds) = *seconds
    {
        out.extend(b"\"time\":");
        push_double(out, seconds);
        out.push(b',');
    }
    if options.associative && !shows_no_rows && matches!(result, StatementResult::Written { .. }) {
        out.extend(b"\"rows\":null,");
    }
    // Every field ends with a comma, so drop the last one.
    out.pop_if(|last| *last == b',');
    out.push(b'}');
}

fn push_error(out: &mut Vec<u8>, message: &str, code: Option<i32>, fields: ErrorFields) {
    if fields != ErrorFields::Object {
        out.extend(br#""error":"#);
        push_string(out, message);
        out.push(b',');
    }
    if fields != ErrorFields::Text {
        out.extend(br#""error_v2":{"message":"#);
        push_string(out, message);
        // The code is 0 if the server has refused the statement without asking SQLite.
        if let Some(code @ 1..) = code {
            let primary = code & 0xff;
            out.extend(format!(r#","sqlite":{{"code":{primary},"extended_code":{code}}}"#).bytes());
        }
        out.extend(b"},");
    }
}

fn push_code(out: &mut Vec<u8>, code: &str, error: &str) {
    out.extend(b"\"code\":");
    push_string(out, code);
    if let Some(cause) = SqlCause::classify(Some(code), error) {
        out.extend(b",\"cause\":");
        push_string(out, cause.name());
    }
    out.push(b',');
}

fn push_written(out: &mut Vec<u8>, last_insert_id: i64, rows_affected: u64) {
    if last_insert_id != 0 {
        out.extend(b"\"last_insert_id\":");
        push_integer(out, last_insert_id);
        out.push(b',');
    }
    if rows_affected != 0 {
        out.extend(b"\"rows_affected\":");
        push_unsigned(out, rows_affected);
        out.push(b',');
    }
}

/// A row in memory.
pub(in crate::api) struct BufferedRow<'r>(pub(in crate::api) &'r [Value]);

impl Row for BufferedRow<'_> {
    fn cell(&self, column: usize) -> Cell<'_> {
        Cell::from(&self.0[column])
    }
}

/// A row in memory, together with the raw bytes of some of its text values.
pub(in crate::api) struct RowWithTexts<'r> {
    pub(in crate::api) row: &'r [Value],
    /// The index of the row's first value within the whole result.
    pub(in crate::api) first: usize,
    pub(in crate::api) texts: &'r StoredTexts,
}

impl Row for RowWithTexts<'_> {
    fn cell(&self, column: usize) -> Cell<'_> {
        Cell::from(&self.row[column])
    }

    fn text_bytes(&self, column: usize) -> Option<&[u8]> {
        self.texts.get(&(self.first + column)).map(Vec::as_slice)
    }
}

/// The destination of a streamed response: either a connection or a buffer in memory. The methods
/// are those of [`Outlet`].
pub(in crate::api) trait ResponseSink {
    fn send(&mut self, part: &[u8], is_wanted: &dyn Fn() -> bool) -> io::Result<()>;
    fn has_begun(&self) -> bool;
    fn set_status(&mut self, status: u16);
}

impl ResponseSink for Outlet<'_> {
    fn send(&mut self, part: &[u8], is_wanted: &dyn Fn() -> bool) -> io::Result<()> {
        Outlet::send(self, part, is_wanted)
    }

    fn has_begun(&self) -> bool {
        Outlet::has_begun(self)
    }

    fn set_status(&mut self, status: u16) {
        Outlet::set_status(self, status);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::run::outcome::Rows;

    const PLAIN: ResultOptions = ResultOptions {
        endpoint: SqlEndpoint::Request,
        associative: false,
        blobs: BlobForm::Base64,
        stored: false,
        exact: false,
        lossless: false,
        formula_guard: None,
        error_fields: ErrorFields::Text,
        codes: false,
        timings: false,
        pretty: false,
        fails: false,
        text: None,
    };

    fn text(result: StatementResult, seconds: Option<f64>, options: ResultOptions) -> String {
        let outcomes = [Outcome::new(result, seconds)];
        let all =
            String::from_utf8(encode(&outcomes, ResponseEnvelope::default(), options)).unwrap();
        let inner = all.strip_prefix("{\"results\":[").unwrap();
        inner.split_once("],\"time\":0}").map_or_else(
            || inner.strip_suffix("]}").unwrap().to_owned(),
            |(inner, _)| inner.to_owned(),
        )
    }

    fn rows(columns: &[&str], declared: &[&str], values: Vec<Value>) -> StatementResult {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        StatementResult::Rows(Rows {
            columns: owned(columns),
            declared: owned(declared),
            values,
            ..Rows::default()
        })
    }

    fn text_value(text: &str) -> Value {
        Value::Text(text.to_owned())
    }

    #[test]
    fn writes_and_failures_have_the_known_fields() {
        let written =
            |id, changed| StatementResult::Written { last_insert_id: id, rows_affected: changed };
        let failed = || StatementResult::Failed("near \"x\"".to_owned());
        let timed = ResultOptions { timings: true, ..PLAIN };
        let objects = ResultOptions { associative: true, ..PLAIN };
        let query = ResultOptions { endpoint: SqlEndpoint::Query, associative: true, ..PLAIN };
        for (result, options, expected) in [
            (written(0, 0), PLAIN, "{}"),
            (written(-3, 2), PLAIN, r#"{"last_insert_id":-3,"rows_affected":2}"#),
            (written(0, 2), timed, r#"{"rows_affected":2,"time":0.5}"#),
            (written(1, 1), objects, r#"{"last_insert_id":1,"rows_affected":1,"rows":null}"#),
            (failed(), PLAIN, r#"{"error":"near \"x\""}"#),
            (failed(), timed, r#"{"error":"near \"x\"","time":0.5}"#),
            (failed(), objects, r#"{"error":"near \"x\""}"#),
            (failed(), query, r#"{"rows":[],"error":"near \"x\""}"#),
            (written(0, 0), query, r#"{"types":{},"rows":[]}"#),
        ] {
            assert_eq!(text(result, Some(0.5), options), expected);
        }
        assert_eq!(text(failed(), None, timed), r#"{"error":"near \"x\""}"#);
    }

    #[test]
    fn rows_are_arrays_or_objects() {
        let values = || vec![Value::Integer(1), text_value("a"), Value::Integer(2), Value::Null];
        let table = || rows(&["id", "b"], &["integer", ""], values());
        let expected =
            r#"{"columns":["id","b"],"types":["integer","text"],"values":[[1,"a"],[2,null]]}"#;
        assert_eq!(text(table(), Some(1.0), PLAIN), expected);
        let objects = ResultOptions { associative: true, timings: true, ..PLAIN };
        let expected = r#"{"types":{"b":"text","id":"integer"},"rows":[{"b":"a","id":1},{"b":null,"id":2}],"time":1}"#;
        assert_eq!(text(table(), Some(1.0), objects), expected);
        let twice = rows(&["a", "a"], &["", "real"], vec![Value::Integer(1), Value::Real(2.0)]);
        let expected = r#"{"types":{"a":"real"},"rows":[{"a":2}]}"#;
        assert_eq!(text(twice, None, ResultOptions { associative: true, ..PLAIN }), expected);
        let empty = || rows(&["a"], &[""], vec![]);
        assert_eq!(text(empty(), None, PLAIN), r#"{"columns":["a"],"types":[""]}"#);
        let objects = ResultOptions { associative: true, ..PLAIN };
        assert_eq!(text(empty(), None, objects), r#"{"types":{"a":""},"rows":[]}"#);
    }

    #[test]
    fn declared_types_decide_how_values_look() {
        let blob = || Value::Blob(vec![b'a', 0xff]);
        for (declared, value, kind, expected) in [
            ("boolean", Value::Integer(2), "boolean", "true"),
            ("boolean", Value::Integer(-1), "boolean", "false"),
            ("boolean", text_value("yes"), "boolean", "\"yes\""),
            ("boolean", Value::Null, "boolean", "null"),
            ("datetime", text_value("2020-01-02 03:04:05"), "datetime", "\"2020-01-02T03:04:05Z\""),
            ("date", text_value("soon"), "date", "\"soon\""),
            ("timestamp", Value::Integer(0), "timestamp", "\"1970-01-01T00:00:00Z\""),
            ("timestamp", Value::Real(1.5), "timestamp", "1.5"),
            (
                "timestamp with time zone",
                text_value("2020-01-02"),
                "timestamp with time zone",
                "\"2020-01-02\"",
            ),
            ("blob", blob(), "blob", "\"Yf8=\""),
            ("decimal(10,2)", blob(), "decimal(10,2)", "\"Yf8=\""),
            ("varchar(20)", blob(), "varchar(20)", "\"a\u{fffd}\""),
            ("text", blob(), "text", "\"a\u{fffd}\""),
            ("", blob(), "blob", "\"Yf8=\""),
            ("", Value::Null, "", "null"),
            ("", Value::Real(-0.0), "real", "-0"),
            ("integer", Value::Integer(i64::MIN), "integer", "-9223372036854775808"),
        ] {
            let expected =
                format!("{{\"columns\":[\"c\"],\"types\":[\"{kind}\"],\"values\":[[{expected}]]}}");
            assert_eq!(text(rows(&["c"], &[declared], vec![value]), None, PLAIN), expected);
        }
        let array = ResultOptions { blobs: BlobForm::Array, ..PLAIN };
        let expected = r#"{"columns":["c"],"types":["blob"],"values":[[[97,255]]]}"#;
        assert_eq!(text(rows(&["c"], &["blob"], vec![blob()]), None, array), expected);
    }

    #[test]
    fn the_envelope_has_its_fields_in_order() {
        let envelope = ResponseEnvelope {
            error: Some("stale read"),
            seconds: 0.25,
            sequence_number: Some(3),
            raft_index: 9,
        };
        let options = ResultOptions { timings: true, ..PLAIN };
        let expected =
            r#"{"results":[],"error":"stale read","time":0.25,"sequence_number":3,"raft_index":9}"#;
        assert_eq!(String::from_utf8(encode(&[], envelope, options)).unwrap(), expected);
        let pretty =
            encode(&[], ResponseEnvelope::default(), ResultOptions { pretty: true, ..PLAIN });
        assert_eq!(pretty, b"{\n    \"results\": []\n}");
    }
}
