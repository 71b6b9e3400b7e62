//! Logs one line for each administrative request, with its user and its status.
//!
//! ```text
//! DELETE /remove id="3" by user "admin" at 192.168.1.20: status 200
//! ```
//!
//! `dispatch` writes the line for every route with `Audit::Logged`, so a handler cannot
//! skip it. Query strings and bodies may contain secrets. The line therefore shows only the path
//! from the routing table, and a fixed list of fields that identify an object.
//!
//! A forwarded request is logged twice. The node that the client has called logs the client's
//! address and the fact that it has forwarded the request. The leader logs the address of that
//! node.

use std::fmt::{Display, Write as _};
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Deserialize;

use super::forward::{Fate, NOT_LEADER_STATUS, Passed};
use super::params::{Params, QueryFlag, RequestOrigin};
use crate::common::auth::Credentials;
use crate::common::http::{Method, Reply, Request};
use crate::common::os;

/// The longest value that is logged. It exceeds a host name with a port, so a longer value cannot
/// be a valid name.
const VALUE_BYTES_MAX: usize = 300;

/// The fields of a JSON body that are logged.
#[derive(Default, Deserialize)]
#[serde(default)]
struct LoggedFields {
    id: Option<String>,
    username: Option<String>,
    name: Option<String>,
    label: Option<String>,
    force: bool,
    dry_run: bool,
}

/// The sender of a request.
enum Requester {
    User(String),
    /// The sender has no credentials.
    Anonymous,
    /// The credentials were refused, or were not checked because the node has no users.
    Unverified,
}

/// Collects the log line of a running administrative request.
pub(super) struct AuditRecord {
    /// Determined before the handler runs, because the handler may remove the user or change the
    /// password.
    requester: Requester,
    address: IpAddr,
    origin: RequestOrigin,
    /// The text that follows the path in the line, such as ` id="3" force`.
    fields: Mutex<String>,
    is_forwarded: AtomicBool,
}

impl AuditRecord {
    /// `user` is the user whom the route's authorisation has verified, if any.
    pub(super) fn new(user: Option<String>, request: &Request<'_>, origin: RequestOrigin) -> Self {
        let credentials = Credentials::read(request.headers_named("Authorization"));
        let requester = match user {
            Some(name) => Requester::User(name),
            None if credentials == Credentials::None => Requester::Anonymous,
            None => Requester::Unverified,
        };
        Self {
            requester,
            address: request.peer.ip(),
            origin,
            fields: Mutex::default(),
            is_forwarded: AtomicBool::new(false),
        }
    }

    /// Describes the user and the address, as they appear in the log.
    pub(super) fn author(&self) -> String {
        let who = match &self.requester {
            Requester::User(name) => format!("user {name:?}"),
            Requester::Anonymous => "a caller without a login".to_owned(),
            Requester::Unverified => "an unverified caller".to_owned(),
        };
        let way = if self.origin == RequestOrigin::Client { "at" } else { "through the member at" };
        format!("{who} {way} {}", self.address)
    }

    /// Adds a field to the line. The value is quoted, so that it cannot forge another line.
    pub(super) fn add_field(&self, name: &str, value: Option<impl Display>) {
        let Some(value) = value.map(|value| value.to_string()) else { return };
        // A user may pass the URL of a backup target, including its secret, in place of its label.
        let is_name = value.len() <= VALUE_BYTES_MAX && !value.contains("://");
        let shown = if is_name { &value } else { "..." };
        write!(os::lock(&self.fields), " {name}={shown:?}").ok();
    }

    fn add_flag(&self, name: &str, is_set: bool) {
        if is_set {
            write!(os::lock(&self.fields), " {name}").ok();
        }
    }

    pub(super) fn record_params(&self, params: &Params) {
        self.add_field("id", params.work_id.as_ref());
        self.add_field("tag", params.work_tag.as_ref());
        self.add_field("entries", params.entries.as_ref());
        self.add_field("index", (params.index > 0).then_some(params.index));
        self.add_field("request", params.request);
        self.add_field("before", params.before);
        self.add_field("at", params.at.as_ref());
        self.add_flag("force", params.has(QueryFlag::Force));
    }

    pub(super) fn record_body(&self, body: &[u8]) {
        // Serde would also read a struct from an array, whose values could be anything.
        if !body.trim_ascii_start().starts_with(b"{") {
            return;
        }
        let fields: LoggedFields = serde_json::from_slice(body).unwrap_or_default();
        self.add_field("id", fields.id);
        self.add_field("username", fields.username);
        self.add_field("name", fields.name);
        self.add_field("label", fields.label);
        self.add_flag("force", fields.force);
        self.add_flag("dry_run", fields.dry_run);
    }

    /// Records whether the request may have reached the leader.
    pub(super) fn record_forwarding(&self, passed: &Passed) {
        let was_sent =
            matches!(passed, Passed::Answer(_) | Passed::Failed { fate: Fate::Unknown, .. });
        self.is_forwarded.store(was_sent, Ordering::Relaxed);
    }

    pub(super) fn log(&self, method: &Method, path: &str, reply: &Reply) {
        // The forwarding node retries this with the real leader, and logs the final status.
        if reply.status == NOT_LEADER_STATUS {
            return;
        }
        let (author, Self { fields, is_forwarded, .. }) = (self.author(), self);
        let fields = os::lock(fields);
        let way =
            if is_forwarded.load(Ordering::Relaxed) { ", forwarded to the leader" } else { "" };
        let uncertainty = if reply.is_of_unknown_outcome() { ", outcome unknown" } else { "" };
        log::info!(
            "{method} {path}{fields} by {author}{way}: status {}{uncertainty}",
            reply.status
        );
    }
}
