//! Parses the JSON responses to SQL requests, and maps their errors to exit statuses.
//!
//! Values stay raw JSON that borrows from the `ResponseBody`, so numbers lose no digits.
//! `client::parts` splits a long response into *parts*, each of which is parsed here like a whole
//! response. A `PartPosition` says where a part belongs.

use std::fmt;
use std::slice::ChunksExact;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::client::connection::{self, ServerResponse, SideEffect};
use crate::client::failure::{Failure, Status};
use crate::common::util::column_kind::ColumnKind;
use crate::common::util::error_code::{ErrorCode, leaves_outcome_unknown, means_not_ready};
use crate::common::util::sql_cause::SqlCause;

/// Appended to the message of a failure that occurs after part of the response was printed.
const INCOMPLETE: &str = "; the output is incomplete";

/// The buffered response body, or one part of it, from which [`Results`] borrow.
#[derive(Debug)]
pub(in crate::client) struct ResponseBody {
    bytes: Vec<u8>,
    effect: SideEffect,
    position: PartPosition,
}

/// Where a part lies in its response. The default is a whole response.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::client) struct PartPosition {
    /// The index of the statement to which the part's first result belongs.
    pub(in crate::client) first: usize,
    /// Whether that result began in an earlier part.
    pub(in crate::client) is_continued: bool,
    pub(in crate::client) end: PartEnd,
}

/// Where a part ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::client) enum PartEnd {
    #[default]
    WithResponse,
    BetweenResults,
    InRows,
}

impl PartPosition {
    /// Whether an earlier part precedes this one.
    fn is_later(self) -> bool {
        self.first > 0 || self.is_continued
    }

    /// Adds a note that the output is incomplete, if earlier parts have been printed.
    pub(in crate::client) fn explain(self, mut failure: Failure) -> Failure {
        if self.is_later() {
            failure.text.push_str(INCOMPLETE);
        }
        failure
    }
}

impl ResponseBody {
    /// Checks the status and reads the body.
    pub(in crate::client) fn from_response(
        response: ServerResponse,
        effect: SideEffect,
    ) -> Result<ResponseBody, Failure> {
        ResponseBody::from_success(response.successful()?, effect)
    }

    /// Like `from_response`, for `/db/load`. That route reports a failed statement with an error
    /// status, and the caller finds the error in the results.
    pub(in crate::client) fn from_load(response: ServerResponse) -> Result<ResponseBody, Failure> {
        if response.error_code() == Some(ErrorCode::ScriptFailed) {
            ResponseBody::from_success(response, SideEffect::Some)
        } else {
            ResponseBody::from_response(response, SideEffect::Some)
        }
    }

    /// Reads the body of a response whose status was already checked.
    pub(in crate::client) fn from_success(
        response: ServerResponse,
        effect: SideEffect,
    ) -> Result<ResponseBody, Failure> {
        Ok(ResponseBody::from_part(response.bytes()?, effect, PartPosition::default()))
    }

    pub(in crate::client) fn from_part(
        bytes: Vec<u8>,
        effect: SideEffect,
        position: PartPosition,
    ) -> ResponseBody {
        ResponseBody { bytes, effect, position }
    }

    /// Parses the results. Maps a top-level error to its exit status.
    pub(in crate::client) fn results(&self) -> Result<Results<'_>, Failure> {
        let parsed = Results::read(&self.bytes).map_err(|error| {
            if error.is_eof() && self.position.is_later() {
                self.position
                    .explain(connection::cut_short(self.effect, &"it ends within a result"))
            } else {
                self.malformed(&Failure::not_of_this_api().text)
            }
        })?;
        parsed.map(|results| results.at(self.position)).map_err(
            |RequestError { text, is_queued }| {
                let status = match self.effect {
                    _ if is_queued => Status::Refused,
                    SideEffect::Some if leaves_outcome_unknown(&text) => Status::Unknown,
                    _ if means_not_ready(&text) => Status::NotReady,
                    _ => Status::Refused,
                };
                let code = ErrorCode::from_wire_message(&text);
                self.position.explain(Failure { status, text, code })
            },
        )
    }

    /// Like `results`, but requires one result per statement, unless the last result is an error or
    /// the write was queued.
    pub(in crate::client) fn results_of(&self, statements: usize) -> Result<Results<'_>, Failure> {
        let results = self.results()?;
        let count = self.position.first + results.results.len();
        let is_ended = matches!(results.results.last(), Some(StatementReply::Failed(_)));
        let must_be_complete =
            self.position.end == PartEnd::WithResponse && results.sequence_number.is_none();
        if count < statements && !is_ended && must_be_complete {
            let text = format!("the answer has {count} results for {statements} statements");
            return Err(self.malformed(&text));
        }
        Ok(results)
    }

    /// Returns the failure for a malformed response. A write may still have been applied.
    fn malformed(&self, text: &str) -> Failure {
        self.position.explain(match self.effect {
            SideEffect::Some => connection::unknown(text),
            SideEffect::None => Failure::refused(text),
        })
    }
}

