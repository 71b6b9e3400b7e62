//! Handles requests on the Raft address.
//!
//! Raft messages go to the transport, and small JSON requests ("questions") go to the node.
//! Forwarded client requests never get here. Every request needs the cluster's secret, if one is
//! set. If this node has users, a membership change also needs a permission. Adding a voter or
//! replica needs the matching join permission. Removing one needs that permission or `remove`.

use std::io::Read as _;
use std::sync::Arc;

use serde_json::Value;

use super::setup::Desk;
use crate::api;
use crate::auth::{Credentials, Needed, Permission, Users, Verdict};
use crate::backup;
use crate::cdc;
use crate::http;
use crate::node::{self, Reach};
use crate::stats::{self, Stat};
use crate::storage::outbox::Outbox;
use crate::transport::{self, Inbound};

/// Size limit of a JSON request. A membership of 1,000 nodes needs a tenth of it.
const QUESTION_BYTES_MAX: u64 = 1 << 20;

const VOTERS: &[Permission] = &[Permission::Join];
const REPLICAS: &[Permission] =
    &[Permission::Join, Permission::JoinReadOnly, Permission::JoinReadReplica];
const LEAVING_VOTER: &[Permission] = &[Permission::Join, Permission::Remove];
const LEAVING_REPLICA: &[Permission] =
    &[Permission::Join, Permission::JoinReadOnly, Permission::JoinReadReplica, Permission::Remove];

/// The handler for all requests on the Raft address except forwarded ones.
pub(super) struct Nodes {
    pub(super) inbound: Arc<Inbound>,
    pub(super) neighbours: Arc<node::Neighbours>,
    pub(super) api: Arc<api::Api>,
    pub(super) users: Option<Arc<Users>>,
    pub(super) backups: Backups,
    pub(super) outbox: Option<Arc<Outbox>>,
    pub(super) desk: Option<Arc<Desk>>,
}

/// This node's backup status and catalogue.
pub(super) struct Backups {
    pub(super) board: Option<backup::Board>,
    pub(super) keeper: backup::Keeper,
}

/// Lets the backup thread reach the other nodes.
pub(super) struct Others {
    pub(super) node: node::Handle,
    pub(super) api: Arc<api::Api>,
}

impl backup::Peers for Others {
    fn others(&self) -> Vec<String> {
        let cluster = self.node.cluster();
        let others = cluster.members.into_iter().filter(|(id, _)| *id != cluster.id);
        others.map(|(_, member)| member.raft_address).collect()
    }

    fn ask(&self, address: &str, question: &Value) -> Result<Value, String> {
        self.api.ask_node(address, "backups", question)
    }
}

/// Headers that browsers send and nodes do not.
const OF_BROWSERS: [&str; 2] = ["Origin", "Sec-Fetch-Site"];

/// Marks each response as coming from the Raft address. Also rejects browsers, because a web site
/// could make a local browser pose as a node.
pub(super) struct Marked<H> {
    pub(super) inner: H,
    /// Allowed host names. Checked only for GET and HEAD, where browsers may not identify
    /// themselves. Other methods are exempt, because a node may be configured to join under any
    /// name.
    pub(super) hosts: api::Hosts,
}

impl<H: http::Handler> http::Handler for Marked<H> {
    fn answer(&self, request: &mut http::Request<'_>) -> http::Reply {
        let fetches = matches!(request.method, http::Method::Get | http::Method::Head);
        let is_browser = OF_BROWSERS.iter().any(|name| request.header(name).is_some());
        if fetches && !self.hosts.admit(request) {
            return transport::marked(text(403, api::REFUSAL_OF_HOST));
        }
        transport::marked(if is_browser {
            text(403, "this address is for other nodes, and not for browsers")
        } else {
            self.inner.answer(request)
        })
    }
}

