//! `/backups`: lists the scheduled backups at their targets, or takes them at once.

use crate::api::Api;
use crate::api::cluster::members::json_reply;
use crate::api::encode::reply;
use crate::api::params::Params;
use crate::api::remote::{Carried, Task};
use crate::http::{Method, Reply, Request};

pub(in crate::api) fn backups(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    if let Some(answer) = api.elsewhere(request, params, Carried::AsSent(&[]), Task::Backup) {
        return answer;
    }
    let Some(board) = &api.settings.backups else {
        return reply::text(
            409,
            "the leader takes no scheduled backups: start it with -auto-backup",
        );
    };
    let waits = || api.node.is_leader() && !request.client.is_gone();
    let found =
        if request.method == Method::Post { board.take_now(&waits) } else { board.inventory() };
    api.served(json_reply(&found, params))
}
