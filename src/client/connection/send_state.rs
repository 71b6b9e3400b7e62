//! `ureq` transport wrappers that record whether a request was sent, so that the client knows
//! whether a retry is safe. Also connects to Unix sockets.
//!
//! If no byte was written, the request may go to the next node after any error. The modules
//! `client` and `send_failure` also allow that after a TLS refusal or a partial upload.
//!
//! A server may respond and close the connection during an upload, for example if its disk is full.
//! Sending then stops, but the response is still read.

use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use ureq::http::uri::Authority;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, NextTimeout, Transport,
};
use ureq::{Error, Timeout};

use super::client::is_socket;
use super::liveness::{LivenessProbe, SILENCE_MAX};
use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::socket_file;
use crate::common::outbound::CoalescingSocket;

/// The state of the request in flight.
#[derive(Debug, Default)]
pub(super) struct SendState {
    /// The destination server, as opposed to a proxy.
    target: Mutex<Option<Authority>>,
    /// Checks that the server is alive whenever it has been silent for `SILENCE_MAX`.
    probe: Mutex<Option<LivenessProbe>>,
    has_sent: AtomicBool,
    has_stopped_sending: AtomicBool,
}

impl SendState {
    /// Resets the state for a new request.
    pub(super) fn begin(&self, target: Option<&Authority>, probe: Option<LivenessProbe>) {
        *os::lock(&self.probe) = probe;
        *os::lock(&self.target) = target.cloned();
        self.has_sent.store(false, Ordering::Relaxed);
        self.has_stopped_sending.store(false, Ordering::Relaxed);
    }

    /// Whether any byte of the request was passed to the operating system.
    pub(super) fn has_sent(&self) -> bool {
        self.has_sent.load(Ordering::Relaxed)
    }

    /// Whether the server closed the connection during sending.
    pub(super) fn has_stopped_sending(&self) -> bool {
        self.has_stopped_sending.load(Ordering::Relaxed)
    }
}

/// Connects to the Unix socket if the URL refers to it, and otherwise uses the inner connector.
#[derive(Debug)]
pub(super) struct UnixConnector<C>(pub(super) Option<PathBuf>, pub(super) C);

impl<C: Connector> Connector for UnixConnector<C> {
    type Out = Either<C::Out, CoalescingSocket>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        chained: Option<()>,
    ) -> Result<Option<Self::Out>, Error> {
        let path = match &self.0 {
            Some(path) if is_socket(details.uri) => path,
            Some(_) | None => return Ok(self.1.connect(details, chained)?.map(Either::A)),
        };
        let stream = socket_file::connect(path).map_err(|error| explain_socket(path, &error))?;
        Ok(Some(Either::B(CoalescingSocket::new(OwnedFd::from(stream).into(), details.config))))
    }
}

fn explain_socket(path: &Path, error: &io::Error) -> io::Error {
    if !matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound) {
        return durable::at(path, error);
    }
    let text = format!(
        "no server or protect is running at {}. If protect runs with --state or --socket, give that \
         path to -H",
        path.display()
    );
    io::Error::new(error.kind(), text)
}

/// Puts a [`TrackedTransport`] around connections to the target.
#[derive(Debug)]
pub(super) struct TrackingConnector(pub(super) Arc<SendState>);

impl<In: Transport> Connector<In> for TrackingConnector {
    type Out = TrackedTransport<In>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        chained: Option<In>,
    ) -> Result<Option<Self::Out>, Error> {
        let is_target = details.uri.authority() == os::lock(&self.0.target).as_ref();
        let send_state = is_target.then(|| Arc::clone(&self.0));
        Ok(chained.map(|inner| TrackedTransport { inner, send_state, has_reoffered_input: false }))
    }
}

/// A connection that records its writes in a [`SendState`].
#[derive(Debug)]
pub(super) struct TrackedTransport<T> {
    inner: T,
    /// `None` for a connection to a proxy.
    send_state: Option<Arc<SendState>>,
    /// Whether buffered input was offered to ureq again since the last write.
    has_reoffered_input: bool,
}

impl<T: Transport> Transport for TrackedTransport<T> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.inner.buffers()
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.has_reoffered_input = false;
        let Some(send_state) = &self.send_state else {
            return self.inner.transmit_output(amount, timeout);
        };
        if send_state.has_stopped_sending() {
            return Ok(());
        }
        send_state.has_sent.store(true, Ordering::Relaxed);
        match self.inner.transmit_output(amount, timeout) {
            Err(Error::Io(error))
                if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) =>
            {
                send_state.has_stopped_sending.store(true, Ordering::Relaxed);
                Ok(())
            }
            sent => sent,
        }
    }

    fn await_input(&mut self, mut timeout: NextTimeout) -> Result<bool, Error> {
        // ureq peeks at an error response while waiting for `100 Continue`. It would then wait for
        // more input and hang if the server keeps the connection open.
        if !self.has_reoffered_input && !self.inner.buffers().input().is_empty() {
            self.has_reoffered_input = true;
            return Ok(true);
        }
        // The idle timeout does not apply while the server prepares its response.
        if timeout.reason == Timeout::RecvResponse {
            timeout.per_read = None;
        }
        let Some(send_state) = &self.send_state else { return self.inner.await_input(timeout) };
        // Take the probe out of the state, because the probe's own request also passes through
        // here.
        let probe = os::lock(&send_state.probe).take();
        let Some(probe) = probe else { return self.inner.await_input(timeout) };
        timeout.per_read = Some(SILENCE_MAX.into());
        let has_progressed = match self.inner.await_input(timeout) {
            // If the probe succeeds, ureq calls this function again with the remaining time.
            Err(Error::Timeout(Timeout::PerRead)) => probe.check().map(|()| true),
            other => other,
        };
        *os::lock(&send_state.probe) = Some(probe);
        has_progressed
    }

    fn is_open(&mut self) -> bool {
        self.inner.is_open()
    }

    fn is_tls(&self) -> bool {
        self.inner.is_tls()
    }
}