/// The parsed response to one request, or one part of it.
#[derive(Debug, Default)]
pub(in crate::client) struct Results<'a> {
    /// One for each statement, in order.
    pub(in crate::client) results: Vec<StatementReply<'a>>,
    /// Set for a queued write.
    pub(in crate::client) sequence_number: Option<i64>,
    pub(in crate::client) position: PartPosition,
}

/// The result of one statement.
#[derive(Debug)]
pub(in crate::client) enum StatementReply<'a> {
    Rows(Rows<'a>),
    WriteCounts(WriteCounts),
    Failed(StatementError),
}

/// The error of one statement. The message may quote the user's text, so decisions must be based on
/// `cause` alone.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(in crate::client) struct StatementError {
    pub(in crate::client) message: String,
    pub(in crate::client) cause: Option<SqlCause>,
}

impl StatementError {
    pub(in crate::client) fn failure(&self) -> Failure {
        let is_denied = self.cause == Some(SqlCause::NotPermitted);
        Failure::new(if is_denied { Status::Unauthorised } else { Status::Refused }, self)
    }
}

impl From<&StatementError> for String {
    fn from(error: &StatementError) -> String {
        error.message.clone()
    }
}

/// The top-level error of a response.
struct RequestError {
    text: String,
    /// Whether the write was queued. The queue reports a statement's error at the top level.
    is_queued: bool,
}

/// The rows of a query.
#[derive(Debug, Default)]
pub(in crate::client) struct Rows<'a> {
    pub(in crate::client) columns: Vec<String>,
    /// The declared type of each column in lower case, or else the type of its first value.
    pub(in crate::client) types: Vec<String>,
    /// The positions of the table columns that have no declared type.
    untyped: Vec<usize>,
    pub(in crate::client) values: Values<'a>,
    /// Whether the server confirmed the parameter `lossless`.
    pub(in crate::client) is_lossless: bool,
    /// Whether the response has a U+FFFD anywhere, so that most values need not be searched for one.
    pub(in crate::client) may_have_replacement: bool,
    /// Whether an earlier part had rows of this result.
    pub(in crate::client) is_continued: bool,
    /// Whether the result continues in the next part.
    pub(in crate::client) has_more: bool,
    /// The statement's run time, if timings were requested.
    pub(in crate::client) seconds: Option<f64>,
}

impl Rows<'_> {
    /// Returns what `import` would expect in a table column like this one. An expression has no
    /// such column, so the text of `printf('%.2f', price)` is ordinary text.
    pub(in crate::client) fn kind(&self, column: usize) -> ColumnKind {
        let declared = self.types.get(column).map_or("", |declared| declared);
        ColumnKind::of_result(declared, self.untyped.contains(&column))
    }
}

/// The JSON values of a result in one flat, row-major vector, to avoid per-row memory overhead.
#[derive(Debug, Default)]
pub(in crate::client) struct Values<'a> {
    cells: Vec<&'a RawValue>,
    /// The number of values in a row.
    width: usize,
}

/// The effect of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::client) struct WriteCounts {
    pub(in crate::client) last_insert_id: Option<i64>,
    pub(in crate::client) rows_affected: Option<i64>,
    /// The statement's run time, if timings were requested.
    pub(in crate::client) seconds: Option<f64>,
}

/// A response as the server writes it.
#[derive(Deserialize)]
struct WireResponse<'a> {
    #[serde(borrow)]
    results: Option<Vec<WireResult<'a>>>,
    error: Option<String>,
    sequence_number: Option<i64>,
}

