//! `/db/backup`: streams an online backup of the database.
//!
//! A backup reflects exactly one log index, which the response headers report. Its `ETag` changes
//! with the content, which allows conditional requests. The tag is strong only if every node would
//! send the same bytes. A failure in mid-transfer resets the connection, so that the client cannot
//! mistake a partial backup for a complete one.
//!
//! The leader normally serves the backup. With `noleader` this node does, and `freshness` bounds
//! its staleness as for a read at level `none`. A node refuses until it has applied the entries
//! that its log held at startup, unless the request has `incomplete`.
//!
//! # Resuming a download
//!
//! A `Range` request returns the rest of a download, but only from the same database state, so it
//! must specify the `ETag` of the bytes that the client already has. RFC 9110 responds to a
//! different tag with the whole file and status 200. This route refuses instead, because `wget -c`
//! would append the end of the new file to the beginning of the old one.
//!
//! The response has no `Accept-Ranges`, because that header makes download tools request ranges
//! without `If-Range`, which this route refuses.

use std::io::Read as _;

use super::conditions;
use crate::api::archive::moments::{self, AnsweredBy};
use crate::api::call::{EarlyReturn, RouteCall, RouteResult};
use crate::api::encode::reply;
use crate::api::params::{self, Params, QueryFlag};
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::common::http::{Method, Reply};
use crate::engine::export::pages::Journal;
use crate::engine::files::lineage;
use crate::node::{self, Backup, BackupHead, EarlierState, Format, ReadError};
use crate::recovery::restore::SourceSettings;

/// Header with the index of the last entry in the backup.
const INDEX_HEADER: &str = "X-QUORLITE-RAFT-INDEX";
/// Header with the term of the last entry in the backup.
const TERM_HEADER: &str = "X-QUORLITE-RAFT-TERM";

/// Error returned when the `freshness` check fails.
const STALE: &str =
    "this node's copy may be staler than freshness allows: ask the leader, or allow more";

/// Error returned when `If-Match` does not match.
const IF_MATCH_FAILED: &str = "the backup does not have the ETag that If-Match names, and a weak one (W/) \
                        never matches: start again without that header";

const RANGE_WITHOUT_ETAG: &str = "the database may have changed since this download began: send the ETag of \
                       the first response as If-Range, or remove the partial file and start again";
const RANGE_ETAG_CHANGED: &str = "the database no longer has the ETag that the request names: remove the \
                       partial file and start again, or complete it with \"quorlite backup \
                       --delta FILE\"";
const RANGE_BEFORE_FIRST_WRITE: &str = "a new or upgraded cluster resumes downloads only after its first write: \
                          remove the partial file and start again";
const RANGE_UNSUPPORTED_FORMAT: &str = "a backup with fmt=sql, vacuum or compress cannot be resumed: remove the \
                        partial file and start again";

/// Returns a backup for GET, and only its headers for HEAD.
pub(in crate::api) fn backup(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let format = format(call.params).ok_or_else(|| reply::text(400, "invalid backup format"))?;
    let body = ForwardBody::AsSent(&[]);
    if !call.params.has_moment() {
        return serve(call, body, &|call| serve_locally(call, None, &format));
    }
    let node =
        if call.has(QueryFlag::NoLeader) { AnsweredBy::ThisNode } else { AnsweredBy::Leader };
    let (state, job) = moments::open_or_forward(call, body, node)?;
    let reply = call.run(|call| serve_locally(call, Some(&state.database), &format));
    Ok(reply::holding(moments::attach_state(call, reply, state), job))
}

