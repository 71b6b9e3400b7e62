//! Lists and kills this node's running work on behalf of a user, for `/ps` and `/kill`.
//!
//! A node checks the user's credentials itself, even if the request comes from another member
//! through `/node/work`. A user without the permission `kill` has access only to their own work and
//! to anonymous work.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::messages::WorkRow;
use crate::api::Api;
use crate::api::encode::reply;
use crate::common::auth::{Credentials, KILL, OWN_WORK, Verdict};
use crate::common::findings::{Finding, FindingKind};
use crate::common::http::{Reply, Request};
use crate::common::os;
use crate::engine::running::{KillOutcome, RunningWork, WorkId, WorkPhase};

/// Work that has blocked writes for this long is reported by `doctor`. No ordinary write takes
/// nearly as long.
const BLOCKING_MAX: Duration = Duration::from_secs(2);

/// The request body of `/node/work`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum WorkRequest {
    List,
    Kill(String),
    KillTag(u64),
}

/// The response body of `/node/work`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct WorkResponse {
    pub(super) work: Vec<WorkRow>,
    /// A sentence that describes the work that is blocking writes, if any.
    pub(super) in_the_way: Option<String>,
    /// The result of a kill. `None` if the id or the tag does not belong to this node.
    pub(super) outcome: Option<KillOutcome>,
}

/// The work that a caller may see and kill.
pub(super) enum WorkAccess {
    All,
    /// Only the work of the user with this name, and anonymous work.
    Own(Option<String>),
}

impl WorkAccess {
    fn covers(&self, work: &RunningWork) -> bool {
        let Self::Own(user) = self else { return true };
        let client = &work.facts().client;
        !client.is_node && (client.user.is_none() || client.user == *user)
    }
}

impl Api {
    /// Handles `/node/work`, which carries the credentials of the original client.
    pub(crate) fn answer_work(&self, query: &Value, request: &Request<'_>) -> Reply {
        let Ok(query) = WorkRequest::deserialize(query) else { return reply::empty(400) };
        match self.authorize(request, OWN_WORK).map(|()| self.work_access(request)) {
            Ok(access) => {
                reply::bytes(json!(self.handle_work_request(&query, &access)).to_string().into())
            }
            Err(refusal) => refusal,
        }
    }

    /// Returns the work to which the user of an authorised request has access.
    pub(super) fn work_access(&self, request: &Request<'_>) -> WorkAccess {
        let credentials = Credentials::read(request.headers_named("Authorization"));
        if self.all_users.check(&credentials, request.peer.ip(), KILL) == Verdict::Allowed {
            WorkAccess::All
        } else {
            WorkAccess::Own(self.verified_user(request))
        }
    }

    pub(super) fn handle_work_request(
        &self,
        query: &WorkRequest,
        access: &WorkAccess,
    ) -> WorkResponse {
        let (list, mut response) = (self.node.running(), WorkResponse::default());
        let (mut all, blocker, node) = (list.all(), list.blocker(), self.node.cluster().id);
        let describe = |work: &RunningWork| {
            describe(
                work,
                &node,
                blocker.as_ref().is_some_and(|blocker| blocker.work.id == work.id),
            )
        };
        match query {
            WorkRequest::List => {
                all.retain(|work| access.covers(work));
                response.work = all.iter().map(|work| describe(work)).collect();
                response.in_the_way = blocker.map(|blocker| blocker.sentence());
                return response;
            }
            WorkRequest::Kill(id) => {
                let id = WorkId::parse(id).filter(|id| id.list == list.name());
                all.retain(|work| Some(work.id) == id);
                response.outcome = id.map(|_| KillOutcome::Over);
            }
            WorkRequest::KillTag(tag) => all.retain(|work| work.facts().client.tag == Some(*tag)),
        }
        for work in all {
            let described = describe(&work);
            let outcome =
                if access.covers(&work) { self.node.kill(&work) } else { KillOutcome::Forbidden };
            if outcome == KillOutcome::Killed {
                log::info!("{}", work.refusal().unwrap_or_default());
                response.work.push(described);
            }
            // If several pieces of work have the tag, the first variant of `KillOutcome` among
            // their outcomes wins.
            response.outcome = response.outcome.into_iter().chain([outcome]).min();
        }
        response
    }

    /// Returns a finding for `doctor` if some work has been blocking writes for a long time. An
    /// idle transaction is not reported while no other write is waiting for it.
    pub(in crate::api) fn blocked_writes(&self) -> Option<Finding> {
        let blocker =
            self.node.running().blocker().filter(|blocker| blocker.time >= BLOCKING_MAX)?;
        let is_harmless = blocker.waiting == 0 && blocker.work.facts().phase != WorkPhase::Writing;
        let fix = format!("wait for it, or roll it back: {}", blocker.advice());
        (blocker.work.is_open() && !is_harmless)
            .then(|| Finding::new(FindingKind::WritesHeldUp, &blocker.text(), &fix))
    }
}

fn describe(work: &RunningWork, node: &str, blocks_writes: bool) -> WorkRow {
    let (state, sql) = (work.state(), work.sql());
    let facts = work.facts();
    WorkRow {
        id: work.id.to_string(),
        node: node.to_owned(),
        user: facts.client.user.clone(),
        age_ms: os::milliseconds(os::since(work.began)),
        kind: facts.kind.name().to_owned(),
        state: state.to_owned(),
        blocks_writes,
        sql,
        detail: facts.detail.clone(),
        others: Map::new(),
    }
}