impl http::Handler for Nodes {
    fn answer(&self, request: &mut http::Request<'_>) -> http::Reply {
        match request.path.strip_prefix("/node/").map(str::to_owned) {
            Some(name) => self.answer_question(&name, request),
            None => self.inbound.answer(request),
        }
    }
}

impl Nodes {
    fn answer_question(&self, name: &str, request: &mut http::Request<'_>) -> http::Reply {
        if !self.neighbours.admits(request.header(transport::SECRET_HEADER)) {
            return text(403, "the secret of this cluster (-cluster-secret) does not match");
        }
        let mut body = Vec::new();
        let read = request.body.by_ref().take(QUESTION_BYTES_MAX + 1).read_to_end(&mut body);
        let question = serde_json::from_slice(&body);
        match (read, question) {
            (Ok(count), Ok(question)) if count as u64 <= QUESTION_BYTES_MAX => {
                count_question(name);
                if let Some(refusal) = self.refusal(name, &question, request) {
                    return refusal;
                }
                let answer = match name {
                    "backups" => {
                        let Backups { board, keeper } = &self.backups;
                        Ok(backup::answer(board.as_ref(), keeper, &question))
                    }
                    "cdc" => cdc::answer(self.outbox.as_deref(), &question)
                        .map_err(|error| error.to_string()),
                    "token" if let Some(desk) = &self.desk => {
                        desk.exchange(&question).map_err(|error| error.to_string())
                    }
                    "overview" => Ok(self.api.own_report()),
                    _ => self.neighbours.answer(name, &question),
                };
                match answer {
                    Ok(mut answer) => {
                        if let (Some(all), "info") = (answer.as_object_mut(), name)
                            && let Value::Object(more) = self.api.node_info()
                        {
                            all.extend(more);
                            stats::add(Stat::InfoResponses, 1);
                        }
                        let headers = vec![("Content-Type", "application/json".into())];
                        let content = http::Content::Bytes(answer.to_string().into_bytes());
                        http::Reply { status: 200, headers, content }
                    }
                    Err(why) => text(409, &why),
                }
            }
            _ => text(400, "the request body is too large or not JSON"),
        }
    }
}

impl Nodes {
    /// Returns an error response unless the caller is authorised for this request.
    fn refusal(
        &self,
        name: &str,
        question: &Value,
        request: &http::Request<'_>,
    ) -> Option<http::Reply> {
        let users = self.users.as_ref()?;
        let (needed, words) = match self.neighbours.reach(name, question) {
            Reach::Nobody => return None,
            Reach::Replicas => (REPLICAS, "join-read-only (or join)"),
            Reach::Voters => (VOTERS, "join"),
            Reach::LeavingReplica => (LEAVING_REPLICA, "join-read-only (or join, or remove)"),
            Reach::LeavingVoter => (LEAVING_VOTER, "join (or remove)"),
        };
        let caller = Credentials::read(request.headers_named("Authorization"));
        match users.check(&caller, request.peer.ip(), Needed::OneOf(needed)) {
            Verdict::Allowed => None,
            Verdict::Refused => Some(text(
                401,
                &format!(
                    "not authorized: this takes a user with the permission {words} in the file of \
                     users here; -join-as names one"
                ),
            )),
            Verdict::Busy(why) => Some(text(503, why)),
            Verdict::Closed(_) => Some(text(
                429,
                "too many wrong passwords have come from this address: try again later",
            )),
        }
    }
}

fn count_question(question: &str) {
    let stat = match question {
        "join" | "greet" => Stat::JoinRequests,
        "notify" => Stat::NotifyRequests,
        "leave" => Stat::RemoveRequests,
        "info" => Stat::InfoRequests,
        "cdc" => Stat::CdcRequests,
        _ => return,
    };
    stats::add(stat, 1);
}

pub(super) fn text(status: u16, text: &str) -> http::Reply {
    let content = http::Content::Bytes(format!("{text}\n").into_bytes());
    let headers = vec![("Content-Type", "text/plain; charset=utf-8".into())];
    http::Reply { status, headers, content }
}
