//! The request loop of one HTTP connection: read a request head, call the handler, send the
//! response, drain the unread body, and repeat.
//!
//! A thread of `http::pool` calls `serve` for each accepted connection. Pipelined requests are
//! handled one at a time. An error or a panic ends only this connection.

use std::io::ErrorKind;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::body::{Body, RequestReader, UnreadBody};
use super::counters::{Count, Tally};
use super::head::{self, HeadError, HeadFields, HeadScanner, RequestHead};
use super::limits::{INPUT_BYTES, Limits};
use super::registry::{ClientSocket, SocketRegistry};
use super::reply::{self, CachedHead, SendError, SendOptions};
use super::stream::ClientStream;
use super::types::{Client, Content, Handler, Method, Request};
use crate::common::os::SendWindow;
use crate::common::tls::Doorkeeper;

/// State shared by all connections of a server.
pub(super) struct ListenerState {
    pub(super) handler: Arc<dyn Handler>,
    pub(super) limits: Limits,
    pub(super) registry: SocketRegistry,
    pub(super) tally: Arc<Tally>,
    /// The TLS acceptor; `None` for plain HTTP.
    pub(super) tls_acceptor: Option<Arc<Doorkeeper>>,
    /// Whether responses are paced by a [`SendWindow`], so that they do not congest a slow link.
    pub(super) is_paced: bool,
}

/// How a connection ends.
#[derive(Clone, Copy)]
enum CloseMode {
    /// Close immediately, because no data is in flight or the client has disconnected.
    Close,
    /// Close after giving the client time to read the response, because it may still be sending.
    Linger,
    /// Reset, because a response is incomplete.
    Reset,
}

/// Serves one connection to its end. Never panics.
pub(super) fn serve(
    shared: &ListenerState,
    socket: &Arc<ClientSocket>,
    last_head: &mut CachedHead,
) {
    let served = catch_unwind(AssertUnwindSafe(|| {
        // Setting up the stream fails if the client has already reset the connection.
        let Ok(mut stream) = ClientStream::new(Arc::clone(socket), &shared.limits) else { return };
        stream.window = shared.is_paced.then(SendWindow::default);
        if let Some(acceptor) = &shared.tls_acceptor
            && !stream.encrypt(acceptor, &shared.limits)
        {
            return;
        }
        let (incoming, fields, head_buffer) =
            (RequestReader::new(stream), HeadFields::default(), Vec::new());
        let mut connection =
            HttpConnection { shared, incoming, fields, head_buffer, last_head, is_fresh: true };
        let close_mode = connection.run();
        connection.end(close_mode);
    }));
    if served.is_err() {
        shared.tally.increment(Count::Panics);
        socket.reset();
    }
    shared.registry.remove(socket);
}

struct HttpConnection<'s> {
    shared: &'s ListenerState,
    incoming: RequestReader,
    /// Reused across requests to avoid allocations, as is `head_buffer` for response heads.
    fields: HeadFields,
    head_buffer: Vec<u8>,
    last_head: &'s mut CachedHead,
    /// Whether no request has been answered yet.
    is_fresh: bool,
}

