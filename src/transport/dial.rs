//! The client's TCP sockets, below ureq and TLS.
//!
//! A large message needs a long timeout on a slow link, so timeouts detect a dead peer too late.
//! With TCP keepalive and a user timeout, the kernel closes a connection that gets no ACKs.

use std::sync::{Arc, Weak};

use ureq::Error;
use ureq::unversioned::transport::{ConnectionDetails, Connector, ShutdownHandle};

use super::limits::{CONNECT_MAX, KEEPALIVE_EVERY, UNACKNOWLEDGED_MAX};
use crate::outbound::{self, Socket};

/// Opens the connections.
#[derive(Debug)]
pub(super) struct Dial;

impl Connector for Dial {
    type Out = Socket;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<Socket>, Error> {
        // The URL holds an IP address, so there is only one.
        let address = details.addrs.first().ok_or(Error::HostNotFound)?;
        let time = details.timeout.not_zero().map_or(CONNECT_MAX, |time| *time);
        let stream = outbound::dial(address, time, KEEPALIVE_EVERY)?;
        #[cfg(target_os = "linux")]
        socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))?;
        let socket = Socket::new(stream, details.config);
        let stream = Arc::downgrade(&socket.stream);
        (details.register_shutdown)(stream as Weak<dyn ShutdownHandle>)?;
        Ok(Some(socket))
    }
}
