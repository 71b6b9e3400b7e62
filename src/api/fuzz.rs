//! Fuzz targets for query strings and request bodies.

use super::Limits;
use super::body::{Submission, parse_json, parse_text};
use super::cluster::members::{only_id, parse_target_id};
use super::encode::json::{indent, push_string};
use super::hrana::Baton;
use super::hrana::parse::{self, HranaEndpoint, HranaRequest};
use super::params::Params;
use super::queue::array_contents;
use crate::common::duration::Span;
use crate::common::text::is_utf16;
use crate::engine::session::SessionStep;
use crate::replication::command::{
    Batch, Command, Parameters, Stamp, Statement, Work, parse_statements,
};

pub(crate) fn query(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(params) = Params::parse(&text) {
        assert_eq!(Params::parse(&format!("&{text}&")).as_ref(), Ok(&params), "blank pairs");
    }
    if let Ok(span) = text.parse::<Span>() {
        assert_eq!(span.to_string().parse(), Ok(span), "a length of time as it is printed");
    }
    let id = only_id(data);
    assert!(id.is_none() || parse_target_id(data).ok() == id, "one body, two names");
}

pub(crate) fn statements(data: &[u8]) {
    if data.starts_with(b"\xef\xbb\xbf") || is_utf16(data) {
        // Decoding changes these bytes, so they cannot be compared with the input.
        parse_text(data.into()).iter().for_each(check_log_round_trip);
        parse_json(data.into(), &Limits::default()).iter().for_each(check_log_round_trip);
        return;
    }
    if let Ok(submission) = parse_text(data.into()) {
        let sql = submission.statements.first().map_or("", |statement| &statement.sql);
        assert_eq!(sql.as_bytes(), data, "text as it came");
        check_log_round_trip(&submission);
    }
    let Ok(submission) = parse_json(data.into(), &Limits::default()) else { return };
    assert!(data.starts_with(&submission.payload), "a payload is the beginning of its body");
    check_log_round_trip(&submission);
    // Join two payloads the way the write queue does.
    let inside = array_contents(&submission.payload);
    let joined = [b"[", inside, b",", inside, b"]"].concat();
    if !submission.statements.is_empty() {
        let (parsed, _) = parse_statements(&joined).expect("arrays without their brackets");
        let (first, second) = parsed.split_at(submission.statements.len());
        assert_eq!((first, first), (submission.statements.as_slice(), second), "joined");
    }
    let indented = indent(&submission.payload);
    let again = parse_statements(&indented).expect("indented JSON is JSON");
    assert_eq!(again.0, submission.statements, "indented");
    for statement in &submission.statements {
        let mut text = Vec::new();
        push_string(&mut text, &statement.sql);
        let read: String = serde_json::from_slice(&text).expect("a string as it is written");
        assert_eq!(read, statement.sql, "a string as it is written");
    }
}

/// Checks that the log entry decodes to the same statements as the request.
fn check_log_round_trip(submission: &Submission) {
    let statements = submission.statements.clone();
    // Only release 0.1.0 logged SQL, and its entries are read as it read them: without this form.
    let is_mixed = |parameters: &Parameters| matches!(parameters, Parameters::Mixed { .. });
    if statements.is_empty() || statements.iter().any(|statement| is_mixed(&statement.parameters)) {
        return;
    }
    let work = Work::Batch(Batch { statements, ..Batch::default() });
    let command = Command { stamp: Stamp::default(), work };
    let entry = command.encode(&submission.payload);
    assert_eq!(Command::decode(&entry), Ok(command), "the entry says something else");
}

/// Fuzzes the parsing of a Hrana request body and of a baton (a Hrana session token).
pub(crate) fn hrana(data: &[u8]) {
    for endpoint in [
        HranaEndpoint::Pipeline,
        HranaEndpoint::Cursor,
        HranaEndpoint::Execute,
        HranaEndpoint::Batch,
    ] {
        let Ok(pipeline) = parse::parse(data, endpoint) else { continue };
        for request in pipeline.requests {
            let HranaRequest::Batch(steps) = request else { continue };
            for (position, (condition, _)) in steps.into_iter().enumerate() {
                let step =
                    SessionStep { condition, ..SessionStep::new(Statement::plain("SELECT 1")) };
                let is_due =
                    |later| step.is_due(&[vec![true; position], vec![later]].concat(), true);
                assert_eq!(is_due(false), is_due(true), "a condition looks at its own step");
            }
        }
    }
    let text = String::from_utf8_lossy(data);
    SessionStep::describing(&text).is_described_apart();
    if let Some(baton) = Baton::decode(&text, "owner") {
        assert!(Baton::decode(&baton.encode("owner"), "owner").is_some(), "a baton as written");
    }
}
