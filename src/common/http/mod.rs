//! A small, strict HTTP/1.0 and HTTP/1.1 server, which carries both the client API and the traffic
//! between nodes.
//!
//! The server has no routing: each connection has a thread, on which a `Handler` processes its
//! requests. httparse parses request heads. `tiny_http` only supplies the message types and formats
//! response heads, because its own server (version 0.12.4) is not safe to expose to a network:
//!
//! * It has no timeout except for the TLS handshake, so a silent client keeps a thread for ever.
//! * It does not limit the length of a header line, or the number of headers or connections.
//! * Any error from `accept` except `ECONNABORTED` ends its accept loop, for example `EMFILE`.
//!
//! A relay in front of that server could filter the requests, but was slower in a trial.
//!
//! ```text
//!  listener -> registry -> pool -> connection: head -> body -> Handler -> reply
//! ```
//!
//! | file | purpose |
//! |---|---|
//! | `listener` | binding, the accept loop, shutdown |
//! | `registry` | open connections, admission and eviction |
//! | `pool` | connection threads |
//! | `stream`, `encrypted` | socket I/O with deadlines, plain and over TLS |
//! | `input` | the input buffer |
//! | `connection` | the request loop |
//! | `head`, `body` | strict request parsing |
//! | `reply`, `outlet` | sending responses; sending bodies as they are generated |
//! | `writing` | socket writes; timeouts for slow clients |
//! | `types` | the interface for handlers |
//! | `limits`, `counters` | limits and metrics |
//!
//! Invariants:
//! * No allocation is sized by a number that a client sent.
//! * Only complete, strictly parsed requests are executed. Ambiguous framing closes the connection.
//! * A truncated response never looks complete. This holds even if the process is killed while it
//!   answers an HTTP/1.0 client, for which closing the connection normally ends the body.

mod body;
mod connection;
mod counters;
mod encrypted;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod head;
mod input;
mod limits;
mod listener;
mod outlet;
mod pool;
mod registry;
mod reply;
mod stream;
mod types;
mod writing;

pub use body::Body;
pub use counters::{Count, Counters, Tally};
pub use encrypted::is_refusal_of_clear;
pub use limits::Limits;
pub use listener::{Listener, Server};
pub use outlet::Outlet;
pub(crate) use pool::limit_threads;
pub use types::{Client, Content, Handler, Header, Method, Push, Reply, Request};
