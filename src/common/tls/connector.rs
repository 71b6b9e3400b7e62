//! A TLS connector for the HTTP client ureq, built on `tls::outgoing`.
//!
//! ureq's own connector is not used for three reasons. It panics if a key does not match its
//! certificate, it rejects a self-signed server certificate even if that is in the CA file, and
//! enabling it would affect every other use of ureq.

use std::io::{Read as _, Write as _};
use std::sync::Arc;

use rustls::{ClientConnection, StreamOwned};
use ureq::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, Transport,
    TransportAdapter,
};

use super::files::Unusable;
use super::outgoing::{Caller, Trust};
use super::session;

/// A ureq connector that adds TLS for https URLs.
#[derive(derive_more::Debug)]
#[debug("Layer")]
pub struct Layer {
    caller: Arc<Caller>,
    /// The host name to verify, for URLs that hold only an IP address.
    host: Option<String>,
}

impl Layer {
    /// Loads the files in `trust`. Fails if one is unreadable or invalid, or the key does not
    /// match.
    pub fn new(trust: &Trust) -> Result<Layer, Unusable> {
        let caller = Arc::new(Caller::new(trust.clone())?);
        Ok(Layer { caller, host: None })
    }

    /// Creates a connector that trusts only these certificates.
    pub(crate) fn trusting(pem: &str) -> Result<Layer, Unusable> {
        Ok(Layer { caller: Arc::new(Caller::trusting(pem)?), host: None })
    }

    /// Creates a connector that verifies `host` instead of the URL's host. Its handshake errors are
    /// recognized by [`super::is_not_begun`].
    pub fn to(caller: Arc<Caller>, host: &str) -> Layer {
        Layer { caller, host: Some(host.to_owned()) }
    }
}

impl<In: Transport> Connector<In> for Layer {
    type Out = Either<In, Encrypted>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        chained: Option<In>,
    ) -> Result<Option<Self::Out>, Error> {
        let Some(plain) = chained else { return Ok(None) };
        if !details.needs_tls() {
            return Ok(Some(Either::A(plain)));
        }
        let host = self.host.as_deref().or(details.uri.host()).unwrap_or_default();
        let connection = self.caller.new_connection(host, Vec::new())?;
        let mut adapter = TransportAdapter::new(plain.boxed(), Arc::clone(&details.current_time));
        adapter.set_timeout(details.timeout);
        let mut stream = StreamOwned::new(connection, adapter);
        let handshake = stream.conn.complete_io(&mut stream.sock);
        handshake.map_err(|error| match self.host {
            Some(_) => session::not_begun(&error),
            None => error,
        })?;
        let sizes = (details.config.input_buffer_size(), details.config.output_buffer_size());
        let buffers = LazyBuffers::new(sizes.0, sizes.1);
        Ok(Some(Either::B(Encrypted { buffers, stream })))
    }
}

/// An encrypted connection.
#[derive(derive_more::Debug)]
#[debug("Encrypted({:?})", stream.sock.inner())]
pub struct Encrypted {
    buffers: LazyBuffers,
    stream: StreamOwned<ClientConnection, TransportAdapter>,
}

impl Transport for Encrypted {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(&self.buffers.output()[..amount])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.stream.sock.set_timeout(timeout);
        let amount = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}
