//! `Range` on `/db/backup`: the rest of a download, from the same state or not at all.
//!
//! A request must name the `ETag` of the bytes that the client has. RFC 9110 answers another tag
//! with the whole file and status 200. This file refuses instead, because `wget -c` would append
//! the end of that file to the beginning of the old one.

use std::io::Read as _;

use super::{backup, conditions};
use crate::api::Api;
use crate::api::encode::reply;
use crate::api::params::{Flag, Params};
use crate::http::{Reply, Request};
use crate::node::{Backup, Format};

const UNNAMED: &str = "the database may have changed since this download began: send the ETag of \
                       the first response as If-Range, or remove the partial file and start again";
const CHANGED: &str = "the database no longer has the ETag that the request names: remove the \
                       partial file and start again, or complete it with \"quorlite backup --delta\"";
const UNCOMPARED: &str = "a new or upgraded cluster resumes downloads only after its first write: \
                          remove the partial file and start again";
const NO_PAGES: &str = "a backup with fmt=sql, vacuum or compress cannot be resumed: remove the \
                        partial file and start again";

/// The offsets of the first and the last requested byte; `first <= last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Range {
    first: u64,
    last: u64,
}

/// Answers a request for a part of a backup. Returns `None` if the whole backup is the answer.
pub(in crate::api) fn part(
    api: &Api,
    request: &Request<'_>,
    params: &Params,
    format: &Format,
) -> Option<Reply> {
    let range = parse(request.header("Range")?)?;
    // A client that asks from the first byte on has nothing to mix.
    let refuse = |status, text| (range.first > 0).then(|| reply::text(status, text));
    let Some(journal) = backup::journal(format).filter(|_| !params.has(Flag::Compress)) else {
        return refuse(400, NO_PAGES);
    };
    if request.header("If-Range").or(request.header("If-Match")).is_none() {
        return refuse(428, UNNAMED);
    }
    let rest = match api.node.backup_from(journal, range.first) {
        Ok(Some(rest)) => rest,
        Ok(None) => return refuse(412, UNCOMPARED),
        Err(error) => return Some(api.fail(error.into(), request, params)),
    };
    // This comes before the check of the length, because curl takes status 416 for success.
    let current = backup::etag(&rest.tag);
    let is_other = request.headers_named("If-Range").any(|tag| tag != current);
    if is_other || !conditions::is_wanted(request, &current) {
        return refuse(412, CHANGED);
    }
    Some(cut(api, request, rest, range, format))
}

/// Sends `range` of a backup whose source stands at the first byte of that range.
fn cut(api: &Api, request: &Request<'_>, rest: Backup, range: Range, format: &Format) -> Reply {
    let Range { first, last } = range;
    let whole = backup::length_of(&rest);
    if first >= whole {
        let mut refusal = reply::text(416, &format!("the backup has only {whole} bytes"));
        refusal.headers.push(("Content-Range", format!("bytes */{whole}").into()));
        return refusal;
    }
    let last = last.min(whole - 1);
    let length = last - first + 1;
    let source = Box::new(rest.source.take(length));
    let part = Backup { length: Some(length), source, ..rest };
    let mut reply = backup::sent(api, request, part, format);
    if reply.status == 200 {
        reply.status = 206;
        reply.headers.push(("Content-Range", format!("bytes {first}-{last}/{whole}").into()));
    }
    reply
}

/// Parses `bytes=FIRST-` and `bytes=FIRST-LAST`. A server may ignore others (RFC 9110, 14.2).
fn parse(header: &str) -> Option<Range> {
    let number = |text: &str| text.parse::<u64>().ok().filter(|_| !text.starts_with('+'));
    let (unit, range) = header.split_once('=')?;
    let (first, last) = range.trim().split_once('-')?;
    let (first, last) = (number(first)?, if last.is_empty() { u64::MAX } else { number(last)? });
    (unit.eq_ignore_ascii_case("bytes") && first <= last).then_some(Range { first, last })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chance::{Random, place};

    #[test]
    fn one_range_with_a_start_is_read() {
        assert_eq!(parse("bytes=5-"), Some(Range { first: 5, last: u64::MAX }));
        assert_eq!(parse("Bytes=0-0"), Some(Range { first: 0, last: 0 }));
        for other in ["", "bytes=-5", "bytes=2-1", "bytes=1-2,4-5", "rows=1-", "bytes=+1-"] {
            assert_eq!(parse(other), None, "{other}");
        }
    }

    #[test]
    fn a_damaged_range_is_ignored_or_in_order() {
        for seed in 0..5000 {
            let mut random = Random::new(seed);
            let mut letters: Vec<char> = "bytes=4096-18446744073709551615".chars().collect();
            for _ in 0..random.between(1, 3) {
                let at = place(random.below(letters.len() as u64));
                letters[at] = *random.pick(&['0', '9', '-', '=', ',', ' ', '\u{fffd}']).unwrap();
            }
            let header: String = letters.iter().take(place(random.below(60))).collect();
            let is_sound = |range: Range| range.first <= range.last && !header.contains(',');
            assert!(parse(&header).is_none_or(is_sound), "{header}");
        }
    }
}
