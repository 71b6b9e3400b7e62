//! Constructors for common responses.
//!
//! Text errors match those of Go's HTTP library, which rqlite uses, because scripts compare them.
//! They end in a newline and have a `nosniff` header.

use std::borrow::Cow;
use std::io::Read;
use std::time::Duration;

use crate::common::http::{Content, Push, Reply};
use crate::common::util::error_code::{self, ErrorCode};
use crate::common::util::streams::ReaderWithPermit;

/// The JSON content type, spelled as in rqlite.
pub(in crate::api) const JSON: &str = "application/json; charset=utf-8";
pub(in crate::api) const PLAIN: &str = "text/plain; charset=utf-8";

/// The status for an SQL error, if the request has the parameter `fail`.
pub(in crate::api) const SQL_FAILED: u16 = 400;
/// Status of a request that was not executed and can be retried.
pub(in crate::api) const NOT_DONE: u16 = 503;

/// Initial capacity of the header list, enough for most responses.
const HEADERS_CAPACITY: usize = 8;

/// Header with the number of local log entries that the response does not reflect.
const UNAPPLIED_HEADER: &str = "X-QUORLITE-UNAPPLIED";

/// The value of a header.
type HeaderText = Cow<'static, str>;

impl Reply {
    /// Adds a header.
    pub(in crate::api) fn with(
        mut self,
        header: &'static str,
        value: impl Into<HeaderText>,
    ) -> Self {
        self.headers.push((header, value.into()));
        self
    }

    /// Adds the code of the error that this response reports.
    pub(in crate::api) fn with_code(self, code: ErrorCode) -> Self {
        self.with(error_code::HEADER, code.name())
    }
}

pub(in crate::api) fn empty(status: u16) -> Reply {
    Reply { status, headers: Vec::with_capacity(HEADERS_CAPACITY), content: Content::Empty }
}

/// A plain-text error response.
pub(in crate::api) fn text(status: u16, message: &str) -> Reply {
    let reply = Reply { status, ..bytes(format!("{message}\n").into_bytes()) };
    reply.with("Content-Type", PLAIN).with("X-Content-Type-Options", "nosniff")
}

/// A 503 response that asks the client to retry in one second.
pub(in crate::api) fn busy(message: &str) -> Reply {
    text(503, message).with("Retry-After", "1")
}

/// Returns the status for a request that was not executed. A killed request gets 409, so that no
/// client retries it.
pub(in crate::api) fn status_for(code: ErrorCode) -> u16 {
    if code == ErrorCode::Killed { 409 } else { NOT_DONE }
}

pub(in crate::api) fn killed(message: &str) -> Reply {
    text(status_for(ErrorCode::Killed), message).with_code(ErrorCode::Killed)
}

/// A 429 response for an address that sent too many wrong passwords.
pub(in crate::api) fn throttled(remaining: Duration) -> Reply {
    text(429, crate::common::auth::CLOSED)
        .with("Retry-After", (remaining.as_secs() + 1).to_string())
}

/// A 200 response. The route supplies the content type.
pub(in crate::api) fn bytes(body: Vec<u8>) -> Reply {
    Reply { content: Content::Bytes(body), ..empty(200) }
}

/// A 200 response whose body is read while it is sent.
pub(in crate::api) fn stream(length: Option<u64>, source: Box<dyn Read + Send>) -> Reply {
    Reply { content: Content::Stream { length, source }, ..empty(200) }
}

/// A 200 response whose body is generated while it is sent.
pub(in crate::api) fn pushed(make: Push) -> Reply {
    Reply { content: Content::Pushed(make), ..empty(200) }
}

pub(in crate::api) fn redirect(status: u16, location: String) -> Reply {
    empty(status).with("Location", location)
}

/// Keeps `permit` until a streamed response is sent.
pub(in crate::api) fn holding(reply: Reply, permit: impl Send + 'static) -> Reply {
    let content = match reply.content {
        content @ (Content::Empty | Content::Bytes(_)) => content,
        Content::Stream { length, source } => {
            Content::Stream { length, source: Box::new(ReaderWithPermit(source, permit)) }
        }
        Content::Pushed(make) => Content::Pushed(Box::new(move |outlet| {
            let _permit = permit;
            make(outlet)
        })),
    };
    Reply { content, ..reply }
}

/// Adds a header that warns of log entries that the response does not reflect. A node without a
/// leader may not know whether its last entries are committed, but still serves reads at level
/// `none`.
pub(in crate::api) fn with_unapplied(reply: Reply, unapplied: u64) -> Reply {
    if unapplied > 0 { reply.with(UNAPPLIED_HEADER, unapplied.to_string()) } else { reply }
}

/// Builds the redirect URL, keeping the path and query unchanged.
pub(in crate::api) fn location(
    scheme: &str,
    http_address: &str,
    path: &str,
    query: &str,
) -> String {
    let separator = if query.is_empty() { "" } else { "?" };
    format!("{scheme}://{http_address}{path}{separator}{query}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_location_keeps_path_and_query_unchanged() {
        let odd = "q=SELECT%20'a'&&level=%6eone&redirect&x=<\"{}|^`>#?/:@&=;";
        let wanted = format!("http://[::1]:4001/db/query%20/x?{odd}");
        assert_eq!(location("http", "[::1]:4001", "/db/query%20/x", odd), wanted);
        assert_eq!(
            location("https", "localhost:4001", "/db/load", ""),
            "https://localhost:4001/db/load"
        );
    }
}
