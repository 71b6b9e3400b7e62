//! `/db/backup`: online backups of the database.
//!
//! A backup reflects one log index, given in the headers. Its `ETag` changes with the content,
//! which allows conditional requests. The tag is strong only if every node sends the same bytes. A
//! failure in mid-transfer resets the connection, so that the client cannot mistake a partial
//! backup for a complete one.
//!
//! With `noleader` this node serves the backup, and `freshness` bounds its staleness as for a read
//! at level none. A node refuses until it has applied the entries that its log held at startup,
//! unless the request has `incomplete`.
//!
//! The response has no `Accept-Ranges`. That header makes download tools ask for parts without
//! `If-Range`, which `range` refuses.

use super::{conditions, range};
use crate::api::Api;
use crate::api::encode::{behind, reply};
use crate::api::params::{self, Flag, Params};
use crate::api::remote::{Carried, Task};
use crate::db::pages::Journal;
use crate::http::{Content, Method, Reply, Request};
use crate::node::{self, Backup, BackupHead, Format};
use crate::stats::{self, Stat};

/// Header with the index of the last entry in the backup.
const INDEX_HEADER: &str = "X-QUORLITE-RAFT-INDEX";
/// Header with the term of the last entry in the backup.
const TERM_HEADER: &str = "X-QUORLITE-RAFT-TERM";

/// Error returned when the `freshness` check fails.
const STALE: &str =
    "this node's copy may be staler than freshness allows: ask the leader, or allow more";

/// Error returned when `If-Match` is false.
const UNWANTED: &str = "the backup does not have the ETag that If-Match names, and a weak one (W/) \
                        never matches: start again without that header";

/// Returns a backup for GET, and only its headers for HEAD.
pub(in crate::api) fn backup(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    let Some(format) = format(params) else { return reply::text(400, "invalid backup format") };
    serve(api, request, params, Carried::AsSent(&[]), |request| copy(api, request, params, &format))
}

