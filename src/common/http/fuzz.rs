//! Fuzz target for a whole server connection.
//!
//! The input goes through a socket pair twice: in a single write, and then byte by byte. Both runs
//! must yield the same requests and bodies, because a difference would allow request smuggling.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};

use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};

use super::connection::{ListenerState, serve};
use super::counters::{Count, Tally};
use super::registry::SocketRegistry;
use super::reply::CachedHead;
use super::{Content, Handler, Limits, Reply, Request};
use crate::common::os;

/// Input limit. All input must fit in the socket buffer before the server reads it.
const BYTES_MAX: usize = 2048;

pub(crate) fn connection(data: &[u8]) {
    // The first byte sets the size of the handler's reads.
    let Some((read_size, sent)) = data.split_first() else { return };
    let sent = &sent[..sent.len().min(BYTES_MAX)];
    let read_size = usize::from(*read_size) + 1;
    let whole = serve_input(sent, SocketType::STREAM, read_size);
    let whole = whole.expect("the buffers of a socket hold this");
    // SEQPACKET delivers one byte per read, but its buffer holds fewer bytes.
    if let Some(bytewise) = serve_input(sent, SocketType::SEQPACKET, read_size) {
        assert_eq!(whole, bytewise, "other requests came out of single bytes");
    }
}

/// A request as the handler saw it: request line, headers, body and read error.
type SeenRequest = (String, Vec<(String, String)>, Vec<u8>, Option<ErrorKind>);

struct Recorder {
    seen: Mutex<Vec<SeenRequest>>,
    read_size: usize,
}

impl Handler for Recorder {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        let head = format!("{} {} {}", request.method, request.path, request.query);
        assert!(request.path.starts_with('/') || request.path == "*", "{head:?}");
        let length = request.body.length();
        let (mut body, mut buffer) = (Vec::new(), vec![0; self.read_size]);
        let read_error = loop {
            match request.body.read(&mut buffer) {
                Ok(0) => break None,
                Ok(count) => body.extend_from_slice(&buffer[..count]),
                Err(error) => break Some(error.kind()),
            }
        };
        if read_error.is_none() {
            let read = body.len() as u64;
            assert!(length.is_none_or(|length| length == read), "{length:?} and not {read}");
        }
        os::lock(&self.seen).push((head, request.headers.clone(), body, read_error));
        Reply { status: 200, headers: Vec::new(), content: Content::Empty }
    }
}

/// Serves `sent` and returns the requests seen, or `None` if it overflows the socket buffer.
fn serve_input(sent: &[u8], kind: SocketType, read_size: usize) -> Option<Vec<SeenRequest>> {
    let pair = socketpair(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None);
    let (client, server) = pair.expect("there are sockets");
    let (mut client, server) = (TcpStream::from(client), TcpStream::from(server));
    client.set_nonblocking(true).expect("a socket can be told");
    let chunk_size = if kind == SocketType::STREAM { sent.len().max(1) } else { 1 };
    for chunk in sent.chunks(chunk_size) {
        client.write_all(chunk).ok()?;
    }
    client.shutdown(Shutdown::Write).expect("it is connected");

    let recorder = Arc::new(Recorder { seen: Mutex::default(), read_size });
    let tally = Arc::new(Tally::default());
    let shared = ListenerState {
        handler: Arc::clone(&recorder) as Arc<dyn Handler>,
        limits: Limits::default(),
        registry: SocketRegistry::new(Arc::clone(&tally)),
        tally: Arc::clone(&tally),
        tls_acceptor: None,
        is_paced: false,
    };
    let peer = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let link = shared.registry.admit(server, peer, &shared.limits).expect("it is the only one");
    serve(&shared, &link, &mut CachedHead::default());
    assert_eq!(tally.snapshot().get(Count::Panics), 0, "something panicked");
    let seen = std::mem::take(&mut *os::lock(&recorder.seen));
    Some(seen)
}
