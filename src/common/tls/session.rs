//! A client or server TLS session that is independent of its socket, and readable messages for TLS
//! errors.
//!
//! The caller drives all I/O and does all waiting, so it can apply its own deadlines. Memory is
//! bounded: input is decrypted one record at a time, and pending output is limited to
//! [`BUFFER_BYTES_MAX`].

use std::io::{self, BufRead as _, ErrorKind, IoSlice, Read, Write};

use rustls::{AlertDescription, CertificateError, Connection, Error, InvalidMessage};

/// Limit on pending output, enough to send a response head and one chunk in a single write.
const BUFFER_BYTES_MAX: usize = 80 * 1024;

/// The message for a `HandshakeFailure` alert, which the peer sends before its certificate.
pub const NOTHING_IN_COMMON: &str = "it has no TLS algorithms in common with this program \
    (HandshakeFailure); if its certificate has a key of the curve P-521, make one with \"openssl \
    ecparam -genkey -name prime256v1\"";

/// An encrypted connection.
pub struct Session {
    connection: Connection,
}

impl Session {
    pub(super) fn new(mut connection: Connection) -> Self {
        connection.set_buffer_limit(Some(BUFFER_BYTES_MAX));
        Self { connection }
    }

    /// Whether the handshake is still in progress.
    pub fn is_shaking_hands(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Reads and processes records from the socket. Returns 0 at EOF.
    ///
    /// A protocol error or rejection gives [`ErrorKind::InvalidData`], and may leave an alert to
    /// send.
    pub fn receive(&mut self, socket: &mut dyn Read) -> io::Result<usize> {
        let count = self.connection.read_tls(socket)?;
        let processed = self.connection.process_new_packets();
        processed.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
        Ok(count)
    }

    /// Reads plaintext. Returns `WouldBlock` if there is none, and 0 after `close_notify`. EOF
    /// without `close_notify` gives [`ErrorKind::UnexpectedEof`].
    pub fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.connection.reader().read(buffer)
    }

    /// Whether plaintext or the end of the stream is available.
    pub fn has_input(&mut self) -> bool {
        let mut reader = self.connection.reader();
        let ahead = reader.fill_buf();
        !matches!(ahead, Err(error) if error.kind() == ErrorKind::WouldBlock)
    }

    /// Queues as much plaintext as fits in the output buffer.
    pub fn write(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.connection.writer().write_vectored(parts)
    }

    /// Whether records are waiting to be sent.
    pub fn wants_to_send(&self) -> bool {
        self.connection.wants_write()
    }

    /// Writes some pending records to the socket.
    pub fn send(&mut self, socket: &mut dyn Write) -> io::Result<usize> {
        self.connection.write_tls(socket)
    }

    /// Queues `close_notify`. The caller must still send it.
    pub fn close(&mut self) {
        self.connection.send_close_notify();
    }
}

/// A handshake failure, before any application data was sent.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct HandshakeError(String);

/// Marks an error as a handshake failure and gives it a readable message.
pub fn not_begun(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), HandshakeError(describe(error)))
}

/// If `error` is a handshake failure, which proves that the peer accepted no data, returns its
/// message. Alerts count too, because in TLS 1.3 a client learns that its certificate was rejected
/// only after it has sent its first request.
pub fn is_not_begun(error: &io::Error) -> Option<String> {
    let inner = error.get_ref()?;
    if let Some(HandshakeError(message)) = inner.downcast_ref() {
        return Some(message.clone());
    }
    let Some(Error::AlertReceived(alert)) = inner.downcast_ref() else { return None };
    is_of_handshake(*alert).then(|| describe_alert(*alert))
}

/// Whether an alert rejects the handshake, so the peer accepted no data (RFC 8446, section 6.2).
pub fn is_of_handshake(alert: AlertDescription) -> bool {
    matches!(
        alert,
        AlertDescription::CertificateRequired
            | AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::AccessDenied
            | AlertDescription::DecryptError
            | AlertDescription::HandshakeFailure
            | AlertDescription::ProtocolVersion
    )
}

/// Whether the peer has answered in another protocol.
pub(crate) fn is_not_tls(error: &io::Error) -> bool {
    let tls_error = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
    matches!(tls_error, Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}

/// Describes a handshake error for users.
pub fn describe(error: &io::Error) -> String {
    let tls_error = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
    match tls_error {
        _ if is_not_tls(error) => "it does not speak TLS (plain HTTP, perhaps)".to_owned(),
        Some(Error::NoCertificatesPresented) => "it shows no certificate".to_owned(),
        Some(Error::InvalidCertificate(error)) => describe_certificate_error(error),
        Some(Error::AlertReceived(alert)) => describe_alert(*alert),
        Some(error) => error.to_string(),
        None if error.kind() == ErrorKind::UnexpectedEof => {
            "it closed the connection in the handshake".to_owned()
        }
        None if error.kind() == ErrorKind::TimedOut => "the handshake took too long".to_owned(),
        None => error.to_string(),
    }
}

fn describe_certificate_error(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer => "its certificate is of an unknown authority".to_owned(),
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "its certificate has expired".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "its certificate is not valid yet".to_owned()
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "its certificate is for another name".to_owned()
        }
        CertificateError::ApplicationVerificationFailure => {
            "its certificate has another common name".to_owned()
        }
        CertificateError::Other(cause) => format!("its certificate cannot be trusted: {cause}"),
        error => format!("its certificate cannot be trusted: {error}"),
    }
}

fn describe_alert(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateRequired => "it requires a client certificate".to_owned(),
        AlertDescription::BadCertificate
        | AlertDescription::CertificateExpired
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnknownCA
        | AlertDescription::DecryptError
        | AlertDescription::AccessDenied => {
            format!("it refuses the certificate of this end ({alert:?})")
        }
        AlertDescription::HandshakeFailure => NOTHING_IN_COMMON.to_owned(),
        alert => format!("it aborted the handshake ({alert:?})"),
    }
}
