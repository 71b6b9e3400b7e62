//! The usual source of a mirror: the leader of the cluster, which computes each delta, and answers
//! long polls with the pages of new log entries.

use std::io::{BufReader, Cursor, Read};
use std::time::{Duration, Instant};

use super::position_file::{PositionFile, TimelinePosition};
use super::source::{BUFFER_BYTES, FollowError, MirrorSource, OpenMirror};
use crate::client::connection::{
    self, CallBody, ClientCall, OpenedBody, ServerResponse, SideEffect, TimeoutPolicy,
};
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::common::util::streams;
use crate::engine::files::lineage::Lineage;
use crate::engine::write::mirror::MirrorPosition;

/// How long one request waits for a change. Between requests, the file is checked and its age is
/// updated.
const WAIT: Duration = Duration::from_secs(10);

/// The longest pause after a failure.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The HTTP status if the log cannot bring the mirror from its position to the current state.
const PRECONDITION_FAILED: u16 = 412;

pub(super) struct ClusterSource;

impl MirrorSource for ClusterSource {
    fn delta(
        &mut self,
        sums: Vec<u8>,
        session: &mut Session,
    ) -> Result<(TimelinePosition, Box<dyn Read>), Failure> {
        let (length, sums) = (sums.len() as u64, std::rc::Rc::<[u8]>::from(sums));
        let mut open = || Ok::<OpenedBody, _>((Box::new(Cursor::new(sums.clone())), Some(length)));
        let timeout_policy = TimeoutPolicy::Transfer(session.client.settings().timeout);
        let call = ClientCall::post("db/mirror", CallBody::Stream(&mut open), SideEffect::None)
            .with_timeout(timeout_policy);
        let mut response = check_response(session.client.send(call)?)?;
        let at = MirrorPosition::read(&mut response.reader());
        let at = at.map_err(|error| connection::cut_short(SideEffect::None, &error))?;
        let state = state_of(at, &response);
        Ok((state, Box::new(streams::from_fn(move |buffer| response.reader().read(buffer)))))
    }

    fn follow(
        &mut self,
        OpenMirror { file, position: at, .. }: &mut OpenMirror,
        position_file: &mut PositionFile,
        session: &mut Session,
    ) -> Result<Option<Instant>, FollowError> {
        let target = &format!("db/mirror?watch={}s", WAIT.as_secs());
        let headers = &[("If-Match", format!("\"{}\"", at.text()))];
        let call = ClientCall::get(target).with_timeout(TimeoutPolicy::Transfer(2 * WAIT));
        let response = session.client.send(call.with_headers(headers))?;
        if response.status == PRECONDITION_FAILED {
            return Err(FollowError::NeedsComparison);
        }
        let (received_at, mut response) = (Instant::now(), check_response(response)?);
        position_file.advance(&state_of(*at, &response))?;
        let followed =
            file.follow(at, &mut BufReader::with_capacity(BUFFER_BYTES, response.reader()));
        position_file.advance(&state_of(*at, &response))?;
        Ok(followed.map_err(FollowError::File)?.then_some(received_at))
    }

    fn prepare_retry(&mut self, failure: &Failure, session: &mut Session) -> Option<Duration> {
        session.client.next_node();
        failure.is_retryable().then_some(PAUSE_MAX)
    }

    fn is_cluster(&self) -> bool {
        true
    }
}

fn state_of(position: MirrorPosition, response: &ServerResponse) -> TimelinePosition {
    TimelinePosition::new(position, response.header("ETag").and_then(Lineage::in_etag))
}

/// Fails on an error status, and marks server errors as retryable.
fn check_response(response: ServerResponse) -> Result<ServerResponse, Failure> {
    // Every server error is worth a retry, because the next attempt may reach another leader.
    let status = (response.status >= 500).then_some(Status::NotReady);
    response
        .successful()
        .map_err(|error| Failure { status: status.unwrap_or(error.status), ..error })
}
