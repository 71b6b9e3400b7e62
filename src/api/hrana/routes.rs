//! The endpoints of Hrana.
//!
//! A request that fails as a whole gets 500 and the code `OUTCOME_UNKNOWN` if it may have written.
//! Any other status means that it has not.

use std::io::ErrorKind;
use std::sync::Arc;

use super::encode;
use super::parse::{self, Endpoint};
use super::stream::{Caller, Response, StreamError};
use crate::api::body::WEIGHT_FREE;
use crate::api::copies::backup;
use crate::api::dispatch::refusal_of;
use crate::api::encode::errors;
use crate::api::encode::reply;
use crate::api::guards::limits::{instructions, shorter};
use crate::api::guards::memory::{FORWARD_BYTES, refusal};
use crate::api::params::Params;
use crate::api::remote::{Carried, Task};
use crate::api::{Api, VERSION};
use crate::auth::{Credentials, Needed, Permission, Verdict};
use crate::db::session::{Done, Failure};
use crate::db::stepping::Results;
use crate::http::{Content, Reply, Request};
use crate::memory::Held;
use crate::node::{Sender, SessionError, Visit};

/// JavaScript's client reads an error only if the type has no charset.
const JSON: &str = "application/json";

/// Bytes buffered per response before sending.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// With the value `cluster`, a new session enforces foreign keys only if the cluster does.
const FOREIGN_KEYS: &str = "X-QUORLITE-FOREIGN-KEYS";

const OLD_LEADER: &str = "the leader runs a release without sessions: upgrade it, or hand the \
                          lead to an upgraded node";

pub(in crate::api) fn pipeline(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    api.serve_stream(request, params, Endpoint::Pipeline).unwrap_or_else(|refusal| refusal)
}

pub(in crate::api) fn cursor(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    api.serve_stream(request, params, Endpoint::Cursor).unwrap_or_else(|refusal| refusal)
}

pub(in crate::api) fn execute(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    api.serve_stream(request, params, Endpoint::Execute).unwrap_or_else(|refusal| refusal)
}

pub(in crate::api) fn batch(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    api.serve_stream(request, params, Endpoint::Batch).unwrap_or_else(|refusal| refusal)
}

/// Tells a probing client that this version of the protocol exists.
pub(in crate::api) fn probe(_: &Api, _: &mut Request<'_>, _: &Params) -> Reply {
    reply::text(200, "Hrana over HTTP, in JSON")
}

/// Says that the process answers. `/readyz` says more.
pub(in crate::api) fn health(_: &Api, _: &mut Request<'_>, _: &Params) -> Reply {
    reply::empty(200)
}

pub(in crate::api) fn version(_: &Api, _: &mut Request<'_>, _: &Params) -> Reply {
    reply::text(200, &format!("quorlited {VERSION}"))
}

/// libSQL's name for `/db/backup?fmt=sql`.
pub(in crate::api) fn dump(api: &Api, request: &mut Request<'_>, _: &Params) -> Reply {
    (request.path, request.query) = ("/db/backup".to_owned(), "fmt=sql".to_owned());
    let params = Params::parse(&request.query).expect("it is valid");
    backup::backup(api, request, &params)
}

/// Gives an error of the rest of the API the form that Hrana's clients read.
pub(in crate::api) fn in_json(mut reply: Reply) -> Reply {
    if reply.status < 400 || reply.headers.iter().any(|it| it.0 == "Content-Type" && it.1 == JSON) {
        return reply;
    }
    let said = match &reply.content {
        Content::Bytes(bytes) => String::from_utf8_lossy(bytes),
        _ => "the leader has refused the request".into(),
    };
    let (code, message) = match reply.status {
        _ if reply.is_of_unknown_outcome() => ("OUTCOME_UNKNOWN", said.trim_end()),
        400 | 405 => ("BAD_REQUEST", said.trim_end()),
        401 => ("UNAUTHORIZED", "the token or password is missing, wrong, or has no permission"),
        404 => ("UNAVAILABLE", OLD_LEADER),
        413 => ("REQUEST_TOO_LARGE", said.trim_end()),
        507 => ("SQLITE_FULL", said.trim_end()),
        _ => ("UNAVAILABLE", said.trim_end()),
    };
    reply.content = Content::Bytes(encode::refusal(&Failure::new(code, message)));
    reply.status = if reply.status == 404 { 501 } else { reply.status };
    reply.headers.retain(|(name, _)| *name != "Content-Type");
    reply.headers.push(("Content-Type", JSON.into()));
    reply
}

fn failed(status: u16, failure: &Failure) -> Reply {
    let mut reply = Reply { status, ..reply::bytes(encode::refusal(failure)) };
    reply.headers.push(("Content-Type", JSON.into()));
    reply
}

