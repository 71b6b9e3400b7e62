//! Builds the log entry of requests that have run: their pages, and their SQL for the history.

use std::fs::File;
use std::io::Read as _;

use serde_json::json;

use crate::command::history::TRUNCATED;
use crate::command::{Asked, Command, PagesEntry};
use crate::db::apply::Applied;
use crate::db::drafting::Drafted;
use crate::db::outcome::{Outcome, StatementResult};
use crate::db::redact;
use crate::db::effects::RequestEffects;
use crate::node::loads::Staged;
use crate::node::proposals::{Job, Made, Ran, Request};

/// Bytes of a script that its log entry keeps for inspection.
const SCRIPT_BYTES_SHOWN: u64 = 4 << 10;

/// Where an entry's changes are stored.
pub(super) enum Kept {
    Here(Vec<u8>),
    InBody(Staged),
}

/// Builds the entry for a batch.
pub(super) fn build_entry(requests: Vec<Request>, drafted: Drafted, kept: &Kept) -> Made {
    let Drafted { applied, effects: trails, checksums, has_changes, event_bytes, .. } = drafted;
    let returns_rows = |request: &Request| match &request.job {
        Job::Batch(batch) => batch.returns_rows,
        Job::Script(_) | Job::Call(_) => false,
    };
    let all = requests.iter().zip(&applied).zip(trails);
    let asked: Vec<Asked> =
        all.map(|((request, applied), trail)| asked(request, applied, trail.as_deref())).collect();
    let entry = PagesEntry {
        stamp: requests.last().map(|request| request.stamp).unwrap_or_default(),
        checksums,
        foreign_keys: applied.last().is_some_and(|last| last.foreign_keys),
        returns_rows: requests.iter().any(returns_rows),
        has_changes,
        event_bytes,
        changes: match kept {
            Kept::Here(changes) => Ok(changes),
            Kept::InBody(staged) => Err(staged.sha256()),
        },
        requests: &asked,
    };
    let body = entry.encode();
    let command = Command::decode(&body).expect("it was just encoded");
    let ran = requests.into_iter().zip(applied);
    let ran = ran.map(|(request, applied)| Ran { request, outcomes: applied.outcomes }).collect();
    Made { command, body, ran }
}

/// Summarizes a request and its row counts for people who inspect the log.
fn asked(request: &Request, applied: &Applied, trail: Option<&RequestEffects>) -> Asked {
    let rows = |outcome: &Outcome| match &outcome.result {
        StatementResult::Failed(_) => None,
        StatementResult::Written { rows_affected, .. } => Some(*rows_affected),
        StatementResult::Rows(rows) => {
            rows.values.len().checked_div(rows.columns.len()).map(|rows| rows as u64)
        }
    };
    let outcomes: Vec<_> = applied.outcomes.iter().take(Asked::OUTCOMES_MAX).map(rows).collect();
    let Asked { payload, outcomes } = match &request.job {
        // A repeat has not run, so the history must not list it.
        Job::Batch(_) if outcomes.is_empty() => Asked { payload: b"[]".to_vec(), outcomes },
        Job::Batch(_) => Asked { payload: Asked::recorded(&request.payload), outcomes },
        Job::Script(staged) => {
            let redact = if outcomes.contains(&None) { redact::no_op_sql } else { redact::script };
            Asked { payload: beginning_of(staged, redact), outcomes }
        }
        Job::Call(errand) => errand.take_asked(),
    };
    Asked { payload: redact::request(payload, trail), outcomes }
}

/// Returns the start of a script as a JSON array, for the log entry.
fn beginning_of(staged: &Staged, redact: fn(&str) -> String) -> Vec<u8> {
    let mut beginning = Vec::new();
    let read = File::open(staged.path())
        .and_then(|file| file.take(SCRIPT_BYTES_SHOWN).read_to_end(&mut beginning));
    if let Err(error) = read {
        log::warn!("cannot read the script to quote it in its log entry: {error}");
    }
    let sql = String::from_utf8_lossy(&beginning);
    let mut shown = redact(&sql);
    // Otherwise the length shows the cut.
    if shown.len() != sql.len() && beginning.len() as u64 == SCRIPT_BYTES_SHOWN {
        shown.push_str(TRUNCATED);
    }
    json!([shown]).to_string().into_bytes()
}
