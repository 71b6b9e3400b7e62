//! Parses the JSON responses to SQL requests, and maps their errors to exit statuses.
//!
//! Values stay raw JSON that borrows from the `ResponseBody`, so numbers lose no digits.
//! `client::parts` splits a long response into *parts*, each of which is parsed here like a whole
//! response. A `PartPosition` says where a part belongs.

use std::collections::BTreeMap;
use std::fmt;
use std::slice::ChunksExact;

use serde::de::{Deserialize, Deserializer, Error, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::connection::{self, ServerResponse, SideEffect};
use super::failure::{Failure, Status};
use crate::common::util::error_code::{ErrorCode, leaves_outcome_unknown, means_not_ready};
use crate::common::util::sql_cause::SqlCause;

/// Appended to the message of a failure that occurs after part of the response was printed.
const INCOMPLETE: &str = "; the output is incomplete";

/// The buffered response body, or one part of it, from which [`Results`] borrow.
#[derive(Debug)]
pub(super) struct ResponseBody {
    bytes: Vec<u8>,
    effect: SideEffect,
    position: PartPosition,
}

/// Where a part lies in its response. The default is a whole response.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PartPosition {
    /// The index of the statement to which the part's first result belongs.
    pub(super) first: usize,
    /// Whether that result began in an earlier part.
    pub(super) is_continued: bool,
    pub(super) end: PartEnd,
}

/// Where a part ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum PartEnd {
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
    pub(super) fn explain(self, mut failure: Failure) -> Failure {
        if self.is_later() {
            failure.text.push_str(INCOMPLETE);
        }
        failure
    }
}

impl ResponseBody {
    /// Checks the status and reads the body.
    pub(super) fn from_response(
        response: ServerResponse,
        effect: SideEffect,
    ) -> Result<ResponseBody, Failure> {
        ResponseBody::from_success(response.successful()?, effect)
    }

    /// Like `from_response`, for `/db/load`. That route reports a failed statement with an error
    /// status, and the caller finds the error in the results.
    pub(super) fn from_load(response: ServerResponse) -> Result<ResponseBody, Failure> {
        if response.error_code() == Some(ErrorCode::ScriptFailed) {
            ResponseBody::from_success(response, SideEffect::Some)
        } else {
            ResponseBody::from_response(response, SideEffect::Some)
        }
    }

    /// Reads the body of a response whose status was already checked.
    pub(super) fn from_success(
        response: ServerResponse,
        effect: SideEffect,
    ) -> Result<ResponseBody, Failure> {
        Ok(ResponseBody::from_part(response.bytes()?, effect, PartPosition::default()))
    }

    pub(super) fn from_part(
        bytes: Vec<u8>,
        effect: SideEffect,
        position: PartPosition,
    ) -> ResponseBody {
        ResponseBody { bytes, effect, position }
    }

    /// Parses the results. Maps a top-level error to its exit status.
    pub(super) fn results(&self) -> Result<Results<'_>, Failure> {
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
                self.position.explain(Failure::new(status, text))
            },
        )
    }

    /// Like `results`, but requires one result per statement, unless the last result is an error or
    /// the write was queued.
    pub(super) fn results_of(&self, statements: usize) -> Result<Results<'_>, Failure> {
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
pub(super) struct Results<'a> {
    /// One for each statement, in order.
    pub(super) results: Vec<StatementReply<'a>>,
    /// Set for a queued write.
    pub(super) sequence_number: Option<i64>,
    pub(super) position: PartPosition,
}

/// The result of one statement.
#[derive(Debug)]
pub(super) enum StatementReply<'a> {
    Rows(Rows<'a>),
    WriteCounts(WriteCounts),
    Failed(StatementError),
}

/// The error of one statement. The message may quote the user's text, so decisions must be based on
/// `cause` alone.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct StatementError {
    pub(super) message: String,
    pub(super) cause: Option<SqlCause>,
}

impl StatementError {
    pub(super) fn failure(&self) -> Failure {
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
pub(super) struct Rows<'a> {
    pub(super) columns: Vec<String>,
    /// The declared or inferred type of each column, in lower case.
    pub(super) types: Vec<String>,
    pub(super) values: Values<'a>,
    /// Whether the server confirmed the parameter `lossless`.
    pub(super) is_lossless: bool,
    /// Whether an earlier part had rows of this result.
    pub(super) is_continued: bool,
    /// Whether the result continues in the next part.
    pub(super) has_more: bool,
    /// The statement's run time, if timings were requested.
    pub(super) seconds: Option<f64>,
}

/// The JSON values of a result in one flat, row-major vector, to avoid per-row memory overhead.
#[derive(Debug, Default)]
pub(super) struct Values<'a> {
    cells: Vec<&'a RawValue>,
    /// The number of values in a row.
    width: usize,
}

/// The effect of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct WriteCounts {
    pub(super) last_insert_id: Option<i64>,
    pub(super) rows_affected: Option<i64>,
    /// The statement's run time, if timings were requested.
    pub(super) seconds: Option<f64>,
}

