//! The interface between the HTTP server and its handlers: `Handler`, `Request` and `Reply`.

use std::any::Any;
use std::borrow::Cow;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

pub use tiny_http::Method;

use super::body::Body;
use super::outlet::Outlet;
use super::registry::ClientSocket;

/// A request with a validated head and an unread body.
pub struct Request<'c> {
    /// The request method. A method that is not registered is `NonStandard`.
    pub method: Method,
    /// The path, not decoded. Starts with `/`, or is `*` for `OPTIONS *`.
    pub path: String,
    /// The query string, not decoded; empty if there is none.
    pub query: String,
    /// The headers: names as sent, and trimmed values without control characters. Invalid UTF-8
    /// becomes U+FFFD.
    pub headers: Vec<(String, String)>,
    /// The client's address.
    pub peer: SocketAddr,
    /// The body. Reading a truncated body fails instead of returning EOF.
    pub body: Body<'c>,
    /// Detects a disconnect while the request is being handled.
    pub client: Client,
}

impl Request<'_> {
    /// Returns the first header with this name, ignoring case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers_named(name).next()
    }

    /// All headers of this name, in order.
    pub fn headers_named(&self, name: &str) -> impl Iterator<Item = &str> {
        let matching =
            self.headers.iter().filter(move |(field, _)| field.eq_ignore_ascii_case(name));
        matching.map(|(_, value)| value.as_str())
    }

    /// Whether the request comes from a program on this host and shows no sign of having been
    /// relayed for someone else, as a proxy or a browser would do.
    pub(crate) fn is_from_this_machine(&self) -> bool {
        let (socket, peer) = (&self.client.socket, self.peer.ip().to_canonical());
        // The client of a Unix socket has the unspecified address.
        let is_local = peer.is_loopback()
            || peer.is_unspecified()
            || socket.tcp.local_addr().is_ok_and(|local| local.ip().to_canonical() == peer);
        let is_relayed = self.headers.iter().any(|(name, _)| {
            let name = name.to_ascii_lowercase();
            name.contains("forwarded") || name.ends_with("-ip") || name == "via" || name == "origin"
        });
        // By default, nginx adds no forwarding header, but it does use HTTP/1.0.
        is_local && !is_relayed && !socket.is_http_1_0.load(Ordering::Relaxed)
    }
}

/// A cheap handle for checking the connection from any thread.
#[derive(Clone)]
pub struct Client {
    pub(super) socket: Arc<ClientSocket>,
}

impl Client {
    /// Whether the peer has closed or reset the connection. Costs one `poll` and ignores unread
    /// data.
    ///
    /// A half-close counts as gone, because TCP cannot distinguish it from a close, and queries
    /// must stop when their client leaves. No HTTP library half-closes before it has the response.
    /// A response that is already complete is still sent to such a client.
    pub fn is_gone(&self) -> bool {
        self.socket.is_gone()
    }

    /// The address of this host at which the client has connected.
    pub(crate) fn local_address(&self) -> Option<SocketAddr> {
        self.socket.tcp.local_addr().ok()
    }

    /// Interrupts a read that is waiting for more of the request. The response can still be sent.
    pub(crate) fn stop_reading(&self) {
        self.socket.tcp.shutdown(std::net::Shutdown::Read).ok();
    }

    /// Resets the connection, which interrupts a write that is waiting for the client.
    pub(crate) fn reset(&self) {
        self.socket.reset();
    }

    /// Attaches a value to the connection, which keeps it alive until the connection ends. Only the
    /// first call on a connection runs `make`; later calls return the same value.
    pub(crate) fn keep(
        &self,
        make: impl FnOnce() -> Arc<dyn Any + Send + Sync>,
    ) -> Weak<dyn Any + Send + Sync> {
        Arc::downgrade(self.socket.attachment.get_or_init(make))
    }
}

/// An HTTP response.
pub struct Reply {
    /// The HTTP status.
    pub status: u16,
    /// Response headers. Those that the listener sets (length, date, connection, server) are
    /// ignored. A value with non-ASCII or control characters turns the response into a 500.
    pub headers: Vec<Header>,
    /// The body; not sent for HEAD, 204 and 304.
    pub content: Content,
}

/// The header that marks a request's outcome as unknown.
const OUTCOME: (&str, &str) = ("X-QUORLITE-OUTCOME", "unknown");

impl Reply {
    /// Adds the header saying that the request may or may not have been executed.
    #[must_use]
    pub fn of_unknown_outcome(mut self) -> Self {
        self.headers.push((OUTCOME.0, OUTCOME.1.into()));
        self
    }

    /// Whether the response has the unknown-outcome header.
    pub fn is_of_unknown_outcome(&self) -> bool {
        self.headers.iter().any(|(name, value)| *name == OUTCOME.0 && value == OUTCOME.1)
    }
}

/// The name and value of a response header. Most values are static, so they need no allocation.
pub type Header = (&'static str, Cow<'static, str>);

/// A reply's body.
pub enum Content {
    /// No body. The response has `Content-Length: 0`, except with status 204 or 304.
    Empty,
    /// A body in memory.
    Bytes(Vec<u8>),
    /// A body read from a source. Without a length it is chunked, or for HTTP/1.0 ends with the
    /// connection. If the source fails or ends early, the connection is reset.
    Stream {
        /// Exact length in bytes, if known.
        length: Option<u64>,
        /// The source, dropped as soon as the client is gone.
        source: Box<dyn Read + Send>,
    },
    /// A body that a producer writes as it is generated.
    Pushed(Push),
}

/// A body producer that runs on the connection's thread. It writes to the outlet and returns the
/// final bytes. If it never writes, those bytes are sent like [`Content::Bytes`]. Otherwise the
/// body is sent like a stream without a length, and an error resets the connection.
pub type Push = Box<dyn FnOnce(&mut Outlet<'_>) -> io::Result<Vec<u8>> + Send>;

/// Handles requests on the connection's thread. A panic produces a 500 response.
pub trait Handler: Send + Sync + 'static {
    /// Handles one request. A small unread body is drained; a large one closes the connection.
    fn answer(&self, request: &mut Request<'_>) -> Reply;
}