/// Calls `local_handler` if this node may serve the backup. Otherwise forwards or refuses the
/// request.
pub(in crate::api) fn serve(
    call: &mut RouteCall<'_, '_>,
    body: ForwardBody<'_>,
    local_handler: &dyn Fn(&mut RouteCall<'_, '_>) -> RouteResult,
) -> RouteResult {
    if call.has(QueryFlag::NoLeader) {
        if call
            .params
            .freshness
            .is_some_and(|freshness| call.node.reads().is_fresh(freshness).is_err())
        {
            return Ok(reply::text(503, STALE));
        }
    } else {
        call.forward_unless_leader(body, ForwardKind::Backup)?;
    }
    call.node.raft().await_replay(call.api.settings.apply_timeout);
    let behind = call.node.raft().unapplied_since_start();
    if behind > 0 && !call.has(QueryFlag::Incomplete) {
        return Ok(reply::text(503, &unapplied_message(behind, call.node.raft().has_leader())));
    }
    if !call.has(QueryFlag::NoLeader) && !call.has(QueryFlag::Incomplete) {
        match call.node.leadership().await_acknowledged(call.params.timeout()) {
            // This node has just learned that it was replaced, for example while it was paused.
            Err(ReadError::NotLeader) => {
                call.admission = None;
                call.forward_unless_leader(body, ForwardKind::Backup)?;
                call.node.leadership().await_acknowledged(call.params.timeout())?;
            }
            confirmed => confirmed?,
        }
    }
    let unapplied = call.node.raft().unapplied().max(call.node.raft().unapplied_inherited());
    Ok(reply::with_unapplied(call.run(local_handler), unapplied))
}

/// Serves the backup from this node's database, or from an `earlier` state.
fn serve_locally(
    call: &RouteCall<'_, '_>,
    earlier: Option<&EarlierState>,
    format: &Format,
) -> RouteResult {
    let compress = call.has(QueryFlag::Compress);
    check_preconditions(call, earlier, format)?;
    let backup = if call.request.method == Method::Head {
        let BackupHead { id, tag, length } =
            call.node.backups().backup_head_of(earlier, format, compress)?;
        Backup { id, tag, length, source: Box::new(std::io::empty()) }
    } else if let Some(response) = range_reply(call, earlier, format) {
        return Ok(response);
    } else {
        let backup = call.node.backups().backup_of(earlier, format, compress)?;
        // A backup of a historical state does not protect the current data, so it is not counted.
        if earlier.is_none() {
            call.api.process.record_backup();
        }
        backup
    };
    Ok(backup_reply(call, backup, format))
}

/// Returns early with 304 or 412 if a conditional header rules out sending a backup, which avoids
/// the cost of making one.
pub(super) fn check_preconditions(
    call: &RouteCall<'_, '_>,
    earlier: Option<&EarlierState>,
    format: &Format,
) -> Result<(), EarlyReturn> {
    if call.request.header("If-Match").or(call.request.header("If-None-Match")).is_none() {
        return Ok(());
    }
    let head =
        call.node.backups().backup_head_of(earlier, format, call.has(QueryFlag::Compress))?;
    Ok(failed_precondition(call, &head).map_or(Ok(()), Err)?)
}

/// Returns the response for a failed precondition, or `None` if all hold. Evaluates them in the
/// order of RFC 9110, section 13.2.2.
fn failed_precondition(call: &RouteCall<'_, '_>, head: &BackupHead) -> Option<Reply> {
    let tag = etag(&head.tag);
    if !conditions::passes_if_match(call.request, &tag) {
        return Some(reply::text(412, IF_MATCH_FAILED));
    }
    conditions::is_cached_by_client(call.request, &tag)
        .then(|| call.served(with_backup_headers(call, reply::empty(304), head)))
}

/// Builds the response that streams `backup`. Evaluates the preconditions again, against the state
/// that is actually sent.
pub(super) fn backup_reply(call: &RouteCall<'_, '_>, backup: Backup, format: &Format) -> Reply {
    let Backup { id, tag, length, source } = backup;
    let head = BackupHead { id, tag, length };
    if let Some(response) = failed_precondition(call, &head) {
        return response;
    }
    let is_sql = matches!(format, Format::Sql { .. });
    let content_type = if is_sql { "application/sql" } else { "application/octet-stream" };
    let reply = with_backup_headers(call, reply::stream(length, source), &head)
        .with("Content-Type", content_type);
    // The lineage (the ancestry of the database) is read after the backup was taken, so it covers
    // everything in the backup.
    let lineage = if call.params.fetched.is_some() {
        lineage::Lineage::default()
    } else if call.params.has_moment() {
        call.node.history().sources_at(id.index).unwrap_or_default().for_header()
    } else {
        call.node.database().lineage().1.for_header()
    };
    if lineage.is_empty() {
        return call.served(reply);
    }
    call.served(reply.with(lineage::HEADER, lineage.to_string()))
}

