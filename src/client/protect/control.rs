//! Serves the part of the server's API that `status`, `doctor` and `backups` use, on a socket that
//! only this user can open. The address of `--metrics` serves only `/metrics` and `/readyz`.

use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};

use super::reports;
use crate::api::prometheus;
use crate::client::failure::Failure;
use crate::common::http::{Content, Handler, Limits, Listener, Reply, Request, Server};
use crate::common::os::{self, fs, socket_file};
use crate::common::util::advice::{absolute, advice};
use crate::common::util::streams;
use crate::recovery::backup::protect::{FileCommand, Overview, default_parent};
use crate::recovery::backup::{OnDemandAnswer, PinRefusal};
use crate::recovery::restore::PinName;

pub(super) const SOCKET_NAME: &str = "socket";

/// Each connection needs a thread and a descriptor, which the files need more.
const CONNECTIONS_MAX: usize = 32;

/// A body names a pin or a file.
const BODY_BYTES_MAX: u64 = 4096;

/// A round takes longer only while the whole file is being read.
const RECORD_WAIT_MAX: Duration = Duration::from_secs(5);

/// The server's status for a command that has failed at a target.
const FAILED_AT_TARGET: u16 = 424;

const UNKNOWN: &str = "this is quorlite protect, which offers only status, doctor, ready, backups, \
                       backups sync, backups now and backups unpin";

pub(super) struct ControlSocket {
    path: PathBuf,
    _server: Server,
}

struct ControlHandler {
    overview: Overview,
    started: Instant,
    /// Whether it serves the socket, and not the address of `--metrics`.
    is_private: bool,
}

#[derive(Deserialize)]
struct PinRequest {
    name: String,
}

#[derive(Debug, thiserror::Error)]
enum PinRequestError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("{0}")]
    Name(String),
}

/// Returns the socket that the path of `-H` stands for. It may be that of a protected file or
/// directory, or that of `--state`.
pub(in crate::client) fn socket_for(path: &Path) -> PathBuf {
    let in_default_state = default_parent(path, fs::is_dir(path)).join(SOCKET_NAME);
    let mut known = [in_default_state, path.join(SOCKET_NAME)].into_iter();
    known
        .find(|socket| socket_file::exists(socket).unwrap_or(false))
        .unwrap_or_else(|| path.to_owned())
}

fn limits() -> Limits {
    Limits { connections_max: CONNECTIONS_MAX, ..Limits::default() }
}

impl ControlSocket {
    /// The files are protected without a socket too, unless the user has asked for this one.
    pub(super) fn serve(
        path: &Path,
        is_required: bool,
        overview: &Overview,
    ) -> Result<Option<Self>, Failure> {
        let handler =
            ControlHandler { overview: overview.clone(), started: os::now(), is_private: true };
        let listener =
            socket_file::remove_stale(path).and_then(|()| Listener::bind_unix(path, limits()));
        match listener.and_then(|listener| listener.start("control", Arc::new(handler))) {
            Ok(server) => {
                log::info!(
                    "to see the state of the files, run: {}",
                    advice!("quorlite status -H {}", absolute(path))
                );
                Ok(Some(Self { path: path.to_owned(), _server: server }))
            }
            Err(error) if is_required => {
                Err(Failure::local(format!("cannot listen on {}", path.display()), &error))
            }
            Err(error) => {
                log::warn!(
                    "cannot listen on {}: {error}; status and doctor need --socket",
                    path.display()
                );
                Ok(None)
            }
        }
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        fs::remove_file(&self.path).ok();
    }
}

pub(super) fn serve_metrics(address: &str, overview: &Overview) -> Result<Server, Failure> {
    let handler =
        ControlHandler { overview: overview.clone(), started: os::now(), is_private: false };
    let server = Listener::bind(address, limits())
        .and_then(|listener| listener.start("metrics", Arc::new(handler)));
    server.map_err(|error| Failure::usage(format!("--metrics: {error}")))
}

pub(super) fn is_served(socket: &Path) -> bool {
    socket_file::connect(socket).is_ok()
}

