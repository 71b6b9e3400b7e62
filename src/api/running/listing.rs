//! Registers a request in the node's list of running work, so that `/ps` shows it and `/kill` can
//! cancel it. The client of a killed request gets an error, or a reset connection if the response
//! has already begun.

use std::io::{self, Read as _};

use crate::api::call::RouteCall;
use crate::api::encode::reply;
use crate::api::params::RequestOrigin;
use crate::common::http::{Content, Reply, Request};
use crate::common::util::error_code::{QUEUED_HEADER, TAG_HEADER};
use crate::common::util::streams::FnReader;
use crate::engine::running::{ListedWork, QUEUED, WorkClient, WorkKind, WorkPhase};

impl RouteCall<'_, '_> {
    /// Registers the work of an authorised request.
    pub(in crate::api) fn begin_work(&self, kind: WorkKind) -> ListedWork {
        let (user, tag) = (self.api.verified_user(self.request), tag(self.request));
        self.node.work().running().begin_request(kind, WorkClient { user, tag, is_node: false })
    }

    pub(in crate::api) fn begin_write(&self) -> ListedWork {
        let work = self.begin_work(WorkKind::Write);
        if self.is_forwarded_batch() {
            QUEUED.clone_into(&mut work.facts().detail);
        }
        work
    }

    /// Whether the request is a batch of queued writes that a follower has forwarded.
    pub(in crate::api) fn is_forwarded_batch(&self) -> bool {
        self.params.origin == RequestOrigin::Node && self.request.header(QUEUED_HEADER).is_some()
    }

    /// Runs a handler, and keeps the whole request in the list of running work until its response
    /// has been sent.
    pub(in crate::api) fn run_listed(
        &mut self,
        kind: WorkKind,
        run: &dyn Fn(&mut Self) -> Reply,
    ) -> Reply {
        let (work, client) = (self.begin_work(kind), self.request.client.clone());
        if let Some(reason) = work.refusal() {
            return reply::killed(&reason);
        }
        work.facts().detail.clone_from(&self.request.path);
        work.facts().waker = Some(Box::new(move |phase| match phase {
            WorkPhase::Receiving => client.stop_reading(),
            WorkPhase::Sending => client.reset(),
            WorkPhase::Running | WorkPhase::Waiting | WorkPhase::Writing | WorkPhase::Idle => {}
        }));
        let reply = run(self);
        match reply.content {
            Content::Stream { length, mut source } if work.is_open() => {
                work.facts().phase = WorkPhase::Sending;
                let source = Box::new(FnReader(move |buffer: &mut [u8]| {
                    work.refusal()
                        .map_or_else(|| source.read(buffer), |reason| Err(io::Error::other(reason)))
                }));
                Reply { content: Content::Stream { length, source }, ..reply }
            }
            Content::Pushed(_) if work.is_open() => reply::holding(reply, work),
            _ => work.finish().map_or_else(|reason| reply::killed(&reason), |()| reply),
        }
    }
}

/// Returns the tag that the client has attached to the request in order to kill it later.
pub(in crate::api) fn tag(request: &Request<'_>) -> Option<u64> {
    parse_tag(request.header(TAG_HEADER)?)
}

pub(super) fn parse_tag(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}
