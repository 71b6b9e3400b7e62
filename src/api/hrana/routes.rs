//! The endpoints of Hrana.
//!
//! A request that fails as a whole gets 500 and the code `OUTCOME_UNKNOWN` if it may have written.
//! Any other error status means that it has not.

use std::io::ErrorKind;
use std::sync::Arc;

use super::encode;
use super::parse::{self, Endpoint, Pipeline};
use super::stream::{Answered, Caller, Response, StreamError, Unserved};
use crate::api::body::{Body, WEIGHT_FREE};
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

/// Whether a new session enforces foreign keys: `on`, `off`, or as the `cluster` does.
const FOREIGN_KEYS: &str = "X-QUORLITE-FOREIGN-KEYS";

/// How the driver of knex, `@libsql/sqlite3`, begins its `User-Agent`.
const KNEX_AGENT: &str = "node-fetch";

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
    if reply.status < 400 || is_json(&reply) {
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

fn is_json(reply: &Reply) -> bool {
    reply.headers.iter().any(|(name, value)| *name == "Content-Type" && value == JSON)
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
        let Body { bytes, held } = self.body(request, params)?;
        caller.held = held;
        let (baton, responses) =
            match self.run_body(request, params, (&bytes, endpoint), &mut caller) {
                Ok(answered) => answered,
                Err(reply) => {
                    self.as_results(&reply, (&bytes, endpoint), &mut caller).ok_or(reply)?
                }
            };
        Ok(self.served(answer(endpoint, baton, responses, (caller.held, caller.visit.held))))
    }

    /// Runs a body on this node. `Err` holds the final response, which may be the leader's success.
    fn run_body(
        &self,
        request: &mut Request<'_>,
        params: &Params,
        (body, endpoint): (&[u8], Endpoint),
        caller: &mut Caller,
    ) -> Result<Answered, Reply> {
        let forward = |request: &mut Request<'_>| {
            let job = self.job(FORWARD_BYTES, request, params)?;
            let answer = self.elsewhere(request, params, Carried::AsSent(body), Task::Session);
            answer.map_or(Ok(()), |answer| Err(reply::holding(answer, job)))
        };
        if !self.node.is_leader() {
            forward(request)?;
        }
        let failure = match self.run_pipeline(caller.parse(body, endpoint)?, caller) {
            Ok(answered) => return Ok(answered),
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

    /// Turns this node's failure to get a request served into errors of its statements.
    fn as_results(
        &self,
        reply: &Reply,
        (body, endpoint): (&[u8], Endpoint),
        caller: &mut Caller,
    ) -> Option<Answered> {
        let (500.., Content::Bytes(said)) = (reply.status, &reply.content) else { return None };
        if is_json(reply) {
            return None;
        }
        let (said, may_have_run) = (String::from_utf8_lossy(said), reply.is_of_unknown_outcome());
        let unserved = Unserved { said: said.trim_end(), may_have_run };
        self.answer_unserved(caller.parse(body, endpoint).ok()?, caller, unserved)
    }

    /// Finds the user. A statement that needs a permission which the user lacks fails by itself.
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
        let (limits, client) = (&self.settings.limits, request.client.clone());
        let write_time_max = shorter(params.db_timeout, limits.write_time_max);
        let query_time_max = shorter(params.db_timeout, limits.query_time_max);
        let visit = Visit {
            sender: Sender { user, address: request.peer },
            may_write,
            gone: Arc::new(move || client.is_gone()),
            patience: self.patience(request, params),
            query_time_max,
            instructions_max: write_time_max.map_or(0, instructions),
            results: Results {
                bytes: 0,
                read_bytes_max: limits.result_bytes_max,
                read_instructions_max: query_time_max.map_or(0, instructions),
            },
            is_fresh: false,
            has_committed: false,
            held: None,
        };
        let foreign_keys = request.header(FOREIGN_KEYS).map(|wish| match wish {
            "cluster" => self.node.has_foreign_keys(),
            other => other != "off",
        });
        let is_knex = request.header("User-Agent").is_some_and(|it| it.starts_with(KNEX_AGENT));
        Ok(Caller { visit, may_read, foreign_keys, is_knex, held: self.memory.requests.hold() })
    }
}

impl Caller {
    fn parse(&mut self, body: &[u8], endpoint: Endpoint) -> Result<Pipeline, Reply> {
        let weight = parse::weight(body);
        if weight > WEIGHT_FREE {
            self.held.grow_to(weight, &self.visit.patience).map_err(refusal)?;
        }
        parse::parse(body, endpoint).map_err(|bad| reply::text(400, &bad.to_string()))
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
