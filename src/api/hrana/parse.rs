//! Parses the JSON of Hrana (libSQL's protocol): request bodies on the server, and results in our
//! own client.
//!
//! Bodies are first deserialised into `Wire*` structs, and then validated and converted to a
//! `Pipeline`. Unknown fields are ignored, as the protocol requires.
//!
//! Each `Wire*` struct has the fields of all variants of its object, because a tagged enum would
//! make serde buffer the whole object a second time. serde_json's limit on nesting also bounds the
//! depth of step conditions.

use std::borrow::Cow;
use std::fmt;
use std::num::NonZeroUsize;

use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, Deserializer, Error as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::api::encode::results::{self, ResponseEnvelope, ResultOptions};
use crate::api::guards::memory::{BODY_COPIES, skip_string};
use crate::api::params::Params;
use crate::engine::run::outcome::{Outcome, Rows, StatementResult};
use crate::engine::session::{StepCondition, StoredTexts};
use crate::replication::command::{Parameters, Value};

/// Accepts base64 with or without padding, because clients differ.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The estimated memory for a parsed JSON object, including its share of a step (one statement of a
/// batch) and of that step's result.
const OBJECT_BYTES: u64 = 320;

/// The estimated memory for a parameter value, which has no step and no result.
const VALUE_BYTES: u64 = 96;

/// The `type` names that only a value object has, each with its closing quote.
const VALUE_TYPES: [&[u8]; 5] = [b"integer\"", b"text\"", b"float\"", b"null\"", b"blob\""];

/// The routes that run SQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum HranaEndpoint {
    Pipeline,
    Cursor,
    /// `/v1/execute`.
    Execute,
    /// `/v1/batch`.
    Batch,
}

/// The request body of any endpoint, normalised to a list of requests.
pub(in crate::api) struct Pipeline {
    /// The token of the session to continue, or `None` to start a new session.
    pub(in crate::api) baton: Option<String>,
    pub(in crate::api) requests: Vec<HranaRequest>,
    pub(super) ticket: TicketUse,
    /// The `last_insert_rowid()` of a new session that replaces a lost one.
    pub(super) last_row_id: i64,
    /// Whether a new session stands for only one request, although its header says that it lasts.
    pub(super) is_short_lived: bool,
    /// Whether a cursor may send its rows as plain JSON arrays.
    pub(super) wants_plain_rows: bool,
    /// Whether each write of a batch gets its own entry, unless it is in a transaction.
    pub(super) wants_series: bool,
}

/// How a body uses a ticket (a token with which the client can later ask what a batch committed;
/// see `tickets`). Every variant except `None` also requests a new ticket.
#[derive(PartialEq, Eq)]
pub(super) enum TicketUse {
    None,
    Wanted,
    /// The batch runs only if the leader accepts this ticket.
    Redeem(String),
    /// The body only asks what the batch with this ticket has committed.
    Outcome(String),
}

pub(in crate::api) enum HranaRequest {
    Execute(HranaStatement),
    Batch(Vec<(Option<StepCondition>, HranaStatement)>),
    /// A script, which stops at the first statement that fails.
    Sequence(SqlSource),
    Describe(SqlSource),
    /// Stores SQL in the session under an id, for use as `SqlSource::Stored`.
    StoreSql(i32, String),
    /// Deletes the stored SQL with this id.
    CloseSql(i32),
    GetAutocommit,
    Close,
}

pub(in crate::api) enum SqlSource {
    Text(String),
    /// The id of a text that `StoreSql` has stored in the session.
    Stored(i32),
    /// Several INSERTs in one step of a batch. This is Quorlite's extension to the protocol.
    Inserts(String),
}

pub(in crate::api) struct HranaStatement {
    pub(super) sql: SqlSource,
    /// `Mixed` if both positional and named parameters were sent, which makes the statement fail.
    pub(super) parameters: Parameters,
    pub(super) wants_rows: bool,
    /// The number of runs that share the parameters in a step with `many`, which is Quorlite's
    /// extension to the protocol.
    pub(super) runs: Option<NonZeroUsize>,
}

