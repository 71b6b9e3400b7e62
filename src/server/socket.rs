//! `-http-socket`: the API on a Unix socket. The file's mode and its folder decide who may connect.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{GRACE, ServerError};
use crate::api::Api;
use crate::auth::{Credentials, Users};
use crate::config::extras::{Extras, SocketFlags};
use crate::http::{self, Handler, Reply, Request};

/// A socket that serves. Its file goes with it.
pub(super) struct Socket {
    path: PathBuf,
    server: Option<http::Server>,
}

struct Local {
    api: Arc<Api>,
    user: Option<(Arc<Users>, String)>,
}

impl Handler for Local {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        // No web page can reach this socket, and its clients make a host's name up.
        request.headers.retain(|(name, _)| !name.eq_ignore_ascii_case("Host"));
        if request.headers_named("Authorization").any(Credentials::is_voucher) {
            return self.api.answer(request);
        }
        // libSQL's clients send an empty token.
        if Credentials::read(request.headers_named("Authorization")) == Credentials::None
            && let Some(voucher) = self.user.as_ref().and_then(|(users, name)| users.voucher(name))
        {
            request.headers.retain(|(name, _)| !name.eq_ignore_ascii_case("Authorization"));
            request.headers.push(("Authorization".to_owned(), voucher));
        }
        self.api.answer_local(request)
    }
}

impl Socket {
    pub(super) fn serve(
        extras: &Extras,
        limits: http::Limits,
        users: Option<&Arc<Users>>,
        api: &Arc<Api>,
    ) -> Result<Option<Self>, ServerError> {
        let Some(SocketFlags { path, mode, user }) = &extras.socket else { return Ok(None) };
        let user = user.as_ref().map(|name| match users {
            Some(users) if users.voucher(name).is_some() => Ok((Arc::clone(users), name.clone())),
            Some(_) => Err(format!("-http-socket-user: the file of -auth has no user {name:?}")),
            None => Err("-http-socket-user needs -auth".to_owned()),
        });
        let user = user.transpose().map_err(ServerError)?;
        let failed =
            |error| ServerError(format!("failed to listen on {}: {error}", path.display()));
        remove_stale(path).map_err(failed)?;
        // The umask keeps everybody out until the mode is set.
        let listener = http::Listener::bind_unix(path, limits).map_err(failed)?;
        fs::set_permissions(path, Permissions::from_mode(*mode)).map_err(failed)?;
        let server = listener.start("local", Arc::new(Local { api: Arc::clone(api), user }));
        Ok(Some(Self { path: path.clone(), server: Some(server.map_err(failed)?) }))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // The next start removes what stays.
        fs::remove_file(&self.path).ok();
        if let Some(server) = self.server.take() {
            server.shutdown(GRACE);
        }
    }
}

/// Removes the socket of a node that was killed, and nothing else.
fn remove_stale(path: &Path) -> io::Result<()> {
    let Ok(found) = fs::symlink_metadata(path) else { return Ok(()) };
    if !found.file_type().is_socket() {
        return Err(io::Error::other("it exists and is no socket: name another path"));
    }
    match UnixStream::connect(path) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) => Err(error),
        Ok(_) => Err(io::Error::other("another program listens there: name another path")),
    }
}
