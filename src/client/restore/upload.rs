//! Streams a file to the server and interprets the response.
//!
//! A server applies a whole file or nothing, so a partial upload changes nothing. If the response
//! to a complete upload is lost, the outcome is reported as unknown and the file is not resent.

use std::cell::RefCell;
use std::io::{self, Read as _};
use std::rc::Rc;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::dump;
use super::stored_settings::{SettingsOptions, SettingsPlan};
use crate::client::connection::{
    CallBody, ClientCall, OpenedBody, ServerResponse, SideEffect, TimeoutPolicy,
};
use crate::client::failure::{Failure, Status};
use crate::client::input::CheckedInput;
use crate::client::sender::results::{ResponseBody, StatementReply};
use crate::client::session::Session;
use crate::client::terminal::{Terminal, print_error};
use crate::common::util::error_code::{ErrorCode, WARNING_HEADER};
use crate::common::util::streams;
use crate::engine::check::upload::Kind;

/// Maximum time for a server to check a file and replicate it to a quorum. A terabyte takes some
/// hours on a slow disk.
pub(in crate::client) const LOAD_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// The route for a restore. The leader refuses SQL text if the database has tables when the text is
/// about to run.
pub(in crate::client) const RESTORE_ROUTE: &str = "db/load?no_append";

/// Like [`RESTORE_ROUTE`], but makes the history record the file name of `source`.
pub(super) fn named_restore_route(source: &CheckedInput) -> String {
    let name = source.name.rsplit('/').next().unwrap_or_default();
    format!("{RESTORE_ROUTE}&name={}", utf8_percent_encode(name, NON_ALPHANUMERIC))
}

/// An upload to which the server has responded.
pub(in crate::client) struct SentUpload {
    pub(in crate::client) response: ServerResponse,
    /// Bytes sent.
    pub(super) bytes: u64,
}

/// Uploads `source` to `route` and fails on an error status. A failed statement is left to the
/// caller, who finds it in the results.
pub(in crate::client) fn send(
    session: &mut Session,
    route: &str,
    source: &CheckedInput,
) -> Result<SentUpload, Failure> {
    check_accepted(transfer(session, route, source)?, source)
}

/// Fails if the server refused the upload of `source`.
pub(in crate::client) fn check_accepted(
    sent: SentUpload,
    source: &CheckedInput,
) -> Result<SentUpload, Failure> {
    let response = check_status(sent.response).map_err(|failure| explain(failure, source))?;
    // rqlite accepts an empty body as empty SQL, but it suggests a broken pipeline.
    if sent.bytes == 0 {
        return Err(explain(Failure::bad_file("it is empty, nothing was changed"), source));
    }
    Ok(SentUpload { response, ..sent })
}

/// Uploads `source`. The caller must check the response status.
pub(in crate::client) fn transfer(
    session: &mut Session,
    route: &str,
    source: &CheckedInput,
) -> Result<SentUpload, Failure> {
    let load_parameters = match session.load_parameters.clone() {
        Some(chosen) => chosen,
        None => {
            SettingsPlan::for_file(&source.provenance, SettingsOptions::DEFAULT, session)?
                .load_parameters
        }
    };
    let Session { client, terminal, .. } = session;
    let tally = Rc::<RefCell<UploadReadState>>::default();
    let mut open = || {
        let body = source.open()?;
        // Reset the counts, because a retry opens the body again.
        tally.take();
        Ok(with_progress(body, Rc::clone(&tally), *terminal))
    };
    // The lineage: the earlier database states that the backup descends from.
    let origin = (!source.origin.is_empty()).then(|| format!("origin={}", source.origin));
    let target = load_parameters.iter().chain(&origin).fold(route.to_owned(), |target, next| {
        format!("{target}{}{next}", if target.contains('?') { '&' } else { '?' })
    });
    let call = ClientCall::post(&target, CallBody::Stream(&mut open), SideEffect::Some);
    let sent = client.send(call.with_timeout(TimeoutPolicy::Transfer(LOAD_TIMEOUT)));
    let UploadReadState { bytes, read_error } = tally.take();
    // A partial upload was not applied, regardless of the response.
    if let Some(error) = read_error {
        return Err(source.unreadable(&error));
    }
    let response = sent.map_err(|failure| explain(failure, source))?;
    if response.error_code() == Some(ErrorCode::HasTables) {
        return Err(dump::has_tables(source, client.settings()));
    }
    for warning in response.header_values(WARNING_HEADER) {
        // The warning ends with a command, so append the user's connection options to it.
        print_error(client.settings().aim_sentence(warning));
    }
    Ok(SentUpload { response, bytes })
}

