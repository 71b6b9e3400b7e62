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
//!
//! # Extensions of the protocol
//!
//! * The header `X-QUORLITE-FOREIGN-KEYS` also declares that the session lasts as long as the
//!   client's connection. `last_insert_rowid()` and `changes()` then start at 0, and a closing
//!   request may leave state unused. `"short_lived": true` in the first request withdraws that
//!   declaration, and `last_row_id` sets another initial row id.
//! * In place of `stmt`, a batch step may have `inserts`: a text of many INSERTs, which run until
//!   one fails. The error then reports in `inserts_done` how many have succeeded.
//! * With `"series": true`, consecutive writes outside a transaction get one log entry each, and
//!   share a sync. The server may stop after any of them, and then skips the rest of the batch.
//! * In a result, `untyped` lists the positions of table columns that have no declared type.
//! * If text values contain U+FFFD, `stored_texts` lists their stored bytes as `[INDEX,"BASE64"]`.
//!   The index counts all values of the result from 0, or in a cursor those of the row.
//! * `tickets` describes how a client learns the outcome of a batch.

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
pub(super) use forwarded::ForwardedSessions;

/// Remembers the tokens of Hrana's clients between their requests.
pub(super) struct SessionTokens {
    /// The batons that were recently used, and so are refused.
    used_batons: baton::UsedBatons,
    /// Issues the tokens with which a client asks what a batch has committed.
    tickets: tickets::Tickets,
}

impl SessionTokens {
    pub(super) fn new() -> Self {
        Self { used_batons: baton::UsedBatons::default(), tickets: tickets::Tickets::new() }
    }
}