/// Returns the journal mode for a format that is a page-for-page copy of the database, and `None`
/// for other formats.
pub(in crate::api) fn journal(format: &Format) -> Option<Journal> {
    match format {
        Format::Binary => Some(Journal::Wal),
        Format::Delete => Some(Journal::Delete),
        Format::Vacuum | Format::Sql { .. } => None,
    }
}

/// Returns the length of an uncompressed page-for-page backup. Panics for a backup of unknown
/// length.
pub(in crate::api) fn known_length(backup: &Backup) -> u64 {
    backup.length.expect("a snapshot knows the number of its pages")
}

/// Builds the error message for a backup that would be missing `count` unapplied entries.
fn unapplied_message(count: u64, has_leader: bool) -> String {
    let (entries, they) = if count == 1 { ("entry", "it") } else { ("entries", "they") };
    let remedy = if has_leader {
        "Try again when /readyz says that it is ready"
    } else {
        "Start the other nodes, so that there is a leader. If they are lost, stop this node and run \
         \"quorlited rescue DIR FILE\", which copies all that its data directory DIR holds"
    };
    format!(
        "this node has not applied {count} {entries} that its log held at the start, and {they} \
         may hold acknowledged writes, so it cannot take a backup. {remedy}. For a backup without \
         them, ask with the parameter incomplete (quorlite backup --incomplete FILE)"
    )
}

/// Returns the requested format, or `None` if `vacuum` is combined with a non-binary one.
pub(in crate::api) fn format(params: &Params) -> Option<Format> {
    match params.format {
        params::RequestedFormat::Binary if params.has(QueryFlag::Vacuum) => Some(Format::Vacuum),
        _ if params.has(QueryFlag::Vacuum) => None,
        params::RequestedFormat::Binary => Some(Format::Binary),
        params::RequestedFormat::Delete => Some(Format::Delete),
        params::RequestedFormat::Sql => Some(Format::Sql { tables: params.tables.clone() }),
    }
}

/// Adds the headers that identify the backup: its `ETag`, log index and term, and the settings for
/// its sidecar.
fn with_backup_headers(
    call: &RouteCall<'_, '_>,
    reply: Reply,
    BackupHead { id, tag, .. }: &BackupHead,
) -> Reply {
    let mut reply = reply.with("ETag", etag(tag)).with(INDEX_HEADER, id.index.to_string());
    if let Some(settings) = SourceSettings::in_effect(call.node, &call.api.all_users).to_header() {
        reply = reply.with(SourceSettings::HEADER, settings);
    }
    // The term of a historical state is not known.
    if id.term == 0 && id.index > 0 { reply } else { reply.with(TERM_HEADER, id.term.to_string()) }
}

/// Returns the `ETag` for a backup's tag.
pub(in crate::api) fn etag(tag: &str) -> String {
    let prefix = if node::is_strong_tag(tag) { "" } else { conditions::WEAK };
    format!("{prefix}\"{tag}\"")
}

/// The offsets of the first and the last requested byte; `first <= last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ByteRange {
    first: u64,
    last: u64,
}

