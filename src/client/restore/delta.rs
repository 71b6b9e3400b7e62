//! `restore --delta`: uploads only the pages in which a file differs from the live database.
//!
//! The client fetches checksums of the live database and sends the differing pages (the delta). The
//! leader rebuilds the file from its database and the delta, and refuses the result if a concurrent
//! write has changed a page that the delta relies on. If a delta cannot be used, the client prints
//! the reason and sends the whole file. It sends nothing more after a delta whose outcome is
//! unknown.

use std::io::{self, Read as _};
use std::time::Duration;

use super::upload::{RESTORE_ROUTE, SentUpload, check_accepted, explain, send, transfer};
use crate::client::connection::{Client, ClientCall, TimeoutPolicy};
use crate::client::failure::Failure;
use crate::client::input::CheckedInput;
use crate::client::input::inspect;
use crate::client::session::Session;
use crate::client::signals::interrupt::TempPath;
use crate::engine::check::upload::{GZIP, may_be_file};
use crate::engine::export::delta::{self, Checksums};

/// A second attempt succeeds after a single concurrent write. Continuous writes would make further
/// attempts fail too.
const ATTEMPTS: u32 = 2;

/// A node starts sending its checksums immediately, so this only has to allow for a busy machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Bytes used to detect the file type: the size of a database header.
const START_BYTES: u64 = 100;

/// The HTTP status for a delta that does not match the database.
const CONFLICT: u16 = 409;

const NO_DELTAS: &str = "the server does not support deltas";

/// Why no delta was loaded.
enum DeltaUploadError {
    /// Nothing was changed, and uploading the whole file may succeed. Contains the reason.
    SendWholeFile(String),
    Failed(Failure),
}

/// Loads `source` by a delta, or else uploads all of it. Fails on an error status.
pub(super) fn send_delta(
    session: &mut Session,
    source: &CheckedInput,
) -> Result<SentUpload, Failure> {
    match patch(session, source) {
        Ok(sent) => check_accepted(sent, source),
        Err(DeltaUploadError::SendWholeFile(reason)) => {
            session.terminal.remark(format_args!("{reason}, so the whole file is sent"));
            send(session, RESTORE_ROUTE, source)
        }
        Err(DeltaUploadError::Failed(failure)) => Err(failure),
    }
}

/// Computes a delta and uploads it. Starts again if the database has changed in between.
fn patch(session: &mut Session, source: &CheckedInput) -> Result<SentUpload, DeltaUploadError> {
    let name = &source.name;
    if source.path().is_none() {
        return Err(DeltaUploadError::SendWholeFile(format!("{name} can be read only once")));
    }
    let fall_back =
        |error| DeltaUploadError::SendWholeFile(format!("cannot make a delta of {name} ({error})"));
    let start = source.start(START_BYTES).map_err(fall_back)?;
    if !may_be_file(&start) || start.starts_with(&GZIP) {
        return Err(DeltaUploadError::SendWholeFile(format!("{name} is not a plain SQLite file")));
    }
    for _ in 0..ATTEMPTS {
        let waiting = session.terminal.spinner("comparing");
        let live = checksums(&mut session.client, source)?;
        let Some(spooled) = spool(live, source).map_err(fall_back)? else {
            return Err(DeltaUploadError::SendWholeFile(format!(
                "{name} has nothing in common with the database"
            )));
        };
        drop(waiting);
        let delta = source.with_content(spooled).map_err(DeltaUploadError::Failed)?;
        let sent = transfer(session, "db/patch", &delta).map_err(DeltaUploadError::Failed)?;
        if sent.response.lacks_route() {
            return Err(DeltaUploadError::SendWholeFile(NO_DELTAS.to_owned()));
        }
        if sent.response.status != CONFLICT {
            return Ok(sent);
        }
    }
    Err(DeltaUploadError::SendWholeFile("the database changes while a delta is made".to_owned()))
}

/// Fetches the checksums of the live database.
fn checksums(client: &mut Client, source: &CheckedInput) -> Result<Checksums, DeltaUploadError> {
    let response = client.send(
        ClientCall::get("db/checksums").with_timeout(TimeoutPolicy::Transfer(RESPONSE_TIMEOUT)),
    );
    let response =
        response.map_err(|failure| DeltaUploadError::Failed(explain(failure, source)))?;
    if response.lacks_route() {
        return Err(DeltaUploadError::SendWholeFile(NO_DELTAS.to_owned()));
    }
    if response.status == 401 {
        return Err(DeltaUploadError::SendWholeFile(
            "a delta also needs the permission backup".to_owned(),
        ));
    }
    // Fall back on any error, because a damaged database has no checksums but must be restorable.
    let missing = |reason| {
        DeltaUploadError::SendWholeFile(format!("the server sent no list of checksums ({reason})"))
    };
    let mut response = response.successful().map_err(|failure| missing(failure.text))?;
    Checksums::read(response.reader()).map_err(|error| missing(error.to_string()))
}

/// Writes the delta to a temporary file. Returns `None` if it is no smaller than `source`.
///
/// The delta is not streamed, because computing it during the upload could make the transfer fall
/// below the server's minimum rate.
fn spool(live: Checksums, source: &CheckedInput) -> io::Result<Option<TempPath>> {
    let created = inspect::make_temp_file(&inspect::temp_file_dir());
    let (mut file, spooled) = created.map_err(|failure| io::Error::other(failure.text))?;
    let (new, length) = source.open()?;
    let length = length.expect("only a stream has no length");
    let bytes = io::copy(&mut delta::difference(live, new, length).take(length), &mut file)?;
    Ok((bytes < length).then_some(spooled))
}
