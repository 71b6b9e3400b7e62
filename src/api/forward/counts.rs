//! Counts forwarded requests by their kind, on the sending and on the receiving node.

use crate::http::Method;
use crate::stats::{self, Stat};

/// The counters for requests whose path starts with `path`.
struct Kind {
    path: &'static str,
    received: Stat,
    served: Stat,
    failed: Option<Stat>,
    retried: Option<Stat>,
}

const fn kind(
    path: &'static str,
    received: Stat,
    served: Stat,
    failed: Option<Stat>,
    retried: Option<Stat>,
) -> Kind {
    Kind { path, received, served, failed, retried }
}

#[rustfmt::skip]
const KINDS: &[Kind] = &[
    kind("/db/execute", Stat::ExecuteRequests, Stat::RemoteExecutions, Some(Stat::RemoteExecutionsFailed), Some(Stat::ExecuteRetries)),
    kind("/db/query", Stat::QueryRequests, Stat::RemoteQueries, Some(Stat::RemoteQueriesFailed), Some(Stat::QueryRetries)),
    kind("/db/request", Stat::RequestRequests, Stat::RemoteRequests, Some(Stat::RemoteRequestsFailed), Some(Stat::RequestRetries)),
    kind("/db/once/execute", Stat::ExecuteRequests, Stat::RemoteExecutions, Some(Stat::RemoteExecutionsFailed), Some(Stat::ExecuteRetries)),
    kind("/db/once/request", Stat::RequestRequests, Stat::RemoteRequests, Some(Stat::RemoteRequestsFailed), Some(Stat::RequestRetries)),
    kind("/db/backup", Stat::BackupRequests, Stat::RemoteBackups, None, None),
    kind("/db/delta", Stat::BackupRequests, Stat::RemoteBackups, None, None),
    kind("/db/load", Stat::LoadRequests, Stat::RemoteLoads, None, Some(Stat::LoadRetries)),
    kind("/db/patch", Stat::LoadRequests, Stat::RemoteLoads, None, Some(Stat::LoadRetries)),
    kind("/remove", Stat::RemoveRequests, Stat::RemoteRemovals, None, None),
    kind("/leader", Stat::StepDownRequests, Stat::RemoteStepDowns, None, None),
];

pub(super) fn received(method: &Method, path: &str) {
    count(method, path, |kind| Some(kind.received));
}

/// Counts the end of a forwarded request. `status` is `None` if no response came.
pub(super) fn ended(method: &Method, path: &str, status: Option<u16>) {
    let is_served = status.is_some_and(|status| status < 400);
    count(method, path, |kind| if is_served { Some(kind.served) } else { kind.failed });
}

pub(super) fn retried(method: &Method, path: &str) {
    stats::add(Stat::Retries, 1);
    count(method, path, |kind| kind.retried);
}

/// Counts an error if it is a timeout on an open connection.
pub(super) fn broken(error: &ureq::Error) {
    use ureq::Timeout::{RecvResponse, SendBody, SendRequest};
    match error {
        ureq::Error::Timeout(SendRequest | SendBody) => stats::add(Stat::WriteTimeouts, 1),
        ureq::Error::Timeout(RecvResponse) => stats::add(Stat::ReadTimeouts, 1),
        _ => {}
    }
}

fn count(method: &Method, path: &str, choose: impl FnOnce(&Kind) -> Option<Stat>) {
    let kind = KINDS.iter().find(|kind| path.starts_with(kind.path));
    // HEAD takes no backup.
    if let Some(stat) = kind.filter(|_| *method != Method::Head).and_then(choose) {
        stats::add(stat, 1);
    }
}
