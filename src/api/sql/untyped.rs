//! The query parameter `untyped` in a write: lets each statement choose the types of its values.
//!
//! The types are chosen before the request enters the queue or the log, and its JSON is rewritten
//! with them. Whatever reads the log later, such as `history` and `revert`, sees the values that
//! were bound. The rules are in `engine::run::untyped`.

use serde_json::{Value as Json, json};

use crate::api::body::Submission;
use crate::api::call::RouteCall;
use crate::api::encode::errors::ApiError;
use crate::api::encode::results::ResultOptions;
use crate::api::params::QueryFlag;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::common::http::Reply;
use crate::replication::command::{Parameters, Statement, Value};

/// Replaces the statements and their JSON if the request has `untyped`. After an error, which
/// refuses the whole request, both are unchanged.
pub(super) fn choose_types(
    call: &RouteCall<'_, '_>,
    statements: &mut Vec<Statement>,
    payload: &mut Vec<u8>,
    result_options: ResultOptions,
) -> Result<(), Reply> {
    if !call.has(QueryFlag::Untyped) {
        return Ok(());
    }
    let choose = |statement| -> Result<Statement, ApiError> {
        call.node
            .reads()
            .with_types(statement, call.api.settings.apply_timeout)?
            .map_err(ApiError::InResults)
    };
    let typed: Result<Vec<_>, _> = call.job(0)?.run(|| statements.iter().map(choose).collect());
    let typed = typed.map_err(|error| call.fail_results(error, result_options))?;
    if typed != *statements {
        *payload = Json::from_iter(typed.iter().map(to_json)).to_string().into_bytes();
        *statements = typed;
    }
    Ok(())
}

/// Like `choose_types`, for a request that any node may queue. Its table may be new, and its
/// `CREATE TABLE` still be in this node's queue or on the way from the leader.
pub(in crate::api) fn choose_types_for_queue(
    call: &mut RouteCall<'_, '_>,
    Submission { statements, payload, .. }: &mut Submission,
    result_options: ResultOptions,
) -> Result<(), Reply> {
    choose_types(call, statements, payload, result_options).or_else(|_| {
        call.api.queue.flush();
        call.forward_unless_leader(
            ForwardBody::AsJson(payload),
            ForwardKind::Data(result_options),
        )?;
        choose_types(call, statements, payload, result_options)
    })
}

fn to_json(Statement { sql, parameters }: &Statement) -> Json {
    let value = |value: &Value| match value {
        Value::Null => Json::Null,
        Value::Integer(integer) => json!(integer),
        Value::Real(real) => json!(real),
        Value::Text(text) => json!(text),
        Value::Blob(bytes) => json!(bytes),
    };
    let values = match parameters {
        Parameters::Positional(values) => values.iter().map(value).collect(),
        Parameters::Named(names) | Parameters::Mixed { names, .. } => {
            vec![names.iter().map(|(name, one)| (name.as_str(), value(one))).collect()]
        }
    };
    [json!(sql)].into_iter().chain(values).collect()
}