/// The result of one statement as the server writes it.
#[derive(Deserialize)]
struct WireResult<'a> {
    error: Option<String>,
    code: Option<IgnoredAny>,
    cause: Option<String>,
    columns: Option<Vec<String>>,
    types: Option<Vec<String>>,
    #[serde(default)]
    untyped: Vec<usize>,
    #[serde(borrow)]
    values: Option<Values<'a>>,
    #[serde(default)]
    lossless: bool,
    last_insert_id: Option<i64>,
    rows_affected: Option<i64>,
    time: Option<f64>,
}

impl<'a> Results<'a> {
    /// Parses a response of `/db/query`, `/db/execute`, `/db/request` or `/db/load`. Fails if it is
    /// malformed or has a top-level error.
    pub(in crate::client) fn parse(bytes: &'a [u8]) -> Result<Results<'a>, Failure> {
        Results::read(bytes)
            .map_err(|_| Failure::not_of_this_api())?
            .map_err(|error| Failure::refused(error.text))
    }

    /// Parses a response. The inner error is the server's top-level error.
    fn read(bytes: &'a [u8]) -> serde_json::Result<Result<Results<'a>, RequestError>> {
        // Checking the UTF-8 once is much faster than checking each value. If the response was cut
        // within a character, the parser reports the early end.
        let text = str::from_utf8(bytes)
            .or_else(|error| str::from_utf8(&bytes[..error.valid_up_to()]))
            .map_err(Error::custom)?;
        let WireResponse { results, error, sequence_number } = serde_json::from_str(text)?;
        if let Some(text) = error {
            return Ok(Err(RequestError { text, is_queued: sequence_number.is_some() }));
        }
        if results.is_none() && sequence_number.is_none() {
            return Err(Error::custom("there are no results"));
        }
        let has_replacement = memchr::memmem::find(bytes, "\u{fffd}".as_bytes()).is_some();
        let results = results.into_iter().flatten().map(|wire| wire.into_reply(has_replacement));
        let results = results.collect::<Result<_, _>>()?;
        Ok(Ok(Results { results, sequence_number, position: PartPosition::default() }))
    }

    /// Sets the position, and flags the results that are split across parts.
    fn at(mut self, position: PartPosition) -> Self {
        if position.is_continued {
            match self.results.first_mut() {
                Some(StatementReply::Rows(rows)) => rows.is_continued = true,
                Some(StatementReply::Failed(error)) => error.message.push_str(INCOMPLETE),
                Some(StatementReply::WriteCounts(_)) | None => {}
            }
        }
        if let Some(StatementReply::Rows(rows)) = self.results.last_mut() {
            rows.has_more = position.end == PartEnd::InRows;
        }
        Results { position, ..self }
    }

    /// Returns the results, each with the index of its statement.
    pub(in crate::client) fn numbered(&self) -> impl Iterator<Item = (usize, &StatementReply<'a>)> {
        (self.position.first..).zip(&self.results)
    }

    /// The results that have rows.
    pub(in crate::client) fn rows(&self) -> impl Iterator<Item = &Rows<'a>> {
        self.results.iter().filter_map(|reply| match reply {
            StatementReply::Rows(rows) => Some(rows),
            StatementReply::WriteCounts(_) | StatementReply::Failed(_) => None,
        })
    }

    /// Like `error`, with only the message.
    pub(in crate::client) fn failure(&self) -> Option<(usize, &str)> {
        self.error().map(|(position, error)| (position, error.message.as_str()))
    }

    /// Returns the index and the error of the first statement that failed.
    pub(in crate::client) fn error(&self) -> Option<(usize, &StatementError)> {
        self.numbered().find_map(|(position, outcome)| match outcome {
            StatementReply::Failed(error) => Some((position, error)),
            StatementReply::Rows(_) | StatementReply::WriteCounts(_) => None,
        })
    }
}

impl<'a> WireResult<'a> {
    fn into_reply(self, may_have_replacement: bool) -> serde_json::Result<StatementReply<'a>> {
        let WireResult { last_insert_id, rows_affected, time: seconds, .. } = self;
        if let Some(message) = self.error {
            let cause = match self.code {
                Some(_) => self.cause.as_deref().and_then(SqlCause::parse),
                None => SqlCause::classify(None, &message),
            };
            return Ok(StatementReply::Failed(StatementError { message, cause }));
        }
        let values = self.values.unwrap_or_default();
        if !values.is_empty() && values.width != self.columns.as_ref().map_or(0, Vec::len) {
            return Err(Error::custom(UNEVEN));
        }
        Ok(match self.columns {
            Some(columns) => StatementReply::Rows(Rows {
                columns,
                types: self.types.unwrap_or_default(),
                untyped: self.untyped,
                values,
                is_lossless: self.lossless,
                may_have_replacement,
                seconds,
                ..Rows::default()
            }),
            None => {
                StatementReply::WriteCounts(WriteCounts { last_insert_id, rows_affected, seconds })
            }
        })
    }
}

