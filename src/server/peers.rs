//! Serves the Raft address, on which nodes call each other.
//!
//! There are three kinds of request. Raft messages go to the transport. Small JSON calls to
//! `/node/NAME`, called *questions*, are dispatched by `PeerHandler`. Client requests that a
//! follower has forwarded go to the API.
//!
//! `peer_access` decides what a caller may do, before any of them is handled.

use std::error::Error;
use std::sync::Arc;

use serde_json::Value;

use super::components::Components;
use super::error::{ServerError, to_error};
use super::peer_access::{PeerAccess, PeerTrust, Refusal, unrecognised};
use super::settings;
use super::setup::SetupHandler;
use crate::api;
use crate::api::forward::Gate;
use crate::common::config::Config;
use crate::common::http::{Content, Handler, Listener, Method, Reply, Request, Server};
use crate::common::stats::{self, Stat};
use crate::common::util::streams;
use crate::integrations::cdc;
use crate::node::{self, Node};
use crate::recovery::backup;
use crate::replication::transport::{self, Inbound, SHARED_KEY_HEADER};

/// Size limit of a JSON request. A membership of 1,000 nodes needs a tenth of it.
const QUESTION_BYTES_MAX: u64 = 1 << 20;

/// Starts serving the Raft address: other nodes' own requests, and those they forward for clients.
/// Also returns the gate that counts the forwarded requests.
pub(super) fn serve(
    listener: Listener,
    config: &Config,
    components: &Components,
    node: &Node,
    api: &Arc<api::Api>,
    setup_api: Option<Arc<SetupHandler>>,
) -> Result<(Server, Arc<Gate>), ServerError> {
    api.process.count_nodes(listener.tally());
    config.users.join_as.iter().for_each(|name| api.settings_queries.set_join_user(name));
    let access = Arc::new(PeerAccess::new(config, components, node, api));
    api.settings_queries.set_verifies_nodes(access.verifies_certificates);
    api.process.set_finding_source(super::risks::source(config, components, Arc::clone(&access)));
    let gate = Arc::new(Gate::new(Arc::clone(api), node.inbound()));
    let inner = PeerHandler {
        access,
        gate: Arc::clone(&gate),
        inbound: node.inbound(),
        neighbours: node.neighbours(),
        api: Arc::clone(api),
        backups: components.backups.handle.clone(),
        local_catalogue: backup::LocalCatalogue::new(&config.folder),
        node: node.handle(),
        setup_api,
    };
    let guard = RaftPortGuard { inner, hosts: settings::hosts_of_nodes(config) };
    Ok((listener.start_paced("node", Arc::new(guard)).map_err(to_error)?, gate))
}

/// The handler for all requests on the Raft address.
struct PeerHandler {
    access: Arc<PeerAccess>,
    /// Receives forwarded requests, and passes Raft messages on to `inbound`.
    gate: Arc<Gate>,
    inbound: Arc<Inbound>,
    /// Handles the questions that `answer_to` has no other handler for.
    neighbours: Arc<node::Neighbours>,
    api: Arc<api::Api>,
    /// The status of backups, and their catalogue (the list of stored backups).
    backups: backup::BackupHandle,
    local_catalogue: backup::LocalCatalogue,
    node: node::Handle,
    setup_api: Option<Arc<SetupHandler>>,
}

/// Lets the backups reach the other nodes.
pub(super) struct BackupPeers {
    pub(super) node: node::Handle,
    pub(super) api: Arc<api::Api>,
}

impl backup::Peers for BackupPeers {
    fn others(&self) -> Vec<String> {
        let cluster = self.node.raft().cluster();
        let others = cluster.members.into_iter().filter(|(id, _)| *id != cluster.id);
        others.map(|(_, member)| member.raft_address).collect()
    }

    fn ask(&self, address: &str, question: &Value) -> Result<Value, String> {
        self.api.peers.ask(address, "backups", question).map_err(|error| error.to_string())
    }
}

/// Headers that browsers send and nodes do not.
const BROWSER_HEADERS: [&str; 2] = ["Origin", "Sec-Fetch-Site"];

/// Marks each response as coming from the Raft address. It also rejects browsers, because a web
/// site could make a local browser pose as a node.
struct RaftPortGuard {
    inner: PeerHandler,
    /// Allowed host names. Checked only for GET and HEAD, where browsers may not identify
    /// themselves. Other methods are exempt, because a node may be configured to join under any
    /// name.
    hosts: api::Hosts,
}

