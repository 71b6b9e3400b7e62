//! A socket below ureq and TLS that sends the head and a small body of a request in one packet.

use std::io::{self, ErrorKind, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use ureq::Error;
use ureq::unversioned::transport::{Buffers, LazyBuffers, NextTimeout, Transport};

use crate::os::Eager;

/// Most bytes that wait for the rest of their request. Beyond this, copying costs more than a
/// second packet.
const UNSENT_BYTES_MAX: usize = 16 << 10;

/// One connection.
#[derive(Debug)]
pub(crate) struct Socket {
    pub(crate) stream: Arc<TcpStream>,
    buffers: LazyBuffers,
    /// Output that leaves before the next read. ureq writes head and body separately, and each
    /// write would wake the peer.
    unsent: Vec<u8>,
    /// The timeouts that are set on the socket. Setting one is a system call.
    read_timeout: Option<Duration>,
    write_timeout: Option<Duration>,
    eager: Eager,
}

impl Socket {
    pub(crate) fn new(stream: TcpStream, config: &ureq::config::Config) -> Self {
        let buffers = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
        let stream = Arc::new(stream);
        Self {
            stream,
            buffers,
            unsent: Vec::new(),
            read_timeout: None,
            write_timeout: None,
            eager: Eager::default(),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        let sent = (&*self.stream).write_all(&self.unsent);
        self.unsent.clear();
        sent
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // No read follows a TLS alert, and the alert tells the peer why the handshake failed.
        if !self.unsent.is_empty() {
            let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
            rustix::net::send(&*self.stream, &self.unsent, flags).ok();
        }
    }
}

impl Transport for Socket {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        let timeout = timeout.for_write();
        let time = timeout.not_zero().map(|time| *time);
        if time != self.write_timeout {
            self.stream.set_write_timeout(time)?;
            self.write_timeout = time;
        }
        if self.unsent.len() + amount <= UNSENT_BYTES_MAX {
            self.unsent.extend_from_slice(&self.buffers.output()[..amount]);
            return Ok(());
        }
        self.flush().map_err(|error| failure(error, timeout))?;
        let sent = (&*self.stream).write_all(&self.buffers.output()[..amount]);
        sent.map_err(|error| failure(error, timeout))
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        let timeout = timeout.for_read();
        self.flush().map_err(|error| failure(error, timeout))?;
        let time = timeout.not_zero().map(|time| *time);
        if time != self.read_timeout {
            self.stream.set_read_timeout(time)?;
            self.read_timeout = time;
        }
        let count = loop {
            match self.eager.read(&self.stream, self.buffers.input_append_buf()) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => break read.map_err(|error| failure(error, timeout))?,
            }
        };
        self.buffers.input_appended(count);
        Ok(count > 0)
    }

    /// Whether the connection is reusable: not closed, and without unexpected input.
    fn is_open(&mut self) -> bool {
        let flags = RecvFlags::PEEK | RecvFlags::DONTWAIT;
        rustix::net::recv(&*self.stream, &mut [0], flags) == Err(Errno::AGAIN)
    }
}

fn failure(error: io::Error, timeout: NextTimeout) -> Error {
    match error.kind() {
        ErrorKind::WouldBlock => Error::Timeout(timeout.reason),
        _ => Error::Io(error),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::TcpListener;

    use ureq::unversioned::transport::TransportAdapter;
    use ureq::unversioned::transport::time::Instant;

    use super::*;

    #[test]
    fn small_and_large_writes_arrive_in_order_also_without_a_read() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let socket = Socket::new(stream, &crate::outbound::config().build());
        let mut socket = TransportAdapter::new(socket.boxed(), Arc::new(Instant::now));
        let parts = [vec![1; 100], vec![2; UNSENT_BYTES_MAX], vec![3; 7]];
        parts.iter().for_each(|part| socket.write_all(part).unwrap());
        drop(socket);
        let mut arrived = Vec::new();
        listener.accept().unwrap().0.read_to_end(&mut arrived).unwrap();
        assert_eq!(arrived, parts.concat());
    }
}
