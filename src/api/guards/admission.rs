//! Makes requests wait for the memory budget.
//!
//! A request first waits for the memory of its body and statements, then for that of its work.
//! What can never fit gets 413 at once. Only a wait that takes too long ends with 503.

use std::cell::LazyCell;
use std::sync::Arc;

use super::limits::shorter;
use super::memory::{BODY_COPIES, FILE_BYTES, refusal};
use crate::api::Api;
use crate::api::body::{
    Body, Form, Submission, WEIGHT_FREE, parse_json, parse_text, read_up_to, refuse,
};
use crate::api::encode::reply;
use crate::api::params::Params;
use crate::http::{Client, Reply, Request};
use crate::memory::{self, Job, Patience};

impl Api {
    /// Keeps some of the listener's `connections_max` free of requests for the database.
    pub(crate) fn spare_connections_of(&self, connections_max: usize) {
        self.memory.spare_connections_of(connections_max);
    }

    /// A request waits for its `timeout`, and no longer than its client.
    pub(in crate::api) fn patience(&self, request: &Request<'_>, params: &Params) -> Patience {
        self.patience_of(request.client.clone(), params)
    }

    pub(in crate::api) fn patience_of(&self, client: Client, params: &Params) -> Patience {
        let node = self.node.clone();
        let is_wanted = move || {
            node.end_stalled_read();
            !client.is_gone()
        };
        let time_max = shorter(Some(params.timeout), params.db_timeout).unwrap_or(params.timeout);
        Patience { time_max, is_wanted: Some(Arc::new(is_wanted)) }
    }

    /// Waits for the memory that a request's work begins with.
    pub(in crate::api) fn job(
        &self,
        base: u64,
        request: &Request<'_>,
        params: &Params,
    ) -> Result<Job, Reply> {
        Job::begin(base, self.patience(request, params)).map_err(refusal)
    }

    /// Runs a route that works on whole files. Its own message may not tell why SQLite failed.
    pub(in crate::api) fn on_files(
        &self,
        request: &mut Request<'_>,
        params: &Params,
        is_load: bool,
        answer: impl FnOnce(&mut Request<'_>) -> Reply,
    ) -> Reply {
        let bytes = if is_load { memory::shares().borrowed_by_load() } else { 0 };
        let mut borrowed = self.memory.requests.hold();
        if let Err(short) = borrowed.grow_to(bytes, &self.patience(request, params)) {
            return refusal(short);
        }
        let mut job = match self.job(FILE_BYTES, request, params) {
            Ok(job) => job,
            Err(refusal) => return refusal,
        };
        job.borrow(borrowed);
        let reply = job.run(|| answer(request));
        let has_failed = reply.status >= 400 && !reply.is_of_unknown_outcome();
        job.shortage().filter(|_| has_failed).map_or_else(|| reply::holding(reply, job), refusal)
    }

    /// Reads a whole body of statements, or returns the error response.
    pub(in crate::api) fn body(
        &self,
        request: &mut Request<'_>,
        params: &Params,
    ) -> Result<Body, Reply> {
        let (limits, mut held) = (&self.settings.limits, self.memory.requests.hold());
        let (flagged, covered) = (
            limits.body_bytes_max.min(limits.held_bytes_max),
            held.pool().size_for_one() / BODY_COPIES,
        );
        let way_out = if covered < flagged {
            ": send fewer statements at once, use /db/load, or raise -memory-max"
        } else {
            ": send fewer statements at once, or use /db/load"
        };
        let patience = LazyCell::new({
            let client = request.client.clone();
            move || self.patience_of(client, params)
        });
        let bytes = read_up_to(request, flagged.min(covered), way_out, |length| {
            if length * BODY_COPIES <= WEIGHT_FREE {
                return Ok(());
            }
            held.grow_to(length * BODY_COPIES, &patience).map_err(refusal)
        })?;
        Ok(Body { bytes, held })
    }

    /// Parses the statements in a body, or returns the error response.
    pub(in crate::api) fn parse(
        &self,
        request: &Request<'_>,
        params: &Params,
        body: Body,
        form: Form,
    ) -> Result<Submission, Reply> {
        let is_text = form == Form::JsonOrText
            && request.header("Content-Type").is_some_and(|kind| kind.starts_with("text/plain"));
        let form = if is_text { form } else { Form::Json };
        let body = body.weighed(form, &self.patience(request, params), false)?;
        let parsed =
            if is_text { parse_text(body) } else { parse_json(body, &self.settings.limits) };
        parsed.map_err(|bad| refuse(&bad))
    }
}