impl<'a> Results<'a> {
    /// Parses a response of `/db/query`, `/db/execute`, `/db/request` or `/db/load`. Fails if it is
    /// malformed or has a top-level error.
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Results<'a>, Failure> {
        Results::read(bytes)
            .map_err(|_| Failure::not_of_this_api())?
            .map_err(|error| Failure::refused(error.text))
    }

    /// Parses a response. The inner error is the server's top-level error.
    fn read(bytes: &'a [u8]) -> serde_json::Result<Result<Results<'a>, RequestError>> {
        let fields: BTreeMap<String, &'a RawValue> = serde_json::from_slice(bytes)?;
        let sequence_number: Option<i64> = read(&fields, "sequence_number")?;
        if let Some(text) = read(&fields, "error")? {
            return Ok(Err(RequestError { text, is_queued: sequence_number.is_some() }));
        }
        let listed: Option<Vec<BTreeMap<String, &'a RawValue>>> = read(&fields, "results")?;
        if listed.is_none() && sequence_number.is_none() {
            return Err(Error::custom("there are no results"));
        }
        let listed = listed.unwrap_or_default();
        let results = listed.iter().map(StatementReply::read).collect::<Result<_, _>>()?;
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
    pub(super) fn numbered(&self) -> impl Iterator<Item = (usize, &StatementReply<'a>)> {
        (self.position.first..).zip(&self.results)
    }

    /// The results that have rows.
    pub(super) fn rows(&self) -> impl Iterator<Item = &Rows<'a>> {
        self.results.iter().filter_map(|reply| match reply {
            StatementReply::Rows(rows) => Some(rows),
            StatementReply::WriteCounts(_) | StatementReply::Failed(_) => None,
        })
    }

    /// Like `error`, with only the message.
    pub(super) fn failure(&self) -> Option<(usize, &str)> {
        self.error().map(|(position, error)| (position, error.message.as_str()))
    }

    /// Returns the index and the error of the first statement that failed.
    pub(super) fn error(&self) -> Option<(usize, &StatementError)> {
        self.numbered().find_map(|(position, outcome)| match outcome {
            StatementReply::Failed(error) => Some((position, error)),
            StatementReply::Rows(_) | StatementReply::WriteCounts(_) => None,
        })
    }
}

impl<'a> StatementReply<'a> {
    fn read(fields: &BTreeMap<String, &'a RawValue>) -> serde_json::Result<StatementReply<'a>> {
        let seconds = read(fields, "time")?;
        if let Some(message) = read::<String>(fields, "error")? {
            let cause = if fields.contains_key("code") {
                read(fields, "cause")?.and_then(SqlCause::parse)
            } else {
                SqlCause::classify(None, &message)
            };
            return Ok(StatementReply::Failed(StatementError { message, cause }));
        }
        if let Some(columns) = read(fields, "columns")? {
            let types = read(fields, "types")?.unwrap_or_default();
            let values: Values<'_> = read(fields, "values")?.unwrap_or_default();
            if !values.is_empty() && values.width != Vec::<String>::len(&columns) {
                return Err(Error::custom(UNEVEN));
            }
            let is_lossless = read(fields, "lossless")?.unwrap_or_default();
            let rows = Rows { columns, types, values, is_lossless, seconds, ..Rows::default() };
            return Ok(StatementReply::Rows(rows));
        }
        if read::<Values<'_>>(fields, "values")?.is_some_and(|values| !values.is_empty()) {
            return Err(Error::custom("rows without columns"));
        }
        let last_insert_id = read(fields, "last_insert_id")?;
        let rows_affected = read(fields, "rows_affected")?;
        Ok(StatementReply::WriteCounts(WriteCounts { last_insert_id, rows_affected, seconds }))
    }
}

/// The error for a row whose length differs from the column count.
const UNEVEN: &str = "a row of another length";

impl<'a> Values<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }

    /// The rows in order.
    pub(super) fn iter(&self) -> ChunksExact<'_, &'a RawValue> {
        self.cells.chunks_exact(self.width.max(1))
    }
}

impl<'a> Deserialize<'a> for Values<'a> {
    fn deserialize<D: Deserializer<'a>>(source: D) -> Result<Values<'a>, D::Error> {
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
        while let Some(row) = rows.next_element::<Vec<&'a RawValue>>()? {
            if values.is_empty() {
                values.width = row.len();
            }
            if row.is_empty() || row.len() != values.width {
                return Err(Error::custom(UNEVEN));
            }
            values.cells.extend(row);
        }
        Ok(values)
    }
}

fn read<'a, T: Deserialize<'a>>(
    fields: &BTreeMap<String, &'a RawValue>,
    name: &str,
) -> serde_json::Result<Option<T>> {
    fields.get(name).map_or(Ok(None), |value| serde_json::from_str(value.get()))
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
