//! Requests a historical state (the database at an earlier point in time) from the cluster, which
//! serves it from its undo log or from its archive.
//!
//! A server that does not support the `at` and `before` parameters ignores them and responds with
//! current data. A response is therefore accepted only if a header identifies the historical state.

use std::path::{Path, PathBuf};

use jiff::Timestamp;

use super::files::temp_dir_in;
use crate::client::connection::{Client, ClientCall, ServerResponse, TimeoutPolicy};
use crate::client::failure::{Failure, Status};
use crate::client::input::inspect;
use crate::client::input::local::{self, LocalDatabase, OnBrokenIndex, RESPONSE_TIMEOUT};
use crate::client::session::Session;
use crate::client::signals::interrupt::TempPath;
use crate::common::os::fs;
use crate::engine::files::lineage::{self, Lineage};
use crate::recovery::restore::{
    MOMENT_HEADER, Moment, Point, RestorePurpose, SourceSettings, local_time,
};

/// An example of a timestamp in a node's messages. Only its length is used.
const TIME_SAMPLE: &str = "2026-12-18 10:42:00.000+01:00";

/// A historical state that the cluster can serve.
pub(in crate::client) struct NodeState {
    /// The last entry that the state includes, and its time.
    pub(in crate::client) point: Point,
    /// The name of the cluster's timeline (line of history) in an archive that this client can read
    /// itself.
    pub(super) timeline: Option<String>,
    /// The states that earlier restores had loaded into this state. Restoring this state makes them
    /// ancestors again.
    pub(super) sources: Lineage,
    /// The cluster's present settings.
    pub(in crate::client) settings: SourceSettings,
}

impl NodeState {
    /// Resolves `moment` to a log entry on the cluster. With a `timeline`, the client can read the
    /// archive itself, so the node is told not to.
    pub(super) fn find(
        moment: Moment,
        timeline: Option<&str>,
        session: &mut Session,
    ) -> Result<Self, Failure> {
        let _waiting = session.terminal.spinner("searching the node's undo log");
        let target = format!("db/backup?{}", parameters(moment, timeline));
        let client = &mut session.client;
        let mut response = client.send(ClientCall { method: "HEAD", ..transfer(&target) })?;
        // A response to HEAD has no body, so repeat the request with GET to obtain the reason.
        if response.status != 200 && !response.lacks_route() {
            response = client.send(transfer(&target))?;
        }
        let (point, response) = check_response(response, client)?;
        let sources = Lineage::parse(response.header(lineage::HEADER).unwrap_or_default());
        let settings = SourceSettings::from_header(response.header(SourceSettings::HEADER));
        Ok(Self { point, timeline: timeline.map(str::to_owned), sources, settings })
    }

    /// Identifies this state by its entry, which does not depend on any clock.
    pub(super) fn moment(&self) -> Moment {
        Moment::Before(self.point.entry.saturating_add(1))
    }

    /// Returns the query parameters that request this state.
    pub(in crate::client) fn parameters(&self) -> String {
        parameters(self.moment(), self.timeline.as_deref())
    }

    /// Sends a request that contains [`Self::parameters`], and fails unless the response is for
    /// this state.
    pub(in crate::client) fn send(
        &self,
        call: ClientCall<'_>,
        client: &mut Client,
    ) -> Result<ServerResponse, Failure> {
        let (point, response) = check_response(client.send(call)?, client)?;
        if point.entry == self.point.entry { Ok(response) } else { Err(Failure::not_of_this_api()) }
    }

    /// Downloads the state into a temporary file in `dir`.
    pub(super) fn download(
        &self,
        dir: &Path,
        session: &mut Session,
    ) -> Result<LocalDatabase, Failure> {
        let target = format!("db/backup?{}", self.parameters());
        let response = self.send(transfer(&target), &mut session.client)?;
        LocalDatabase::received(response, &self.point.to_string(), dir, session.terminal)
    }

    /// Downloads and verifies the state. Returns its file and the temporary directory that holds
    /// it.
    pub(super) fn build(
        &self,
        dir: &Path,
        purpose: RestorePurpose,
        on_broken_index: OnBrokenIndex,
        session: &mut Session,
    ) -> Result<(PathBuf, TempPath), Failure> {
        let (path, temp_dir) = temp_dir_in(dir)?;
        let (copy, file) = (self.download(&path, session)?, path.join("state.db"));
        let inspect::VerifiedFile { contents, temp_files: _reindexed, .. } =
            if purpose == RestorePurpose::Unverified {
                inspect::check_header(&copy.name, &copy.path, session.terminal)?
            } else {
                local::check_reindexed(&copy.name, &copy.path, on_broken_index, session.terminal)?
            };
        // Fall back to copying, because a reindexed database may be on another disk.
        fs::rename(&contents, &file)
            .or_else(|_| fs::copy(&contents, &file).map(drop))
            .and_then(|()| crate::common::disk::durable::sync_file(&file))
            .map_err(|error| Failure::unwritable(&file, &error))?;
        Ok((file, temp_dir))
    }
}

/// Formats the query parameters. Times are sent in UTC, because the node may be in another time
/// zone.
fn parameters(moment: Moment, timeline: Option<&str>) -> String {
    let source = if timeline.is_some() { "&no_archive" } else { "" };
    match moment {
        Moment::Latest => format!("at=latest{source}"),
        Moment::At(time) => {
            format!("at={}{source}", Timestamp::from_millisecond(time).unwrap_or_default())
        }
        Moment::Before(entry) => format!("before={entry}{source}"),
    }
}

fn transfer(target: &str) -> ClientCall<'_> {
    ClientCall::get(target).with_timeout(TimeoutPolicy::Transfer(RESPONSE_TIMEOUT))
}

/// Checks a response, and returns it with the historical state that its header identifies.
fn check_response(
    response: ServerResponse,
    client: &Client,
) -> Result<(Point, ServerResponse), Failure> {
    let unsupported = || {
        Failure::usage(format!(
            "{} does not support time travel, because it is not quorlited. Specify the \
             -auto-backup file with --from",
            client.node()
        ))
    };
    if response.lacks_route() {
        return Err(unsupported());
    }
    // Report a missing point in time as a usage error, as when the client reads an archive itself.
    let is_missing = matches!(response.status, 400 | 409);
    let response = response.successful().map_err(|failure| {
        let status = if is_missing { Status::Usage } else { failure.status };
        let mut text = translate_message(&failure.text);
        if status == Status::Unauthorised {
            text += ". Time travel needs the permission backup, and a query of it also needs query";
        }
        Failure::new(status, text)
    })?;
    let point =
        response.header(MOMENT_HEADER).and_then(Point::from_header).ok_or_else(unsupported)?;
    Ok((point, response))
}

/// Rewrites a node's message with the options and the time zone of this client.
fn translate_message(text: &str) -> String {
    let mut message = text.replace(" before=", " --before ").replace(" at=", " --at ");
    for part in (0..text.len()).filter_map(|at| text.get(at..at + TIME_SAMPLE.len())) {
        if let Ok(time) = part.parse::<Timestamp>() {
            message = message.replace(part, &local_time(time.as_millisecond()));
        }
    }
    message
}
