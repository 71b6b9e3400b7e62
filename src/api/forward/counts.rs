//! Counts forwarded requests by their kind, on the sending and on the receiving node.

use crate::common::http::Method;
use crate::common::stats::{self, Stat};

/// A path prefix, and the counters for its requests: received, served, failed and retried.
type PathCounters = (&'static str, Stat, Stat, Option<Stat>, Option<Stat>);

#[rustfmt::skip]
const KINDS: &[PathCounters] = &[
    ("/db/execute", Stat::ExecuteRequests, Stat::RemoteExecutions, Some(Stat::RemoteExecutionsFailed), Some(Stat::ExecuteRetries)),
    ("/db/query", Stat::QueryRequests, Stat::RemoteQueries, Some(Stat::RemoteQueriesFailed), Some(Stat::QueryRetries)),
    ("/db/request", Stat::RequestRequests, Stat::RemoteRequests, Some(Stat::RemoteRequestsFailed), Some(Stat::RequestRetries)),
    ("/db/once/execute", Stat::ExecuteRequests, Stat::RemoteExecutions, Some(Stat::RemoteExecutionsFailed), Some(Stat::ExecuteRetries)),
    ("/db/once/request", Stat::RequestRequests, Stat::RemoteRequests, Some(Stat::RemoteRequestsFailed), Some(Stat::RequestRetries)),
    ("/db/backup", Stat::BackupRequests, Stat::RemoteBackups, None, None),
    ("/db/delta", Stat::BackupRequests, Stat::RemoteBackups, None, None),
    ("/db/load", Stat::LoadRequests, Stat::RemoteLoads, None, Some(Stat::LoadRetries)),
    ("/db/patch", Stat::LoadRequests, Stat::RemoteLoads, None, Some(Stat::LoadRetries)),
    ("/remove", Stat::RemoveRequests, Stat::RemoteRemovals, None, None),
    ("/leader", Stat::StepDownRequests, Stat::RemoteStepDowns, None, None),
];

pub(super) fn received(method: &Method, path: &str) {
    count(method, path, |&(_, received, ..)| Some(received));
}

/// Counts the end of a forwarded request. `status` is `None` if no response came.
pub(super) fn ended(method: &Method, path: &str, status: Option<u16>) {
    let is_served = status.is_some_and(|status| status < 400);
    count(method, path, |&(_, _, served, failed, _)| if is_served { Some(served) } else { failed });
}

pub(super) fn retried(method: &Method, path: &str) {
    stats::add(Stat::Retries, 1);
    count(method, path, |&(.., retried)| retried);
}

/// Counts an error if it is a timeout on an open connection.
pub(super) fn count_timeout(error: &ureq::Error) {
    use ureq::Timeout::{RecvResponse, SendBody, SendRequest};
    match error {
        ureq::Error::Timeout(SendRequest | SendBody) => stats::add(Stat::WriteTimeouts, 1),
        ureq::Error::Timeout(RecvResponse) => stats::add(Stat::ReadTimeouts, 1),
        _ => {}
    }
}

fn count(method: &Method, path: &str, choose: impl FnOnce(&PathCounters) -> Option<Stat>) {
    let kind = KINDS.iter().find(|(start, ..)| path.starts_with(start));
    // HEAD is not counted, because it does not take a backup.
    if *method != Method::Head
        && let Some(stat) = kind.and_then(choose)
    {
        stats::add(stat, 1);
    }
}