impl HttpConnection<'_> {
    fn run(&mut self) -> CloseMode {
        loop {
            let head = match self.next_head() {
                Ok(Some(head)) => head,
                Ok(None) => return CloseMode::Close,
                Err(refusal) => return self.refuse(refusal),
            };
            if let Err(close_mode) = self.answer(head) {
                return close_mode;
            }
        }
    }

    fn end(&mut self, close_mode: CloseMode) {
        let stream = &mut self.incoming.stream;
        match close_mode {
            CloseMode::Close => stream.close(),
            CloseMode::Reset => stream.socket.reset(),
            CloseMode::Linger => {
                // Mark the connection idle, so that eviction or shutdown can close it.
                if self.shared.registry.mark_idle(&stream.socket) {
                    stream.close_lingering(self.shared.limits.linger);
                } else {
                    stream.close_lingering(self.shared.limits.linger / 8);
                }
            }
        }
    }

    /// Waits for a complete request head. One blank line before it is skipped (RFC 9112, section
    /// 2.2). Returns `None` if the client has disconnected or the idle timeout has expired.
    fn next_head(&mut self) -> Result<Option<RequestHead>, HeadError> {
        let limits = &self.shared.limits;
        let mut scan = HeadScanner::default();
        let mut deadline = None;
        let mut may_skip = true;
        loop {
            let input = &mut self.incoming.input;
            if may_skip && input.pending().starts_with(b"\r\n") {
                input.consume(2);
                may_skip = false;
                scan = HeadScanner::default();
            }
            let is_skipping = may_skip && input.pending() == b"\r";
            if !is_skipping && let Some(end) = scan.find_end(input.pending(), limits)? {
                let head = head::parse(&input.pending()[..end], &mut self.fields)?;
                input.consume(end);
                return Ok(Some(head));
            }
            let read = if input.is_empty() {
                self.incoming.stream.read_idle(input.spare())
            } else {
                let until = *deadline.get_or_insert_with(|| Instant::now() + limits.head_timeout);
                self.incoming.stream.read_until(input.spare(), until)
            };
            match read.map_err(|error| error.kind()) {
                Ok(count @ 1..) => input.filled(count),
                Err(ErrorKind::TimedOut) if input.is_empty() => {
                    self.shared.tally.increment(Count::IdleTimeouts);
                    return Ok(None);
                }
                Err(ErrorKind::TimedOut) => {
                    self.shared.tally.increment(Count::HeadTimeouts);
                    return Err(HeadError { status: 408, reason: "the head took too long" });
                }
                Ok(0) | Err(_) => return Ok(None),
            }
        }
    }

    fn refuse(&mut self, refusal: HeadError) -> CloseMode {
        self.shared.tally.increment(Count::BadRequests);
        if !self.shared.registry.mark_busy(&self.incoming.stream.socket) {
            return CloseMode::Close;
        }
        let reply = reply::text(refusal.status, refusal.reason);
        let options = SendOptions { is_head: false, is_http_1_0: false, keeps_alive: false };
        match reply::send(
            &mut self.incoming.stream,
            &mut self.head_buffer,
            self.last_head,
            reply,
            options,
        ) {
            Ok(_) => CloseMode::Linger,
            Err(_) => CloseMode::Reset,
        }
    }

    /// Handles one request. `Err` means that the connection must end, and specifies how.
    fn answer(&mut self, head: RequestHead) -> Result<(), CloseMode> {
        let ListenerState { registry, limits, tally, .. } = self.shared;
        if !registry.mark_busy(&self.incoming.stream.socket) {
            return Err(CloseMode::Close);
        }
        tally.increment(Count::Requests);
        self.incoming.begin(head.framing, head.expects_continue, limits);
        let is_head = head.method == Method::Head;
        let (is_http_1_0, keeps_alive) = (head.is_http_1_0, head.keeps_alive);
        let may_write = !matches!(head.method, Method::Get | Method::Head);
        self.incoming.stream.socket.is_http_1_0.store(head.is_http_1_0, Ordering::Relaxed);
        let reply = self.call_handler(head.method);

        let unread = self.incoming.discard_buffered(limits.drain_bytes_max);
        let handler_ok = reply.is_some();
        let reply = reply.unwrap_or_else(|| internal_error(may_write));
        let keeps_alive =
            keeps_alive && handler_ok && unread != UnreadBody::Much && !registry.is_closing();
        let options = SendOptions { is_head, is_http_1_0, keeps_alive };
        let keeps_alive = self.send(reply, options)?;

        if !keeps_alive {
            let is_clean = unread == UnreadBody::Nothing && self.incoming.input.is_empty();
            return Err(if is_clean { CloseMode::Close } else { CloseMode::Linger });
        }
        if !registry.mark_idle(&self.incoming.stream.socket) {
            return Err(CloseMode::Linger);
        }
        if unread == UnreadBody::Little && !self.incoming.drain(limits.drain_bytes_max) {
            return Err(CloseMode::Linger);
        }
        self.become_idle()
    }

    /// Calls the handler. Returns `None` if it panicked.
    fn call_handler(&mut self, method: Method) -> Option<super::Reply> {
        let HeadFields { path, query, headers } = mem::take(&mut self.fields);
        let socket = Arc::clone(&self.incoming.stream.socket);
        let (peer, body) = (socket.peer, Body { incoming: &mut self.incoming });
        let client = Client { socket };
        let mut request = Request { method, path, query, headers, peer, body, client };
        let handler = &self.shared.handler;
        let reply = catch_unwind(AssertUnwindSafe(|| handler.answer(&mut request)));
        if reply.is_err() {
            self.shared.tally.increment(Count::Panics);
            log::error!("the handler of {} {:?} panicked", request.method, request.path);
        }
        let Request { path, query, headers, .. } = request;
        self.fields = HeadFields { path, query, headers };
        reply.ok()
    }

    /// Sends a response. Returns whether the connection can be kept alive.
    fn send(&mut self, reply: super::Reply, options: SendOptions) -> Result<bool, CloseMode> {
        let stream = &mut self.incoming.stream;
        // In HTTP/1.0, a body of unknown length ends when the connection closes. Until the body is
        // complete, any close must therefore be a reset, or a truncated body would look complete.
        let ends_by_close = options.is_http_1_0
            && matches!(reply.content, Content::Stream { length: None, .. } | Content::Pushed(_));
        if ends_by_close {
            stream.socket.reset_on_close(true).map_err(|_| CloseMode::Reset)?;
        }
        let sent = reply::send(stream, &mut self.head_buffer, self.last_head, reply, options);
        if ends_by_close && sent.is_ok() {
            stream.socket.reset_on_close(false).map_err(|_| CloseMode::Reset)?;
        }
        sent.map_err(|error| {
            if let SendError::Source(error) = error {
                self.shared.tally.increment(Count::BrokenReplies);
                log::warn!("a response was aborted because its source failed: {error}");
            }
            CloseMode::Reset
        })
    }

    /// Frees oversized buffers, and switches to the idle timeout after the first response.
    fn become_idle(&mut self) -> Result<(), CloseMode> {
        self.incoming.input.shrink();
        if self.head_buffer.capacity() > INPUT_BYTES {
            self.head_buffer = Vec::new();
        }
        let HeadFields { path, query, headers } = &self.fields;
        let capacity = path.capacity() + query.capacity();
        let capacity = headers.iter().fold(capacity, |sum, (_, value)| sum + value.capacity());
        if capacity > INPUT_BYTES {
            self.fields = HeadFields::default();
        }
        if mem::take(&mut self.is_fresh) {
            let idle_timeout = self.shared.limits.idle_timeout;
            self.incoming.stream.set_idle_timeout(idle_timeout).map_err(|_| CloseMode::Close)?;
        }
        Ok(())
    }
}

/// Returns the response to send after a handler panic. A request that can write may have been
/// partly executed, so its outcome is reported as unknown.
fn internal_error(may_write: bool) -> super::Reply {
    let reply = reply::text(500, "the request could not be answered: internal error");
    if may_write { reply.of_unknown_outcome() } else { reply }
}