/// The error for a row whose length differs from the column count.
const UNEVEN: &str = "a row of another length";

impl<'a> Values<'a> {
    pub(in crate::client) fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }

    /// The rows in order.
    pub(in crate::client) fn iter(&self) -> ChunksExact<'_, &'a RawValue> {
        self.cells.chunks_exact(self.width.max(1))
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Values<'a> {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Values<'a>, D::Error> {
        source.deserialize_seq(RowsVisitor)
    }
}

/// Reads `[[1,2],[3,4]]`.
struct RowsVisitor;

impl<'a> Visitor<'a> for RowsVisitor {
    type Value = Values<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("rows")
    }

    fn visit_seq<S: SeqAccess<'a>>(self, mut rows: S) -> Result<Values<'a>, S::Error> {
        let mut values = Values::default();
        while let Some(width) = rows.next_element_seed(RowVisitor(&mut values.cells))? {
            if width == 0 || (values.width != 0 && width != values.width) {
                return Err(Error::custom(UNEVEN));
            }
            values.width = width;
        }
        Ok(values)
    }
}

/// Appends the values of `[1,2]` to a vector, and returns their number.
struct RowVisitor<'v, 'a>(&'v mut Vec<&'a RawValue>);

impl<'a> DeserializeSeed<'a> for RowVisitor<'_, 'a> {
    type Value = usize;

    fn deserialize<D: Deserializer<'a>>(self, source: D) -> Result<usize, D::Error> {
        source.deserialize_seq(self)
    }
}

impl<'a> Visitor<'a> for RowVisitor<'_, 'a> {
    type Value = usize;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a row")
    }

    fn visit_seq<S: SeqAccess<'a>>(self, mut row: S) -> Result<usize, S::Error> {
        let before = self.0.len();
        while let Some(value) = row.next_element()? {
            self.0.push(value);
        }
        Ok(self.0.len() - before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_read_with_every_digit() {
        let text = br#"{"results":[{"columns":["a"],"types":["integer"],"values":[[9007199254740993],
            [1.50],[null]],"time":0.5},{},{"last_insert_id":2,"rows_affected":1},{"error":"no"}],"sequence_number":7}"#;
        let all = Results::parse(text).unwrap();
        assert_eq!(all.sequence_number, Some(7));
        let StatementReply::Rows(rows) = &all.results[0] else { panic!("{all:?}") };
        let cells: Vec<_> = rows.values.iter().map(|row| row[0].get()).collect();
        assert_eq!(cells, ["9007199254740993", "1.50", "null"]);
        assert!(
            matches!(all.results[1], StatementReply::WriteCounts(done) if done == WriteCounts::default())
        );
        assert!(matches!(&all.results[3], StatementReply::Failed(text) if text.message == "no"));
        assert_eq!(Results::parse(br#"{"results":[],"error":"e"}"#).unwrap_err().text, "e");
        assert!(Results::parse(b"<html>").is_err());
        let uneven = br#"{"results":[{"columns":["a"],"values":[[1,2]]}]}"#;
        assert!(Results::parse(uneven).is_err());
    }

    #[test]
    fn top_level_errors_map_to_exit_statuses() {
        let status = |error: &str, effect| {
            let bytes = format!("{{\"results\":[],\"error\":\"{error}\"}}").into_bytes();
            ResponseBody::from_part(bytes, effect, PartPosition::default())
                .results()
                .unwrap_err()
                .status
        };
        assert_eq!(status("stale read", SideEffect::None), Status::NotReady);
        assert_eq!(status("disallowed pragma", SideEffect::Some), Status::Refused);
        let lost = "leadership lost while committing log";
        assert_eq!(status(lost, SideEffect::Some), Status::Unknown);
        assert_eq!(status(lost, SideEffect::None), Status::Refused);
    }
}
