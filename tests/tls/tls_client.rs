//! A TLS client that exposes the server's certificate and how the connection ended.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::Value;

use crate::support::server::{Options, Server};
use crate::support::{eventually, tls_provider};
use crate::tls::certificates::{Authority, Identity};

/// Default read and write timeout.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(crate) type TlsConnection = StreamOwned<ClientConnection, TcpStream>;

/// A client that trusts one CA and may present a certificate.
#[derive(Clone)]
pub(crate) struct TestTlsClient(pub(crate) Arc<ClientConfig>);

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct TlsResponse {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl TlsResponse {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

impl TestTlsClient {
    pub(crate) fn new(authority: &Authority, identity: Option<&Identity>) -> TestTlsClient {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from(authority.der())).expect("it is an authority");
        let builder = ClientConfig::builder_with_provider(tls_provider())
            .with_safe_default_protocol_versions()
            .expect("ring knows them")
            .with_root_certificates(roots);
        TestTlsClient(Arc::new(match identity {
            None => builder.with_no_client_auth(),
            Some(identity) => {
                let key = PrivateKeyDer::Pkcs8(identity.secret.clone().into());
                let chain = vec![CertificateDer::from(identity.chain.clone())];
                builder.with_client_auth_cert(chain, key).expect("they belong together")
            }
        }))
    }

    /// Returns a client that offers these ALPN protocols.
    pub(crate) fn offering(&self, protocols: &[&str]) -> TestTlsClient {
        let mut config = (*self.0).clone();
        config.alpn_protocols =
            protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
        TestTlsClient(Arc::new(config))
    }

    /// Connects and completes the handshake.
    pub(crate) fn connect(&self, address: SocketAddr) -> io::Result<TlsConnection> {
        let socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(SILENCE_MAX))?;
        socket.set_write_timeout(Some(SILENCE_MAX))?;
        let name = ServerName::from(address.ip());
        let connection =
            ClientConnection::new(Arc::clone(&self.0), name).map_err(io::Error::other)?;
        let mut stream = StreamOwned::new(connection, socket);
        stream.conn.complete_io(&mut stream.sock)?;
        Ok(stream)
    }

    /// Sends a request on a new connection. A close without `close_notify` is an error.
    pub(crate) fn request(
        &self,
        address: SocketAddr,
        method: &str,
        target: &str,
        body: &[u8],
    ) -> io::Result<TlsResponse> {
        let mut stream = self.connect(address)?;
        write!(
            stream,
            "{method} {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            body.len()
        )?;
        stream.write_all(body)?;
        stream.flush()?;
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes)?;
        parse(&bytes)
    }

    pub(crate) fn get(&self, server: &Server, target: &str) -> TlsResponse {
        let result = self.request(server.http(), "GET", target, b"");
        result.unwrap_or_else(|error| panic!("GET {target}: {error}"))
    }

    pub(crate) fn post(&self, server: &Server, target: &str, body: &Value) -> TlsResponse {
        let result = self.request(server.http(), "POST", target, body.to_string().as_bytes());
        result.unwrap_or_else(|error| panic!("POST {target}: {error}"))
    }

    /// Returns the first value of a query at level none.
    pub(crate) fn value(&self, server: &Server, sql: &str) -> Value {
        let answer = self.post(server, "/db/query?level=none", &serde_json::json!([sql]));
        answer.json()["results"][0]["values"][0][0].clone()
    }

    /// Starts a server and waits until it reports readiness over TLS.
    pub(crate) fn start(&self, flags: &[String]) -> Server {
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        Options::default().flags(&flags).ready(self.ready_probe()).start()
    }

    /// Returns a readiness probe that uses this client.
    pub(crate) fn ready_probe(&self) -> crate::support::server::Ready {
        let tls_client = self.clone();
        Arc::new(move |address| {
            tls_client
                .request(address, "GET", "/readyz", b"")
                .is_ok_and(|answer| answer.status == 200)
        })
    }

    /// Waits until a query returns `wanted`.
    pub(crate) fn await_value(&self, server: &Server, sql: &str, wanted: &Value) {
        eventually(&format!("{sql} gives {wanted}"), SILENCE_MAX, || {
            (self.value(server, sql) == *wanted).then_some(())
        });
    }
}

/// Parses the response to a `Connection: close` request.
fn parse(bytes: &[u8]) -> io::Result<TlsResponse> {
    let end = bytes.windows(4).position(|four| four == b"\r\n\r\n");
    let end = end.ok_or_else(|| io::Error::other("the answer has no head"))?;
    let head = String::from_utf8_lossy(&bytes[..end]).into_owned();
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    let status = status.ok_or_else(|| io::Error::other("the answer has no status"))?;
    let mut body = bytes[end + 4..].to_vec();
    if head.to_ascii_lowercase().contains("transfer-encoding: chunked") {
        body = unchunked(&body);
    }
    Ok(TlsResponse { status, head, body })
}

fn unchunked(mut bytes: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    loop {
        let end = bytes.windows(2).position(|two| two == b"\r\n").expect("a chunk has a size");
        let size = std::str::from_utf8(&bytes[..end]).expect("a size is text");
        let size = usize::from_str_radix(size, 16).expect("a size is a number");
        if size == 0 {
            return body;
        }
        body.extend_from_slice(&bytes[end + 2..end + 2 + size]);
        bytes = &bytes[end + 2 + size + 2..];
    }
}
