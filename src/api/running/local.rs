//! Lists and kills this node's running work on behalf of a user, for `/ps` and `/kill`.
//!
//! A node checks the user's credentials itself, even if the request comes from another member
//! through `/node/work`. A user without the permission `kill` has access only to their own work and
//! to anonymous work.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Map;

use super::messages::WorkRow;
use crate::common::auth::{Credentials, KILL, Users, Verdict};
use crate::common::findings::{Finding, FindingKind};
use crate::common::http::Request;
use crate::common::os;
use crate::engine::running::{KillCause, KillOutcome, RunningWork, WorkId, WorkPhase};
use crate::node::{Handle, WorkControl};

/// Work that has blocked writes for this long is reported by `doctor`. No ordinary write takes
/// nearly as long.
const BLOCKING_MAX: Duration = Duration::from_secs(2);

/// The request body of `/node/work`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::api) enum WorkRequest {
    List,
    Kill(String),
    KillTag(u64),
}

/// The response body of `/node/work`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::api) struct WorkResponse {
    pub(super) work: Vec<WorkRow>,
    /// A sentence that describes the work that is blocking writes, if any.
    pub(super) in_the_way: Option<String>,
    /// The result of a kill. `None` if the id or the tag does not belong to this node.
    pub(super) outcome: Option<KillOutcome>,
}

/// The work that a caller may see and kill.
pub(in crate::api) enum WorkAccess {
    All,
    /// Only the work of the user with this name, and anonymous work.
    Own(Option<String>),
}

impl WorkAccess {
    /// Returns the work to which the user of an authorised request has access.
    pub(in crate::api) fn new(users: &Users, request: &Request<'_>) -> Self {
        let credentials = Credentials::read(request.headers_named("Authorization"));
        if users.check(&credentials, request.peer.ip(), KILL) == Verdict::Allowed {
            Self::All
        } else {
            Self::Own(users.name_of(&credentials))
        }
    }

    fn covers(&self, work: &RunningWork) -> bool {
        let Self::Own(user) = self else { return true };
        let client = &work.facts().client;
        !client.is_node && (client.user.is_none() || client.user == *user)
    }
}

impl WorkRequest {
    /// Lists or kills the work of `node`, as far as `access` covers it.
    pub(in crate::api) fn run(&self, node: &Handle, access: &WorkAccess) -> WorkResponse {
        let (list, mut response) = (node.work().running(), WorkResponse::default());
        let (mut all, blocker, node_id) = (list.all(), list.blocker(), node.raft().cluster().id);
        let describe = |work: &RunningWork| {
            describe(
                work,
                &node_id,
                blocker.as_ref().is_some_and(|blocker| blocker.work.id == work.id),
            )
        };
        match self {
            Self::List => {
                all.retain(|work| access.covers(work));
                response.work = all.iter().map(|work| describe(work)).collect();
                response.in_the_way = blocker.map(|blocker| blocker.sentence());
                return response;
            }
            Self::Kill(id) => {
                let id = WorkId::parse(id).filter(|id| id.list == list.name());
                all.retain(|work| Some(work.id) == id);
                response.outcome = id.map(|_| KillOutcome::Over);
            }
            Self::KillTag(tag) => all.retain(|work| work.facts().client.tag == Some(*tag)),
        }
        for work in all {
            let described = describe(&work);
            let outcome = if access.covers(&work) {
                node.work().kill(&work, KillCause::Request)
            } else {
                KillOutcome::Forbidden
            };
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
}

/// Returns a finding for `doctor` if some work has been blocking writes for a long time. An
/// idle transaction is not reported while no other write is waiting for it.
pub(in crate::api) fn blocked_writes(work: &WorkControl) -> Option<Finding> {
    let blocker = work.running().blocker().filter(|blocker| blocker.time >= BLOCKING_MAX)?;
    let is_harmless = blocker.waiting == 0 && blocker.work.facts().phase != WorkPhase::Writing;
    let fix = format!("wait for it, or roll it back: {}", blocker.advice());
    (blocker.work.is_open() && !is_harmless)
        .then(|| Finding::new(FindingKind::WritesHeldUp, &blocker.text(), &fix))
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