/// The reason why a body is refused. None of its requests has run.
#[derive(Debug, thiserror::Error)]
pub(in crate::api) enum BadHranaBody {
    #[error("the body is no Hrana request: {0}")]
    Json(#[from] serde_json::Error),
    #[error("the field {0} is missing")]
    Missing(&'static str),
    #[error("exactly one of sql and sql_id must be given")]
    NotOneSql,
    #[error("the condition of step {0} must name an earlier step")]
    LaterStep(usize),
    #[error("the number of args must be a multiple of count")]
    UnevenArguments,
    #[error("close must be the last request")]
    AfterClose,
    #[error("only one of requests, ticket and outcome_of may be given")]
    TicketWithRequests,
}

/// Estimates the memory that a body needs until its response is sent.
pub(super) fn estimate_memory(body: &[u8]) -> u64 {
    let object_bytes = |fields: &[u8]| match fields.strip_prefix(br#""type":""#) {
        Some(rest) if VALUE_TYPES.iter().any(|name| rest.starts_with(name)) => VALUE_BYTES,
        _ => OBJECT_BYTES,
    };
    let (mut objects, mut commas, mut colons, mut rest) = (0, 0_u64, 0, body);
    while let Some((byte, tail)) = rest.split_first() {
        rest = tail;
        match byte {
            b'"' => rest = skip_string(rest),
            b'{' => objects += object_bytes(rest),
            b',' => commas += 1,
            b':' => colons += 1,
            _ => {}
        }
    }
    // Each field has a colon, so the surplus commas separate plain values.
    body.len() as u64 * BODY_COPIES + objects + commas.saturating_sub(colons) * VALUE_BYTES
}

pub(in crate::api) fn parse(
    body: &[u8],
    endpoint: HranaEndpoint,
) -> Result<Pipeline, BadHranaBody> {
    let WireBody {
        baton,
        requests,
        stmt,
        batch,
        wants_ticket,
        ticket,
        outcome_of,
        last_row_id,
        short_lived,
        plain_rows,
        series,
    } = serde_json::from_slice(body)?;
    let ticket = match (ticket, outcome_of) {
        _ if endpoint != HranaEndpoint::Pipeline => TicketUse::None,
        (None, None) if wants_ticket == Some(true) => TicketUse::Wanted,
        (None, None) => TicketUse::None,
        (Some(ticket), None) if requests.is_none() => TicketUse::Redeem(ticket),
        (None, Some(ticket)) if requests.as_ref().is_none_or(Vec::is_empty) => {
            TicketUse::Outcome(ticket)
        }
        _ => return Err(BadHranaBody::TicketWithRequests),
    };
    let requests = match endpoint {
        HranaEndpoint::Pipeline if matches!(ticket, TicketUse::Redeem(_)) => {
            vec![check_batch(batch)?, HranaRequest::GetAutocommit]
        }
        HranaEndpoint::Pipeline => {
            let requests = requests.ok_or(BadHranaBody::Missing("requests"))?;
            requests.into_iter().map(WireRequest::check).collect::<Result<_, _>>()?
        }
        HranaEndpoint::Cursor => vec![check_batch(batch)?],
        HranaEndpoint::Execute => vec![check_statement(stmt)?, HranaRequest::Close],
        HranaEndpoint::Batch => vec![check_batch(batch)?, HranaRequest::Close],
    };
    if requests.iter().rev().skip(1).any(|request| matches!(request, HranaRequest::Close)) {
        return Err(BadHranaBody::AfterClose);
    }
    let (last_row_id, is_short_lived) = (last_row_id.unwrap_or(0), short_lived == Some(true));
    let (wants_plain_rows, wants_series) = (plain_rows == Some(true), series == Some(true));
    Ok(Pipeline {
        baton,
        requests,
        ticket,
        last_row_id,
        is_short_lived,
        wants_plain_rows,
        wants_series,
    })
}

#[derive(Deserialize)]
struct WireBody {
    last_row_id: Option<i64>,
    short_lived: Option<bool>,
    plain_rows: Option<bool>,
    series: Option<bool>,
    baton: Option<String>,
    requests: Option<Vec<WireRequest>>,
    stmt: Option<WireStatement>,
    batch: Option<WireBatch>,
    wants_ticket: Option<bool>,
    ticket: Option<String>,
    outcome_of: Option<String>,
}

#[derive(Deserialize)]
struct WireRequest {
    r#type: RequestType,
    stmt: Option<WireStatement>,
    batch: Option<WireBatch>,
    sql: Option<String>,
    sql_id: Option<i32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum RequestType {
    Execute,
    Batch,
    Sequence,
    Describe,
    StoreSql,
    CloseSql,
    GetAutocommit,
    Close,
}

impl WireRequest {
    fn check(self) -> Result<HranaRequest, BadHranaBody> {
        let Self { r#type, stmt, batch, sql, sql_id } = self;
        let id = || sql_id.ok_or(BadHranaBody::Missing("sql_id"));
        Ok(match r#type {
            RequestType::Execute => check_statement(stmt)?,
            RequestType::Batch => check_batch(batch)?,
            RequestType::Sequence => HranaRequest::Sequence(SqlSource::new(sql, sql_id)?),
            RequestType::Describe => HranaRequest::Describe(SqlSource::new(sql, sql_id)?),
            RequestType::StoreSql => {
                HranaRequest::StoreSql(id()?, sql.ok_or(BadHranaBody::Missing("sql"))?)
            }
            RequestType::CloseSql => HranaRequest::CloseSql(id()?),
            RequestType::GetAutocommit => HranaRequest::GetAutocommit,
            RequestType::Close => HranaRequest::Close,
        })
    }
}

impl SqlSource {
    fn new(text: Option<String>, id: Option<i32>) -> Result<Self, BadHranaBody> {
        match (text, id) {
            (Some(text), None) => Ok(Self::Text(text)),
            (None, Some(id)) => Ok(Self::Stored(id)),
            _ => Err(BadHranaBody::NotOneSql),
        }
    }
}

fn check_statement(statement: Option<WireStatement>) -> Result<HranaRequest, BadHranaBody> {
    statement.ok_or(BadHranaBody::Missing("stmt"))?.check().map(HranaRequest::Execute)
}

fn check_batch(batch: Option<WireBatch>) -> Result<HranaRequest, BadHranaBody> {
    let steps = batch.ok_or(BadHranaBody::Missing("batch"))?.steps.into_iter().enumerate();
    let check = |(position, step): (usize, WireStep)| {
        let statement = match (step.stmt, step.many, step.inserts) {
            (Some(statement), ..) => statement.check()?,
            (None, Some(many), _) => many.check()?,
            (None, None, Some(text)) => HranaStatement {
                sql: SqlSource::Inserts(text),
                parameters: Parameters::Positional(Vec::new()),
                wants_rows: false,
                runs: None,
            },
            (None, None, None) => return Err(BadHranaBody::Missing("stmt")),
        };
        Ok((step.condition.map(|condition| condition.check(position)).transpose()?, statement))
    };
    steps.map(check).collect::<Result<_, _>>().map(HranaRequest::Batch)
}

#[derive(Deserialize)]
struct WireBatch {
    steps: Vec<WireStep>,
}

#[derive(Deserialize)]
struct WireStep {
    condition: Option<WireCondition>,
    stmt: Option<WireStatement>,
    many: Option<WireMany>,
    inserts: Option<String>,
}

#[derive(Deserialize)]
struct WireMany {
    sql: String,
    count: NonZeroUsize,
    /// The values of all runs, one run after the other.
    args: Vec<Argument>,
}

impl WireMany {
    fn check(self) -> Result<HranaStatement, BadHranaBody> {
        let Self { sql, count, args } = self;
        if args.len() % count != 0 {
            return Err(BadHranaBody::UnevenArguments);
        }
        Ok(HranaStatement {
            sql: SqlSource::Text(sql),
            parameters: Parameters::Positional(args.into_iter().map(|value| value.0).collect()),
            wants_rows: false,
            runs: Some(count),
        })
    }
}

#[derive(Deserialize)]
struct WireCondition {
    r#type: ConditionType,
    step: Option<usize>,
    cond: Option<Box<Self>>,
    conds: Option<Vec<Self>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum ConditionType {
    Ok,
    Error,
    Not,
    And,
    Or,
    IsAutocommit,
}

impl WireCondition {
    /// Validates the condition of the step at index `position`, which may refer only to earlier
    /// steps.
    fn check(self, position: usize) -> Result<StepCondition, BadHranaBody> {
        let Self { r#type, step, cond, conds } = self;
        let succeeded = || match step {
            Some(step) if step < position => Ok(StepCondition::Succeeded(step)),
            _ => Err(BadHranaBody::LaterStep(position)),
        };
        let all = || -> Result<Vec<StepCondition>, BadHranaBody> {
            conds
                .ok_or(BadHranaBody::Missing("conds"))?
                .into_iter()
                .map(|condition| condition.check(position))
                .collect()
        };
        Ok(match r#type {
            ConditionType::Ok => succeeded()?,
            // As in libSQL's server, a skipped step also counts as an error.
            ConditionType::Error => StepCondition::Not(Box::new(succeeded()?)),
            ConditionType::Not => StepCondition::Not(Box::new(
                cond.ok_or(BadHranaBody::Missing("cond"))?.check(position)?,
            )),
            ConditionType::And => StepCondition::All(all()?),
            ConditionType::Or => StepCondition::Any(all()?),
            ConditionType::IsAutocommit => StepCondition::IsAutocommit,
        })
    }
}

#[derive(Deserialize)]
struct WireStatement {
    sql: Option<String>,
    sql_id: Option<i32>,
    args: Option<Vec<Argument>>,
    named_args: Option<Vec<NamedArgument>>,
    want_rows: Option<bool>,
}

impl WireStatement {
    fn check(self) -> Result<HranaStatement, BadHranaBody> {
        let values: Vec<Value> =
            self.args.into_iter().flatten().map(|argument| argument.0).collect();
        let names =
            self.named_args.into_iter().flatten().map(|argument| (argument.name, argument.value.0));
        let names: Vec<(String, Value)> = names.collect();
        let parameters = if names.is_empty() {
            Parameters::Positional(values)
        } else if values.is_empty() {
            Parameters::Named(names)
        } else {
            Parameters::Mixed { names, values }
        };
        let (sql, wants_rows) =
            (SqlSource::new(self.sql, self.sql_id)?, self.want_rows.unwrap_or(true));
        Ok(HranaStatement { sql, parameters, wants_rows, runs: None })
    }
}

#[derive(Deserialize)]
struct NamedArgument {
    name: String,
    value: Argument,
}

/// A statement's parameter, or a cell of a result. It is one of Hrana's objects or, as Quorlite's
/// extension, a plain JSON integer or string.
struct Argument(Value);

#[derive(Deserialize)]
struct WireValue<'b> {
    r#type: ValueType,
    #[serde(borrow)]
    value: Option<&'b RawValue>,
    #[serde(borrow)]
    base64: Option<Cow<'b, str>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum ValueType {
    Null,
    Integer,
    Float,
    Text,
    Blob,
}

impl<'de> Deserialize<'de> for Argument {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor).map(Self)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object with a type, an integer of 64 bits, or a string")
    }

    fn visit_i64<E: de::Error>(self, integer: i64) -> Result<Value, E> {
        Ok(Value::Integer(integer))
    }

    fn visit_u64<E: de::Error>(self, integer: u64) -> Result<Value, E> {
        let too_large = |_| E::invalid_value(de::Unexpected::Unsigned(integer), &self);
        i64::try_from(integer).map(Value::Integer).map_err(too_large)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Text(text.to_owned()))
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Value, A::Error> {
        let WireValue { r#type, value, base64 } =
            WireValue::deserialize(MapAccessDeserializer::new(fields))?;
        let text = value.map_or("", RawValue::get);
        let (value, expected) = match r#type {
            ValueType::Null => return Ok(Value::Null),
            ValueType::Integer => (
                text.trim_matches('"').parse().ok().map(Value::Integer),
                "an integer needs a value of 64 bits, in decimal",
            ),
            // Unlike serde_json, this reads 9e999 as infinity.
            ValueType::Float => {
                (text.parse().ok().map(Value::Real), "a float needs a number as its value")
            }
            ValueType::Text => (
                serde_json::from_str(text).ok().map(Value::Text),
                "a text needs a valid string as its value",
            ),
            ValueType::Blob => (
                base64.and_then(|text| BASE64.decode(&*text).ok()).map(Value::Blob),
                "a blob needs the field base64, with valid base64",
            ),
        };
        value.ok_or_else(|| A::Error::custom(expected))
    }
}

/// The result of a statement in a response.
#[derive(Deserialize)]
pub(crate) struct HranaResult {
    cols: Vec<WireColumn>,
    rows: Vec<Vec<Argument>>,
    /// The raw bytes of some text values, in base64, each with the value's index in the whole
    /// result.
    #[serde(default)]
    stored_texts: Vec<(usize, String)>,
    #[serde(default)]
    untyped: Vec<usize>,
    pub(crate) affected_row_count: i64,
    pub(crate) last_insert_rowid: Option<String>,
    query_duration_ms: Option<f64>,
}

#[derive(Deserialize)]
struct WireColumn {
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

