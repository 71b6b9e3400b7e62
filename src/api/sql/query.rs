//! `/db/query`: chooses the format, and whether the read waits for a change.

use std::time::Instant;

use super::statements::{Call, form, read_once};
use super::watch::watch;
use crate::api::Api;
use crate::api::encode::reply;
use crate::api::encode::results::{Endpoint, Form};
use crate::api::encode::text::Text;
use crate::api::params::{Flag, Params};
use crate::http::{Reply, Request};

/// Runs statements that only read.
pub(in crate::api) fn query(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    let started = Instant::now();
    let text = match Text::named(params.text.as_deref()) {
        Ok(text) => text,
        Err(bad) => return reply::text(400, &bad.to_string()),
    };
    let fails = params.has(Flag::Fail) || text.is_some() || params.watch.is_some();
    let form = Form { fails, text, ..form(Endpoint::Query, params) };
    let level = api.level(params);
    let reply = match params.watch {
        Some(wait) => watch(api, request, params, Call { form, level, started }, wait),
        None => read_once(api, request, params, Call { form, level, started }),
    };
    // An older leader ignores the parameters that it does not know.
    let header = |wanted| reply.headers.iter().find(|(name, _)| *name == wanted);
    let lacks_text = text.is_some() && header("Content-Type").is_none_or(|it| it.1 == reply::JSON);
    if reply.status == 200 && (lacks_text || params.watch.is_some() && header("ETag").is_none()) {
        let sentence = "the leader is too old for watch and format: upgrade it, or use level=none";
        return reply::text(501, sentence);
    }
    reply
}
