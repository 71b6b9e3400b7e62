//! Constructors for common responses.
//!
//! Text errors match those of Go's HTTP library, because scripts compare them. They end in a
//! newline and have a `nosniff` header.

use std::io::{self, Read};
use std::time::Duration;

use crate::http::{Content, Push, Reply};

/// The JSON content type, spelled as in rqlite.
pub(in crate::api) const JSON: &str = "application/json; charset=utf-8";
pub(in crate::api) const PLAIN: &str = "text/plain; charset=utf-8";

/// Status of an SQL error, if the request asks for one.
pub(in crate::api) const SQL_FAILED: u16 = 400;
/// Status of a request that was not executed and can be retried.
pub(in crate::api) const NOT_DONE: u16 = 503;

/// Initial capacity of the header list, enough for most responses.
const HEADERS: usize = 8;

pub(in crate::api) fn empty(status: u16) -> Reply {
    Reply { status, headers: Vec::with_capacity(HEADERS), content: Content::Empty }
}

/// A plain-text error response.
pub(in crate::api) fn text(status: u16, sentence: &str) -> Reply {
    let mut reply = bytes(format!("{sentence}\n").into_bytes());
    reply.status = status;
    reply.headers.push(("Content-Type", PLAIN.into()));
    reply.headers.push(("X-Content-Type-Options", "nosniff".into()));
    reply
}

/// A 503 response that asks the client to retry in one second.
pub(in crate::api) fn busy(sentence: &str) -> Reply {
    let mut reply = text(503, sentence);
    reply.headers.push(("Retry-After", "1".into()));
    reply
}

/// A 429 response for an address that sent too many wrong passwords.
pub(in crate::api) fn closed(rest: Duration) -> Reply {
    let sentence = "too many wrong passwords have come from this address: try again later";
    let mut reply = text(429, sentence);
    let seconds = rest.as_secs() + 1;
    reply.headers.push(("Retry-After", seconds.to_string().into()));
    reply
}

/// A 200 response. The route supplies the content type.
pub(in crate::api) fn bytes(body: Vec<u8>) -> Reply {
    Reply { content: Content::Bytes(body), ..empty(200) }
}

/// A 200 response whose body is generated while it is sent.
pub(in crate::api) fn pushed(make: Push) -> Reply {
    Reply { content: Content::Pushed(make), ..empty(200) }
}

pub(in crate::api) fn redirect(status: u16, location: String) -> Reply {
    let mut reply = empty(status);
    reply.headers.push(("Location", location.into()));
    reply
}

pub(in crate::api) fn served_by(mut reply: Reply, address: &str) -> Reply {
    reply.headers.push(("X-RQLITE-SERVED-BY", address.to_owned().into()));
    reply
}

/// Keeps `permit` until a streamed response is sent.
pub(in crate::api) fn holding(reply: Reply, permit: impl Send + 'static) -> Reply {
    struct Holding<P>(Box<dyn Read + Send>, P);
    impl<P> Read for Holding<P> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(buffer)
        }
    }
    let content = match reply.content {
        content @ (Content::Empty | Content::Bytes(_)) => content,
        Content::Stream { length, source } => {
            Content::Stream { length, source: Box::new(Holding(source, permit)) }
        }
        Content::Pushed(make) => Content::Pushed(Box::new(move |outlet| {
            let _permit = permit;
            make(outlet)
        })),
    };
    Reply { content, ..reply }
}