    /// Returns the response body that `/db/query` would have for these rows with this query string.
    /// Returns `None` if either is malformed.
    pub(crate) fn into_response(self, query: &str) -> Option<Vec<u8>> {
        let result_options =
            ResultOptions::new(results::SqlEndpoint::Query, &Params::parse(query).ok()?);
        let seconds = self.seconds();
        if self.rows.iter().any(|row| row.len() != self.cols.len()) {
            return None;
        }
        let column =
            |column: WireColumn| (column.name, column.decltype.unwrap_or_default().to_lowercase());
        let (columns, declared) = self.cols.into_iter().map(column).unzip();
        let values = self.rows.into_iter().flatten().map(|value| value.0).collect();
        let result =
            StatementResult::Rows(Rows { columns, declared, untyped: self.untyped, values });
        let mut texts = StoredTexts::new();
        for (index, base64) in self.stored_texts {
            texts.insert(index, BASE64.decode(base64).ok()?);
        }
        let outcomes = [Outcome::new(result, seconds)];
        Some(results::encode_with_texts(
            &outcomes,
            &texts,
            ResponseEnvelope::default(),
            result_options,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn argument(json: &str) -> Option<Value> {
        serde_json::from_str::<Argument>(json).ok().map(|argument| argument.0)
    }

    #[test]
    fn values_keep_their_type_and_all_their_bits() {
        let min = r#"{"value": "-9223372036854775808", "type": "integer"}"#;
        assert_eq!(argument(min), Some(Value::Integer(i64::MIN)));
        assert_eq!(argument(r#"{"type": "float", "value": 1}"#), Some(Value::Real(1.0)));
        let infinite = Some(Value::Real(f64::NEG_INFINITY));
        assert_eq!(argument(r#"{"type": "float", "value": -9e999}"#), infinite);
        for base64 in ["/w", "/w==", r"\/w"] {
            let json = format!(r#"{{"type": "blob", "base64": "{base64}"}}"#);
            assert_eq!(argument(&json), Some(Value::Blob(vec![255])));
        }
        assert_eq!(argument("-9223372036854775808"), Some(Value::Integer(i64::MIN)));
        assert_eq!(argument(r#""7\n""#), Some(Value::Text("7\n".to_owned())));
        for bad in [
            "9223372036854775808",
            "-9223372036854775809",
            r#"{"type": "integer", "value": "9223372036854775808"}"#,
            r#"{"type": "integer", "value": 1.5}"#,
            r#"{"type": "float", "value": null}"#,
            r#"{"type": "float", "value": "nan"}"#,
            r#"{"type": "text", "value": "\ud800"}"#,
            r#"{"type": "blob"}"#,
            r#"{"type": "date", "value": 1}"#,
        ] {
            assert_eq!(argument(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_value_is_estimated_alike_in_both_forms() {
        let overhead = |value: &str, count: usize| {
            let body = format!(r#"{{"args":[{}]}}"#, vec![value; count].join(","));
            estimate_memory(body.as_bytes()) - body.len() as u64 * BODY_COPIES
        };
        for value in ["1", r#""{,\":""#, r#"{"type":"integer","value":"1"}"#] {
            assert_eq!(overhead(value, 20) - overhead(value, 10), 10 * VALUE_BYTES, "{value}");
        }
    }

    #[test]
    fn conditions_have_bounded_depth_and_refer_to_earlier_steps() {
        let batch = |condition: &str| {
            let step = r#""stmt": {"sql": "SELECT 1"}"#;
            let body = format!(
                r#"{{"batch": {{"steps": [{{{step}}}, {{{step}, "condition": {condition}}}]}}}}"#
            );
            parse(body.as_bytes(), HranaEndpoint::Cursor).map(drop)
        };
        assert!(batch(r#"{"type": "error", "step": 0}"#).is_ok());
        assert!(matches!(batch(r#"{"type": "ok", "step": 1}"#), Err(BadHranaBody::LaterStep(1))));
        let nested = |depth: usize| {
            r#"{"type": "not", "cond": "#.repeat(depth)
                + r#"{"type": "is_autocommit"}"#
                + &"}".repeat(depth)
        };
        assert!(batch(&nested(100)).is_ok());
        assert!(batch(&nested(100_000)).unwrap_err().to_string().contains("recursion limit"));
    }
}