/// Has another `protect` upload all commits so far. Returns its first error, if it has one.
pub(super) fn request_sync(socket: &Path) -> io::Result<Option<String>> {
    let mut stream = socket_file::connect(socket)?;
    stream.write_all(b"POST /backups/sync HTTP/1.0\r\nContent-Length: 0\r\n\r\n")?;
    let response = io::read_to_string(stream)?;
    let answer: OnDemandAnswer =
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap_or_default().1)?;
    Ok(answer.targets.into_iter().find_map(|target| target.error))
}

/// Has the `protect` that looks after `file` end its round now, if one runs with the default state
/// directory or listens at `given`. Otherwise its next round comes by itself.
pub(in crate::client) fn request_record(file: &Path, given: Option<&Path>) {
    let name = file.as_os_str().as_encoded_bytes();
    let request = |mut stream: UnixStream| {
        stream.set_read_timeout(Some(RECORD_WAIT_MAX))?;
        write!(stream, "POST /record HTTP/1.0\r\nContent-Length: {}\r\n\r\n", name.len())?;
        stream.write_all(name)?;
        io::read_to_string(stream)
    };
    let sockets = file.ancestors().map(|root| default_parent(root, root != file).join(SOCKET_NAME));
    for socket in sockets.chain(given.map(Path::to_owned)) {
        socket_file::connect(&socket).and_then(request).ok();
    }
}

fn reply(status: u16, kind: &'static str, text: String) -> Reply {
    Reply {
        status,
        headers: vec![("Content-Type", kind.into())],
        content: Content::Bytes(text.into()),
    }
}

fn text(status: u16, text: impl std::fmt::Display) -> Reply {
    reply(status, "text/plain; charset=utf-8", text.to_string())
}

fn json(status: u16, value: &Value) -> Reply {
    reply(status, "application/json; charset=utf-8", value.to_string())
}

impl Handler for ControlHandler {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        let overview = &self.overview;
        let command = match (request.method.as_str(), request.path.as_str()) {
            ("GET" | "HEAD", "/metrics") => {
                return reply(
                    200,
                    prometheus::CONTENT_TYPE,
                    reports::metrics(overview, self.started),
                );
            }
            ("GET" | "HEAD", "/readyz") => {
                return reports::readiness(overview)
                    .map_or_else(|error| text(503, error), |ok| text(200, ok));
            }
            _ if !self.is_private => return text(404, "there are only /metrics and /readyz"),
            ("GET", "/status") => return json(200, &reports::status(overview)),
            ("GET", "/doctor") => return json(200, &json!(reports::doctor(overview).0)),
            ("GET", "/backups") => return json(200, &json!(overview.inventory())),
            ("POST", "/record") => {
                let file = streams::read_prefix(&mut request.body, BODY_BYTES_MAX);
                overview.record(OsStr::from_bytes(&file.unwrap_or_default()).as_ref());
                return text(200, "");
            }
            ("POST", "/backups/sync") => Ok(FileCommand::Sync),
            ("POST", "/backups") => Ok(FileCommand::BackUp),
            ("POST", "/backups/pins") => read_pin(request).map(FileCommand::Pin),
            ("DELETE", "/backups/pins") => read_pin(request).map(FileCommand::Unpin),
            _ => return text(400, UNKNOWN),
        };
        command.map_or_else(|error| text(400, error), |command| self.run(&command, request))
    }
}

impl ControlHandler {
    fn run(&self, command: &FileCommand, request: &Request<'_>) -> Reply {
        let client = &request.client;
        match (self.overview.command(command, &|| !client.is_gone()), command) {
            (Err(error), _) => text(409, error),
            (Ok(targets), FileCommand::Unpin(name))
                if targets.iter().all(|target| target.result == "absent") =>
            {
                text(400, PinRefusal::Unknown(name.clone()))
            }
            (Ok(targets), _) if targets.is_empty() => text(409, "there is no database yet"),
            (Ok(targets), _) => {
                let has_failed = targets.iter().any(|target| target.error.is_some());
                json(
                    if has_failed { FAILED_AT_TARGET } else { 200 },
                    &json!(OnDemandAnswer { targets }),
                )
            }
        }
    }
}

fn read_pin(request: &mut Request<'_>) -> Result<PinName, PinRequestError> {
    let body = streams::read_prefix(&mut request.body, BODY_BYTES_MAX)?;
    let PinRequest { name } = serde_json::from_slice(&body)?;
    PinName::parse(&name).map_err(PinRequestError::Name)
}