/// Runs `here` if this node may make the copy. Otherwise forwards or refuses the request.
pub(in crate::api) fn serve(
    api: &Api,
    request: &mut Request<'_>,
    params: &Params,
    body: Carried<'_>,
    here: impl FnOnce(&mut Request<'_>) -> Reply,
) -> Reply {
    if params.has(Flag::NoLeader) {
        if params.freshness.is_some_and(|freshness| api.node.is_fresh(freshness).is_err()) {
            return reply::text(503, STALE);
        }
    } else if let Some(answer) = api.elsewhere(request, params, body, Task::Backup) {
        return answer;
    }
    let behind = api.node.unapplied_since_start();
    if behind > 0 && !params.has(Flag::Incomplete) {
        return reply::text(503, &refusal(behind, api.node.has_leader()));
    }
    let unapplied = api.node.unapplied();
    let mut reply = here(request);
    behind::note(&mut reply, unapplied);
    reply
}

/// Serves the backup from this node's database.
fn copy(api: &Api, request: &Request<'_>, params: &Params, format: &Format) -> Reply {
    let compress = params.has(Flag::Compress);
    if let Some(answer) = unneeded(api, request, params, format) {
        return answer;
    }
    let backup = if request.method == Method::Head {
        api.node.backup_head(format, compress).map(|BackupHead { id, tag, length }| Backup {
            id,
            tag,
            length,
            source: Box::new(std::io::empty()),
        })
    } else if let Some(answer) = range::part(api, request, params, format) {
        return answer;
    } else {
        api.node.backup(format, compress).inspect(|_| count(api))
    };
    match backup {
        Ok(backup) => sent(api, request, backup, format),
        Err(error) => api.fail(error.into(), request, params),
    }
}

/// Answers a request whose conditions rule a backup out, without the cost of making one.
pub(in crate::api) fn unneeded(
    api: &Api,
    request: &Request<'_>,
    params: &Params,
    format: &Format,
) -> Option<Reply> {
    request.header("If-Match").or(request.header("If-None-Match"))?;
    match api.node.backup_head(format, params.has(Flag::Compress)) {
        Ok(head) => unmet(api, request, &head),
        Err(error) => Some(api.fail(error.into(), request, params)),
    }
}

/// Answers a false condition, in the order of RFC 9110, section 13.2.2.
fn unmet(api: &Api, request: &Request<'_>, head: &BackupHead) -> Option<Reply> {
    let tag = etag(&head.tag);
    if !conditions::is_wanted(request, &tag) {
        return Some(reply::text(412, UNWANTED));
    }
    conditions::is_known(request, &tag).then(|| described(304, head, Content::Empty, api))
}

/// Records a backup for `/status` and `/metrics`.
pub(in crate::api) fn count(api: &Api) {
    stats::add(Stat::NumBackups, 1);
    api.note_backup();
}

/// Builds the response that streams a backup, if the conditions hold for this very state.
pub(in crate::api) fn sent(
    api: &Api,
    request: &Request<'_>,
    backup: Backup,
    format: &Format,
) -> Reply {
    let Backup { id, tag, length, source } = backup;
    let head = BackupHead { id, tag, length };
    if let Some(answer) = unmet(api, request, &head) {
        return answer;
    }
    let mut reply = described(200, &head, Content::Stream { length, source }, api);
    reply.headers.push(("Content-Type", content_type(format).into()));
    reply
}

/// Returns the journal mode of a format that consists of the database's own pages.
pub(in crate::api) fn journal(format: &Format) -> Option<Journal> {
    match format {
        Format::Binary => Some(Journal::Wal),
        Format::Delete => Some(Journal::Delete),
        Format::Vacuum | Format::Sql { .. } => None,
    }
}

/// Returns the length of an uncompressed backup that consists of the database's own pages.
pub(in crate::api) fn length_of(backup: &Backup) -> u64 {
    backup.length.expect("a snapshot knows the number of its pages")
}

/// Builds the error for a backup that would lack `count` unapplied entries.
fn refusal(count: u64, has_leader: bool) -> String {
    let (entries, they) = if count == 1 { ("entry", "it") } else { ("entries", "they") };
    let remedy = if has_leader {
        "Try again when /readyz says that it is ready"
    } else {
        "Start the other nodes, so that there is a leader. If they are lost, stop this node and run \
         \"quorlited rescue DIR FILE\", which copies all that its data directory DIR holds"
    };
    format!(
        "this node has not applied {count} {entries} that its log held at the start, and {they} may \
         hold acknowledged writes, so it makes no copy. {remedy}. For a copy without them, ask with \
         the parameter incomplete (quorlite backup --incomplete)"
    )
}

/// Returns the requested format, or `None` if `vacuum` is combined with a non-binary one.
pub(in crate::api) fn format(params: &Params) -> Option<Format> {
    match (params.format, params.has(Flag::Vacuum)) {
        (params::Format::Binary, false) => Some(Format::Binary),
        (params::Format::Binary, true) => Some(Format::Vacuum),
        (params::Format::Delete, false) => Some(Format::Delete),
        (params::Format::Sql, false) => Some(Format::Sql { tables: params.tables.clone() }),
        (params::Format::Delete | params::Format::Sql, true) => None,
    }
}

fn content_type(format: &Format) -> &'static str {
    match format {
        Format::Binary | Format::Delete | Format::Vacuum => "application/octet-stream",
        Format::Sql { .. } => "application/sql",
    }
}

fn described(status: u16, head: &BackupHead, content: Content, api: &Api) -> Reply {
    let headers = vec![
        ("ETag", etag(&head.tag).into()),
        (INDEX_HEADER, head.id.index.to_string().into()),
        (TERM_HEADER, head.id.term.to_string().into()),
    ];
    api.served(Reply { status, headers, content })
}

/// Returns the `ETag` for a backup's tag.
pub(in crate::api) fn etag(tag: &str) -> String {
    let prefix = if node::names_bytes(tag) { "" } else { conditions::WEAK };
    format!("{prefix}\"{tag}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_file_can_be_vacuumed() {
        let parse = |query| format(&Params::parse(query).unwrap());
        assert_eq!(parse(""), Some(Format::Binary));
        assert_eq!(parse("vacuum&fmt=BINARY"), Some(Format::Vacuum));
        assert_eq!(parse("fmt=Delete"), Some(Format::Delete));
        let tables = vec!["a".to_owned()];
        assert_eq!(parse("fmt=sql&tables=a"), Some(Format::Sql { tables }));
        assert_eq!(parse("vacuum&fmt=sql"), None);
        assert_eq!(parse("vacuum&fmt=delete"), None);
    }
}
