//! Passes each JSON call from another node, `POST /node/NAME`, to the part of the API that answers
//! it. The Raft listener has already checked that the caller may make the call.

use serde::Deserialize as _;
use serde_json::{Value, json};

use super::Api;
use super::archive::borrowing::{UNDO_LOG_CALL, answer_undo_log_call};
use super::cluster::peers::SETTINGS_CALL;
use super::encode::reply;
use super::monitoring::own_report::answer_overview;
use super::running::local::{WorkAccess, WorkRequest};
use crate::common::auth::OWN_WORK;
use crate::common::http::{Reply, Request};

impl Api {
    /// Answers a call, or returns `None` if the API has none with this name.
    pub(crate) fn answer_call(&self, name: &str, request: &Value) -> Option<Value> {
        Some(match name {
            "flush" => self.queue.answer_flush(request, &self.node.raft().cluster().id),
            "founder" => self.founder.answer(request).unwrap_or_default(),
            "in-effect" => self.differences.answer(request),
            "overview" => answer_overview(self, request),
            "rollback" => self.forwarded_sessions.answer_rollback(request),
            "trial" => self.rollout.answer_trial(request).unwrap_or_default(),
            SETTINGS_CALL => self.settings_queries.answer(request),
            UNDO_LOG_CALL => {
                answer_undo_log_call(request, &self.node, &self.tickets, &self.temp_db)
            }
            _ => return None,
        })
    }

    /// Answers the call `work`, which carries the credentials of the original client.
    pub(crate) fn answer_work(&self, query: &Value, request: &Request<'_>) -> Reply {
        let Ok(query) = WorkRequest::deserialize(query) else { return reply::empty(400) };
        if let Err(refusal) = self.authorize(request, OWN_WORK) {
            return refusal;
        }
        let response = query.run(&self.node, &WorkAccess::new(&self.all_users, request));
        reply::bytes(json!(response).to_string().into())
    }
}
