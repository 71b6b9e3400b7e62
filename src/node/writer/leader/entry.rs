//! Builds the log entry for requests that the leader has just run.
//!
//! The entry contains the changed pages, which are all that other nodes apply. It also records each
//! request's SQL, outcome and sender, with any necessary redaction, for `quorlite history` and
//! `quorlite revert`.

use std::io::Read as _;

use serde_json::json;

use crate::engine::history::TRUNCATED;
use crate::engine::run::effects::RequestEffects;
use crate::engine::run::outcome::{Outcome, StatementResult};
use crate::engine::write::apply::Applied;
use crate::engine::write::drafting::Drafted;
use crate::engine::write::redact;
use crate::engine::write::summary::RequestSummary;
use crate::node::loads::StagedBody;
use crate::node::proposals::ExecutedRequest;
use crate::node::uploaded_script::UploadedScript;
use crate::node::write_request::{Statements, WriteKind, WriteRequest};
use crate::replication::command::record::{RequestRecord, WriteOrigin};
use crate::replication::command::sender::insert_record;
use crate::replication::command::{Command, PagesEntry, RecordedRequest};

/// Bytes of a script that its log entry keeps for inspection.
const SCRIPT_BYTES_SHOWN: usize = 4 << 10;

/// Where an entry's changes are stored: in the entry itself, or in a separate file (a detached
/// body).
pub(super) enum ChangesLocation {
    Inline(Vec<u8>),
    InBody(StagedBody),
}

/// Encodes the entry for a batch. Also returns each request with its outcomes.
pub(super) fn encode_entry(
    requests: Vec<WriteRequest>,
    drafted: Drafted,
    location: &ChangesLocation,
) -> (Vec<u8>, Vec<ExecutedRequest>) {
    let Drafted { applied, effects: all_effects, checksums, has_changes, event_bytes, .. } =
        drafted;
    let returns_rows = |request: &WriteRequest| {
        request.kind.statements().is_some_and(|statements| statements.batch.returns_rows)
    };
    let all = requests.iter().zip(&applied).zip(all_effects);
    let logged: Vec<RecordedRequest> = all
        .map(|((request, applied), effects)| describe_request(request, applied, effects.as_deref()))
        .collect();
    let entry = PagesEntry {
        stamp: requests.last().map_or_default(|request| request.stamp),
        checksums,
        foreign_keys: applied.last().is_some_and(|last| last.foreign_keys),
        returns_rows: requests.iter().any(returns_rows),
        has_changes,
        event_bytes,
        changes: match location {
            ChangesLocation::Inline(changes) => Ok(changes),
            ChangesLocation::InBody(staged) => Err(staged.sha256()),
        },
        requests: &logged,
    };
    let mut body = entry.encode();
    Command::set_has_records(&mut body);
    // A script has an entry of its own.
    if let [WriteRequest { kind: WriteKind::Script(_, options, _), .. }] = &requests[..]
        && options.is_plain_write
    {
        Command::set_plain_write(&mut body);
    }
    let ran = requests.into_iter().zip(applied);
    let ran = ran.map(|(request, applied)| ExecutedRequest { request, outcomes: applied.outcomes });
    (body, ran.collect())
}

/// Builds what the entry records about a request: its SQL, its row counts, its sender and its
/// `RequestRecord`.
fn describe_request(
    request: &WriteRequest,
    applied: &Applied,
    effects: Option<&RequestEffects>,
) -> RecordedRequest {
    let rows = |outcome: &Outcome| match &outcome.result {
        StatementResult::Failed(_) => None,
        StatementResult::Written { rows_affected, .. } => Some(*rows_affected),
        StatementResult::Rows(rows) => {
            rows.values.len().checked_div(rows.columns.len()).map(|rows| rows as u64)
        }
    };
    let outcomes: Vec<_> =
        applied.outcomes.iter().take(RecordedRequest::OUTCOMES_MAX).map(rows).collect();
    let mut record = effects.map_or_default(RequestEffects::to_record);
    if let WriteKind::Sql(_, options) | WriteKind::Locks(_, options) = &request.kind
        && options.is_queued
    {
        record.origin = WriteOrigin::Queue;
    }
    let RecordedRequest { payload, outcomes } = match (&request.kind, request.kind.statements()) {
        // A repeated request has not run again, so the history must not list it.
        (_, Some(_)) if outcomes.is_empty() => {
            RecordedRequest { payload: b"[]".to_vec(), outcomes }
        }
        (_, Some(Statements { batch, payload })) => {
            let payload = RecordedRequest::recorded(payload, || {
                let mut summary = RequestSummary::default();
                batch.statements.iter().for_each(|statement| summary.note(&statement.sql));
                summary.encode()
            });
            RecordedRequest { payload, outcomes }
        }
        (WriteKind::Script(script, _, sender), _) => {
            let redact = if outcomes.contains(&None) { redact::no_op_sql } else { redact::script };
            let (mut payload, is_script_cut) = script_excerpt(script, redact);
            record = RequestRecord {
                origin: WriteOrigin::Script,
                is_script_truncated: is_script_cut,
                ..Default::default()
            };
            if let Some(sender) = sender {
                sender.append_to(&mut payload);
            }
            RecordedRequest { payload, outcomes }
        }
        (WriteKind::Call(session_request), _) => session_request.take_logged_request(),
        _ => unreachable!("a change of the cluster state has an entry of its own"),
    };
    let mut payload = redact::request(payload, effects);
    if record != RequestRecord::default() && !outcomes.is_empty() {
        insert_record(&mut payload, &record);
    }
    if let Some(writes) = effects.map(RequestEffects::indirect_writes)
        && !writes.is_empty()
    {
        insert_record(&mut payload, writes);
    }
    RecordedRequest { payload, outcomes }
}

/// Returns the redacted start of a script as a JSON array, and whether the script was truncated.
fn script_excerpt(script: &UploadedScript, redact: fn(&str) -> String) -> (Vec<u8>, bool) {
    let mut beginning = Vec::new();
    let read = script.reader().take(SCRIPT_BYTES_SHOWN as u64 + 1).read_to_end(&mut beginning);
    if let Err(error) = &read {
        log::warn!("cannot read the script to quote it in its log entry: {error}");
    }
    let is_truncated = read.is_err() || beginning.len() > SCRIPT_BYTES_SHOWN;
    beginning.truncate(SCRIPT_BYTES_SHOWN);
    let sql = String::from_utf8_lossy(&beginning);
    let mut shown = redact(&sql);
    // Older releases recognise truncation by this suffix, or by the length.
    if is_truncated && shown.len() != sql.len() {
        shown.push_str(TRUNCATED);
    }
    (json!([shown]).to_string().into_bytes(), is_truncated)
}
