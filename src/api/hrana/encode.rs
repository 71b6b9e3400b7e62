//! Encodes the JSON response bodies of Hrana (libSQL's protocol).
//!
//! The functions append to a buffer, and call `spill` between values so that the caller can send
//! and empty that buffer.

use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use super::stream::HranaResponse;
use crate::api::encode::chunked::{self, Spill};
use crate::api::encode::json::{
    push_array, push_integer, push_positions, push_string, push_unsigned,
};
use crate::engine::run::outcome::{Cell, Rows};
use crate::engine::session::{SessionStepResult, StatementDescription, StepError, StepOutput};
use crate::replication::command::Value;

pub(super) const VEC_WRITE_INFALLIBLE: &str = "a Vec takes everything";

pub(super) fn pipeline(
    out: &mut Vec<u8>,
    baton: Option<&str>,
    ticket: Option<&str>,
    responses: &[HranaResponse],
    spill: Spill<'_>,
) {
    push_head(out, baton);
    if let Some(ticket) = ticket {
        out.extend(br#","ticket":"#);
        push_string(out, ticket);
    }
    out.extend(br#","results":"#);
    push_array(out, responses, |out, response| push_response(out, response, spill));
    out.push(b'}');
}

/// Writes the response body of a version 1 route, which has a single result.
pub(super) fn single_result(out: &mut Vec<u8>, response: &HranaResponse, spill: Spill<'_>) {
    out.extend(br#"{"result":"#);
    match response {
        HranaResponse::Execute(SessionStepResult::Ran(output)) => push_output(out, output, spill),
        HranaResponse::Batch(all) => push_batch(out, all, spill),
        _ => out.extend(b"null"),
    }
    out.push(b'}');
}

/// Returns the body for a request that has failed as a whole. The text is in both `message` and
/// `error`, because clients differ in which field they read.
pub(super) fn refusal(failure: &StepError) -> Vec<u8> {
    let mut out = Vec::new();
    push_failure(&mut out, failure);
    out.pop();
    out.extend(br#","error":"#);
    push_string(&mut out, &failure.message);
    out.push(b'}');
    out
}

/// Opens the response object, and writes the next baton (session token). The object stays open.
pub(super) fn push_head(out: &mut Vec<u8>, baton: Option<&str>) {
    out.extend(br#"{"baton":"#);
    push_optional(out, baton);
    out.extend(br#","base_url":null"#);
}

fn push_response(out: &mut Vec<u8>, response: &HranaResponse, spill: Spill<'_>) {
    let begin = |out: &mut Vec<u8>, kind: &str| {
        write!(out, r#"{{"type":"ok","response":{{"type":"{kind}""#).expect(VEC_WRITE_INFALLIBLE);
    };
    match response {
        HranaResponse::Failed(failure)
        | HranaResponse::Execute(SessionStepResult::Failed(failure))
        | HranaResponse::Describe(SessionStepResult::Failed(failure)) => {
            out.extend(br#"{"type":"error","error":"#);
            push_failure(out, failure);
            return out.push(b'}');
        }
        HranaResponse::Execute(SessionStepResult::Ran(output)) => {
            begin(out, "execute");
            out.extend(br#","result":"#);
            push_output(out, output, spill);
        }
        HranaResponse::Describe(SessionStepResult::Described(description)) => {
            begin(out, "describe");
            out.extend(br#","result":"#);
            push_description(out, description);
        }
        HranaResponse::Execute(_) | HranaResponse::Describe(_) => {
            unreachable!("it has no condition")
        }
        HranaResponse::Batch(all) => {
            begin(out, "batch");
            out.extend(br#","result":"#);
            push_batch(out, all, spill);
        }
        HranaResponse::Autocommit(is_autocommit) => {
            begin(out, "get_autocommit");
            write!(out, r#","is_autocommit":{is_autocommit}"#).expect(VEC_WRITE_INFALLIBLE);
        }
        HranaResponse::Plain(kind) => begin(out, kind),
    }
    out.extend(b"}}");
    spill(out);
}

fn push_batch(out: &mut Vec<u8>, all: &[SessionStepResult], spill: Spill<'_>) {
    for (key, lists_errors) in [(r#"{"step_results":"#, false), (r#","step_errors":"#, true)] {
        out.extend(key.as_bytes());
        push_array(out, all, |out, result| {
            match result {
                SessionStepResult::Ran(output) if !lists_errors => push_output(out, output, spill),
                SessionStepResult::Failed(failure) if lists_errors => push_failure(out, failure),
                _ => out.extend(b"null"),
            }
            spill(out);
        });
    }
    out.push(b'}');
}

fn push_output(out: &mut Vec<u8>, output: &StepOutput, spill: Spill<'_>) {
    out.push(b'{');
    push_columns(out, &output.rows);
    out.extend(br#","rows":"#);
    push_array(out, iter_rows(&output.rows), |out, row| push_row(out, row, spill));
    if !output.stored_texts.is_empty() {
        out.extend(br#","stored_texts":"#);
        push_array(out, &output.stored_texts, |out, (index, bytes)| {
            write!(out, "[{index},").expect(VEC_WRITE_INFALLIBLE);
            chunked::push_base64(out, bytes, spill);
            out.push(b']');
        });
    }
    out.push(b',');
    push_counts(out, output.rows_changed, output.last_insert_id);
    // SQLite does not count the rows that it examines, so report the rows that it returned.
    out.extend(br#","rows_read":"#);
    push_unsigned(out, iter_rows(&output.rows).len() as u64);
    out.extend(br#","rows_written":"#);
    push_unsigned(out, output.rows_changed);
    let micros = output.time.as_micros();
    write!(out, r#","query_duration_ms":{}.{:03}}}"#, micros / 1000, micros % 1000)
        .expect(VEC_WRITE_INFALLIBLE);
}

pub(super) fn push_counts(out: &mut Vec<u8>, rows_changed: u64, last_insert_id: Option<i64>) {
    out.extend(br#""affected_row_count":"#);
    push_unsigned(out, rows_changed);
    out.extend(br#","last_insert_rowid":"#);
    match last_insert_id {
        Some(id) => push_decimal(out, id),
        None => out.extend(b"null"),
    }
}

fn push_description(out: &mut Vec<u8>, description: &StatementDescription) {
    let StatementDescription { parameters, rows, is_explain, is_read_only } = description;
    out.extend(br#"{"params":"#);
    push_array(out, parameters, |out, name| {
        out.extend(br#"{"name":"#);
        push_optional(out, name.as_deref());
        out.push(b'}');
    });
    out.push(b',');
    push_columns(out, rows);
    write!(out, r#","is_explain":{is_explain},"is_readonly":{is_read_only}}}"#)
        .expect(VEC_WRITE_INFALLIBLE);
}

pub(super) fn push_columns(out: &mut Vec<u8>, rows: &Rows) {
    out.extend(br#""cols":"#);
    push_array(out, rows.columns.iter().zip(&rows.declared), |out, (name, declared)| {
        out.extend(br#"{"name":"#);
        push_string(out, name);
        out.extend(br#","decltype":"#);
        push_optional(out, Some(declared.as_str()).filter(|name| !name.is_empty()));
        out.push(b'}');
    });
    if !rows.untyped.is_empty() {
        out.extend(br#","untyped":"#);
        push_positions(out, &rows.untyped);
    }
}

pub(super) fn iter_rows(rows: &Rows) -> std::slice::ChunksExact<'_, Value> {
    rows.values.chunks_exact(rows.columns.len().max(1))
}

fn push_row(out: &mut Vec<u8>, row: &[Value], spill: Spill<'_>) {
    push_array(out, row, |out, value| push_value(out, &value.into(), spill));
    spill(out);
}

pub(super) fn push_value(out: &mut Vec<u8>, value: &Cell<'_>, spill: Spill<'_>) {
    match value {
        Cell::Null => out.extend(br#"{"type":"null""#),
        Cell::Integer(integer) => {
            out.extend(br#"{"type":"integer","value":"#);
            push_decimal(out, *integer);
        }
        Cell::Real(real) => {
            out.extend(br#"{"type":"float","value":"#);
            push_real(out, *real);
        }
        Cell::Text(text) => {
            out.extend(br#"{"type":"text","value":"#);
            chunked::push_text(out, text.as_bytes(), spill);
        }
        // No base64 padding, because the Go client reads a padded blob as NULL.
        Cell::Blob(bytes) => {
            out.extend(br#"{"type":"blob","base64":""#);
            for chunk in bytes.chunks(chunked::CHUNK_BYTES) {
                out.extend(STANDARD_NO_PAD.encode(chunk).as_bytes());
                spill(out);
            }
            out.push(b'"');
        }
    }
    out.push(b'}');
}

/// Writes a value without its type, except for a blob, which would look like a text.
pub(super) fn push_plain_value(out: &mut Vec<u8>, value: &Cell<'_>, spill: Spill<'_>) {
    match value {
        Cell::Null => out.extend(b"null"),
        Cell::Integer(integer) => push_integer(out, *integer),
        Cell::Real(real) => push_real(out, *real),
        Cell::Text(text) => chunked::push_text(out, text.as_bytes(), spill),
        Cell::Blob(_) => push_value(out, value, spill),
    }
}

/// Writes a number that has a point or an exponent.
fn push_real(out: &mut Vec<u8>, real: f64) {
    // JSON has no infinity. JavaScript and Python read this number as one.
    match real {
        f64::INFINITY => out.extend(b"9e999"),
        f64::NEG_INFINITY => out.extend(b"-9e999"),
        finite => write!(out, "{finite:?}").expect(VEC_WRITE_INFALLIBLE),
    }
}

pub(super) fn push_failure(out: &mut Vec<u8>, failure: &StepError) {
    let StepError { code, extended_code, message, progress } = failure;
    out.extend(br#"{"message":"#);
    push_string(out, message);
    write!(out, r#","code":"{code}""#).expect(VEC_WRITE_INFALLIBLE);
    if progress.statements > 0 {
        write!(out, r#","inserts_done":{},"#, progress.statements).expect(VEC_WRITE_INFALLIBLE);
        push_counts(out, progress.rows_changed, progress.last_insert_id);
    }
    if let Some(extended_code) = extended_code {
        write!(out, r#","extended_code":"{extended_code}""#).expect(VEC_WRITE_INFALLIBLE);
    }
    out.push(b'}');
}

/// Writes an integer as a JSON string, because JavaScript's numbers have only 53 bits of precision.
fn push_decimal(out: &mut Vec<u8>, integer: i64) {
    out.push(b'"');
    push_integer(out, integer);
    out.push(b'"');
}

fn push_optional(out: &mut Vec<u8>, text: Option<&str>) {
    match text {
        Some(text) => push_string(out, text),
        None => out.extend(b"null"),
    }
}