impl Handler for RaftPortGuard {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        let fetches = matches!(request.method, Method::Get | Method::Head);
        if fetches && !self.hosts.admit(request) {
            return transport::marked(text(403, api::REFUSAL_OF_HOST));
        }
        transport::marked(if is_browser(request) {
            text(403, "this address is for other nodes, and not for browsers")
        } else {
            self.inner.answer(request)
        })
    }
}

impl Handler for PeerHandler {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        let trust = match self.access.trust(request) {
            Ok(trust) => trust,
            Err(refusal) => return refusal.reply(),
        };
        match request.path.strip_prefix("/node/").map(str::to_owned) {
            Some(name) => self.answer_question(&name, trust, request),
            None if trust == PeerTrust::Stranger => {
                let removal = self.inbound.answer_stranger(request);
                removal.unwrap_or_else(|| unrecognised(Refusal::Stranger.reply()))
            }
            None => self.gate.answer(request),
        }
    }
}

impl PeerHandler {
    fn answer_question(&self, name: &str, trust: PeerTrust, request: &mut Request<'_>) -> Reply {
        let Some(question) = read_question(request) else {
            return text(400, "the request body is too large or not JSON");
        };
        count_question(name);
        if name == "hello" {
            return json_reply(&self.neighbours.keys().answer_hello(&question));
        }
        let is_stranger = trust == PeerTrust::Stranger;
        if is_stranger && name == "info" {
            return unrecognised(json_reply(&self.neighbours.answer_stranger(&question)));
        }
        if let Err(refusal) = self.access.authorize(trust, name, &question, request) {
            return if is_stranger { unrecognised(refusal.reply()) } else { refusal.reply() };
        }
        if name == "work" {
            return self.api.answer_work(&question, request);
        }
        match self.answer_to(name, &question) {
            Ok(answer) => {
                // A founder of release 0.8.0 sends its new shared key with its claim.
                if let ("claim", Some(key)) = (name, request.header(SHARED_KEY_HEADER)) {
                    let own = self.neighbours.own();
                    own.keys().replace_shared_key(&own.cluster(), key);
                }
                json_reply(&answer)
            }
            Err(error) => text(node::Neighbours::error_status(&*error), &error.to_string()),
        }
    }

    fn answer_to(&self, name: &str, question: &Value) -> Result<Value, Box<dyn Error>> {
        let mut answer = match name {
            "backups" => backup::answer(Some(&self.backups), &self.local_catalogue, question),
            "cdc" => cdc::answer(self.node.entries().outbox().as_deref(), question)?,
            "secret" if let Some(setup) = &self.setup_api => setup.secret.answer(question)?,
            _ if let Some(answer) = self.api.answer_call(name, question) => answer,
            _ => self.neighbours.dispatch(name, question)?,
        };
        if name == "settings" {
            self.setup_api.iter().for_each(|setup_api| setup_api.keep_client_working());
        }
        if let (Some(all), "info") = (answer.as_object_mut(), name)
            && let Value::Object(more) = self.api.peers.node_info()
        {
            all.extend(more);
            if let Some(locator) = self.setup_api.as_ref().and_then(|setup| setup.locator.as_ref())
            {
                locator.exchange(question, &mut answer);
            }
            stats::add(Stat::InfoResponses, 1);
        }
        Ok(answer)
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

pub(super) fn text(status: u16, text: &str) -> Reply {
    reply(status, "text/plain; charset=utf-8", format!("{text}\n"))
}

pub(super) fn is_browser(request: &Request<'_>) -> bool {
    BROWSER_HEADERS.iter().any(|name| request.header(name).is_some())
}

pub(super) fn read_question(request: &mut Request<'_>) -> Option<Value> {
    let body = streams::read_prefix(&mut request.body, QUESTION_BYTES_MAX + 1).ok();
    serde_json::from_slice(&body.filter(|body| body.len() as u64 <= QUESTION_BYTES_MAX)?).ok()
}

pub(super) fn json_reply(answer: &Value) -> Reply {
    reply(200, "application/json", answer.to_string())
}

pub(super) fn reply(status: u16, content_type: &'static str, body: String) -> Reply {
    let headers = vec![("Content-Type", content_type.into())];
    Reply { status, headers, content: Content::Bytes(body.into_bytes()) }
}
