//! Hrana over HTTP, in JSON: the protocol of libSQL's clients. Its streams are our sessions.
//!
//! | file | purpose |
//! |---|---|
//! | `routes` | the endpoints: users, forwarding, and errors of a whole request |
//! | `parse` | request bodies; reads a result, for our own client |
//! | `stream` | runs the requests of one body in its session |
//! | `closing` | errors for what a request loses by closing its session |
//! | `lost_pragmas` | who has turned foreign keys off in a session that has closed |
//! | `commits` | whether a request, or an earlier attempt, may have committed |
//! | `tickets` | tells a client what a batch has committed after its response was lost |
//! | `baton` | the token that names a session between two requests |
//! | `forwarded` | ends the transactions that a stopping node has forwarded |
//! | `encode` | response bodies |
//! | `cursor` | the response of a cursor, and the query that runs while it is sent |
//!
//! The leader serves every request.

mod baton;
mod closing;
mod commits;
mod cursor;
mod encode;
mod forwarded;
mod lost_pragmas;
pub(super) mod parse;
pub(super) mod routes;
mod stream;
mod tickets;

#[cfg(any(test, fuzzing))]
pub(super) use baton::Baton;
pub(super) use baton::UsedBatons;
pub(super) use forwarded::ForwardedSessions;
pub(super) use lost_pragmas::LostPragmas;
pub(super) use tickets::Tickets;