impl Api {
    fn serve_stream(
        &self,
        request: &mut Request<'_>,
        params: &Params,
        endpoint: Endpoint,
    ) -> Result<Reply, Reply> {
        let mut caller = self.caller(request, params)?;
        let mut body = self.body(request, params)?;
        let forward = |request: &mut Request<'_>| {
            let job = self.job(FORWARD_BYTES, request, params)?;
            let answer =
                self.elsewhere(request, params, Carried::AsSent(&body.bytes), Task::Session);
            answer.map_or(Ok(()), |answer| Err(reply::holding(answer, job)))
        };
        if !self.node.is_leader() {
            forward(request)?;
        }
        let weight = parse::weight(&body.bytes);
        if weight > WEIGHT_FREE {
            body.held.grow_to(weight, &caller.visit.patience).map_err(refusal)?;
        }
        std::mem::swap(&mut caller.held, &mut body.held);
        let pipeline = parse::parse(&body.bytes, endpoint);
        let pipeline = pipeline.map_err(|bad| reply::text(400, &bad.to_string()))?;
        let failure = match self.run_pipeline(pipeline, &mut caller) {
            Ok((baton, responses)) => {
                let held = (caller.held, caller.visit.held);
                return Ok(self.served(answer(endpoint, baton, responses, held)));
            }
            Err(StreamError::Refused(failure)) => return Err(failed(400, &failure)),
            Err(StreamError::TooManyStatements(limit)) => {
                return Err(reply::text(413, &format!("a request may hold {limit} statements")));
            }
            Err(StreamError::Session(SessionError::Memory(short))) => short.into(),
            Err(StreamError::Session(SessionError::Read(error))) => error.into(),
            Err(StreamError::Session(SessionError::Write(error))) => error.into(),
        };
        if failure == errors::Failure::NotLeader && !caller.visit.has_committed {
            forward(request)?;
        }
        Err(self.fail(with_outcome(failure, caller.visit.has_committed), request, params))
    }

    /// Checks the user. A statement that needs a permission which the user lacks fails by itself.
    fn caller(&self, request: &Request<'_>, params: &Params) -> Result<Caller, Reply> {
        let has = |name| request.header(name).is_some_and(|it| !it.is_empty() && it != "default");
        if let Some(name) = ["x-turso-encryption-key", "x-namespace"].into_iter().find(|it| has(it))
        {
            return Err(reply::text(400, &format!("the header {name} is not supported")));
        }
        let (mut user, mut may) = (None, [true; 2]);
        if let Some(users) = &self.settings.users {
            let given = Credentials::read(request.headers_named("Authorization"));
            let address = request.peer.ip();
            if given != Credentials::None {
                refusal_of(&users.identify(&given, address)).map_or(Ok(()), Err)?;
                user = users.name_of(&given);
            }
            let check = |it| users.check(&given, address, Needed::All(&[it])) == Verdict::Allowed;
            may = [Permission::Query, Permission::Execute].map(check);
        }
        let [may_read, may_write] = may;
        if !may_read && !may_write {
            return Err(refusal_of(&Verdict::Refused).expect("it is a refusal"));
        }
        let (limits, client) = (&self.settings.limits, request.client.clone());
        let write_time_max = shorter(params.db_timeout, limits.write_time_max);
        let visit = Visit {
            sender: Sender { user, address: request.peer },
            may_write,
            gone: Arc::new(move || client.is_gone()),
            patience: self.patience(request, params),
            query_time_max: shorter(params.db_timeout, limits.query_time_max),
            instructions_max: write_time_max.map_or(0, instructions),
            results: Results { bytes: 0, read_bytes_max: limits.result_bytes_max },
            is_fresh: false,
            has_committed: false,
            held: None,
        };
        let foreign_keys =
            request.header(FOREIGN_KEYS) != Some("cluster") || self.node.has_foreign_keys();
        Ok(Caller { visit, may_read, foreign_keys, held: self.memory.requests.hold() })
    }
}

/// Makes a failure say whether the request may have written.
fn with_outcome(failure: errors::Failure, has_committed: bool) -> errors::Failure {
    use errors::Failure as F;
    let why = match failure {
        F::Unknown(why) => why,
        F::InResults(why) if !has_committed => return F::NotDone(why),
        other if !has_committed => return other,
        F::NotLeader => {
            "its first statements are committed, and then the leader changed".to_owned()
        }
        F::InResults(why) | F::NotDone(why) | F::NoRoom(why) | F::Text(_, why) | F::Busy(why) => {
            format!("its first statements are committed, and a later one has failed: {why}")
        }
    };
    F::Unknown(format!(
        "the outcome of this request is unknown, so look before you repeat it: {why}"
    ))
}

fn answer(
    endpoint: Endpoint,
    baton: Option<String>,
    responses: Vec<Response>,
    held: (Held, Option<Held>),
) -> Reply {
    if let (Endpoint::Execute, Some(Response::Execute(Done::Failed(failure)))) =
        (endpoint, responses.first())
    {
        return failed(400, failure);
    }
    let mut reply = reply::pushed(Box::new(move |outlet| {
        let (_until_the_last_row, mut out, mut is_lost) = (held, Vec::with_capacity(1024), false);
        let spill = &mut |out: &mut Vec<u8>| {
            if out.len() >= KEPT_BYTES_MAX {
                is_lost = is_lost || outlet.send(out, &|| true).is_err();
                out.clear();
            }
        };
        match (endpoint, responses.as_slice()) {
            (Endpoint::Cursor, [Response::Batch(all)]) => {
                encode::cursor(&mut out, baton.as_deref(), all, spill);
            }
            (Endpoint::Execute | Endpoint::Batch, [first, ..]) => {
                encode::alone(&mut out, first, spill);
            }
            (_, all) => encode::pipeline(&mut out, baton.as_deref(), all, spill),
        }
        if is_lost { Err(ErrorKind::ConnectionAborted.into()) } else { Ok(out) }
    }));
    let kind = if endpoint == Endpoint::Cursor { reply::PLAIN } else { JSON };
    reply.headers.push(("Content-Type", kind.into()));
    reply
}
