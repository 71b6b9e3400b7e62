//! Hrana over HTTP, in JSON: the protocol of libSQL's clients, which supports interactive
//! transactions.
//!
//! A client sends a *pipeline* of requests in each HTTP body. What Hrana calls a stream is a
//! Quorlite *session*, the equivalent of one SQLite connection. Each response contains a *baton*, a
//! token that the client sends with its next body in order to continue the session. Each statement
//! runs as one *step* of the session. The leader serves every request, and followers forward them.
//!
//! | file | purpose |
//! |---|---|
//! | `routes` | the endpoints: authentication, forwarding, and errors of a whole body |
//! | `parse` | parses request bodies, and results for our own client |
//! | `stream` | runs the requests of one body in its session |
//! | `closing` | reports state that a request loses by closing its session |
//! | `commits` | decides whether a request, or an earlier attempt, may have committed |
//! | `tickets` | reports what a batch has committed after its response was lost |
//! | `baton` | the token that identifies a session between two requests |
//! | `forwarded` | rolls back the transactions that a stopping node has forwarded |
//! | `encode` | encodes response bodies |
//! | `cursor` | streams the response of a cursor |

mod baton;
mod closing;
mod commits;
mod cursor;
mod encode;
mod forwarded;
pub(super) mod parse;
pub(super) mod routes;
mod stream;
mod tickets;

#[cfg(any(test, fuzzing))]
pub(super) use baton::Baton;
pub(super) use baton::UsedBatons;
pub(super) use forwarded::ForwardedSessions;
pub(super) use tickets::Tickets;