/// Parses the response and returns the changes made by SQL text.
pub(super) fn parse_response(
    sent: SentUpload,
    source: &CheckedInput,
    kind: Option<Kind>,
) -> Result<Value, Failure> {
    let received = ResponseBody::from_success(sent.response, SideEffect::Some);
    let received = received.map_err(|failure| explain(failure, source))?;
    let results = received.results().map_err(|failure| explain(failure, source))?;
    let mut written = Value::Null;
    for outcome in &results.results {
        match outcome {
            StatementReply::Failed(error) => {
                let is_database = kind == Some(Kind::Database);
                let status = if is_database { Status::BadFile } else { Status::Refused };
                let text = format!("{}: {error}; nothing of it was kept", source.name);
                return Err(Failure::new(status, text));
            }
            StatementReply::WriteCounts(done) if done.rows_affected.is_some() => {
                written = json!({
                    "last_insert_id": done.last_insert_id,
                    "rows_affected": done.rows_affected,
                });
            }
            StatementReply::WriteCounts(_) | StatementReply::Rows(_) => {}
        }
    }
    Ok(written)
}

/// Extends the message of a failure with its consequences for the database.
pub(super) fn explain(failure: Failure, source: &CheckedInput) -> Failure {
    let (status, text) = (failure.status, failure.text);
    let text = match status {
        Status::BadFile => format!("{}: {text}", source.name),
        Status::Unreachable => format!("{text}; nothing was changed"),
        Status::Unknown => format!("{text}; compare it with \"quorlite restore --dry-run FILE\""),
        _ => text,
    };
    Failure::new(status, text)
}

/// Converts an error status into a failure, distinguishing a bad file from other refusals.
fn check_status(response: ServerResponse) -> Result<ServerResponse, Failure> {
    let code = response.status;
    if response.error_code() == Some(ErrorCode::ScriptFailed) {
        return Ok(response);
    }
    let is_from_node = response.header("x-rqlite-version").is_some();
    response.successful().map_err(|failure| {
        match (code, failure.text.as_str()) {
            // The file is valid, and a node with more memory would accept it.
            (413, _) if failure.code == Some(ErrorCode::MemoryLimit) => failure,
            (413, text) if !is_from_node => Failure::refused(format!(
                "a proxy in front of the node refuses an upload of this size ({text}); nothing was \
                 changed. Raise its limit (in nginx: client_max_body_size), or connect to the node \
                 directly"
            )),
            (400 | 413 | 415 | 422, _) if failure.status == Status::Refused => {
                Failure::bad_file(failure.text)
            }
            // `/boot` returns these for a very short file and on a cluster.
            (503, "EOF") => Failure::bad_file("the file is too short for a database"),
            (503, "not single-node") => {
                Failure::refused("not single-node: on a cluster use \"quorlite restore\"")
            }
            _ => failure,
        }
    })
}

/// The progress and the error of reading the local file during an upload.
#[derive(Default)]
struct UploadReadState {
    bytes: u64,
    /// A local read error, to distinguish it from a network error.
    read_error: Option<io::Error>,
}

/// Wraps a request body so that it shows a progress bar, and then a spinner while the server works.
fn with_progress(
    (mut reader, length): OpenedBody,
    tally: Rc<RefCell<UploadReadState>>,
    terminal: Terminal,
) -> OpenedBody {
    let (mut progress, mut waiting) = (Some(terminal.progress("sending", length)), None);
    let body = streams::from_fn(move |buffer| {
        let UploadReadState { bytes, read_error } = &mut *tally.borrow_mut();
        let count = reader.read(buffer).map_err(|error| streams::save_error(error, read_error))?;
        if count == 0 && !buffer.is_empty() && length > Some(*bytes) {
            let short = io::Error::new(io::ErrorKind::UnexpectedEof, "it has become shorter");
            return Err(streams::save_error(short, read_error));
        }
        progress.as_ref().inspect(|progress| progress.add(count as u64));
        *bytes += count as u64;
        if count == 0 || length == Some(*bytes) {
            drop(progress.take());
            waiting.get_or_insert_with(|| terminal.spinner("the server checks it"));
        }
        Ok(count)
    });
    (Box::new(body), length)
}