/// Responds to a `Range` request. Returns `None` if the whole backup should be sent instead.
fn range_reply(
    call: &RouteCall<'_, '_>,
    earlier: Option<&EarlierState>,
    format: &Format,
) -> Option<Reply> {
    let range = parse_range(call.request.header("Range")?)?;
    // A range that starts at the first byte cannot mix two states, so it gets the whole backup
    // instead of a refusal.
    let refuse = |status, text| (range.first > 0).then(|| reply::text(status, text));
    let journal = match journal(format) {
        Some(journal) if !call.has(QueryFlag::Compress) => journal,
        _ => return refuse(400, RANGE_UNSUPPORTED_FORMAT),
    };
    if call.request.header("If-Range").or(call.request.header("If-Match")).is_none() {
        return refuse(428, RANGE_WITHOUT_ETAG);
    }
    let rest = match call.node.backups().backup_rest_of(earlier, journal, range.first) {
        Ok(Some(rest)) => rest,
        Ok(None) => return refuse(412, RANGE_BEFORE_FIRST_WRITE),
        Err(error) => return Some(call.fail(error.into())),
    };
    // Check the tag before the length, because curl treats status 416 as success.
    let current = etag(&rest.tag);
    let is_mismatch = call.request.headers_named("If-Range").any(|tag| tag != current);
    if is_mismatch || !conditions::passes_if_match(call.request, &current) {
        return refuse(412, RANGE_ETAG_CHANGED);
    }
    Some(send_range(call, rest, range, format))
}

/// Sends `range` of a backup whose source is already positioned at the first byte of that range.
fn send_range(call: &RouteCall<'_, '_>, rest: Backup, range: ByteRange, format: &Format) -> Reply {
    let ByteRange { first, last } = range;
    let total_length = known_length(&rest);
    if first >= total_length {
        let refusal = reply::text(416, &format!("the backup has only {total_length} bytes"));
        return refusal.with("Content-Range", format!("bytes */{total_length}"));
    }
    let last = last.min(total_length - 1);
    let length = last - first + 1;
    let source = Box::new(rest.source.take(length));
    let part = Backup { length: Some(length), source, ..rest };
    let mut reply = backup_reply(call, part, format);
    if reply.status == 200 {
        reply.status = 206;
        reply
            .headers
            .push(("Content-Range", format!("bytes {first}-{last}/{total_length}").into()));
    }
    reply
}

/// Parses `bytes=FIRST-` and `bytes=FIRST-LAST`. Returns `None` for other forms, which a server may
/// ignore (RFC 9110, section 14.2).
fn parse_range(header: &str) -> Option<ByteRange> {
    let number = |text: &str| if text.starts_with('+') { None } else { text.parse::<u64>().ok() };
    let (unit, range) = header.split_once('=')?;
    let (first, last) = range.trim().split_once('-')?;
    let (first, last) = (number(first)?, if last.is_empty() { u64::MAX } else { number(last)? });
    (unit.eq_ignore_ascii_case("bytes") && first <= last).then_some(ByteRange { first, last })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chance::{Random, to_usize};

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

    #[test]
    fn only_a_single_range_with_a_start_is_parsed() {
        assert_eq!(parse_range("bytes=5-"), Some(ByteRange { first: 5, last: u64::MAX }));
        assert_eq!(parse_range("Bytes=0-0"), Some(ByteRange { first: 0, last: 0 }));
        for other in ["", "bytes=-5", "bytes=2-1", "bytes=1-2,4-5", "rows=1-", "bytes=+1-"] {
            assert_eq!(parse_range(other), None, "{other}");
        }
    }

    #[test]
    fn mutated_range_header_is_ignored_or_valid() {
        for seed in 0..5000 {
            let mut random = Random::new(seed);
            let mut chars: Vec<char> = "bytes=4096-18446744073709551615".chars().collect();
            for _ in 0..random.between(1, 3) {
                let at = to_usize(random.below(chars.len() as u64));
                chars[at] = *random.pick(&['0', '9', '-', '=', ',', ' ', '\u{fffd}']).unwrap();
            }
            let header: String = chars.iter().take(to_usize(random.below(60))).collect();
            let is_valid = |range: ByteRange| range.first <= range.last && !header.contains(',');
            assert!(parse_range(&header).is_none_or(is_valid), "{header}");
        }
    }
}
