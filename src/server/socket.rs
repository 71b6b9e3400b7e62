//! Serves the HTTP API on a Unix socket, for `-http-socket`.
//!
//! The permissions of the socket file and its directory decide who may connect. With
//! `-http-socket-user`, a client that sends no credentials acts as that user: the handler adds a
//! *voucher*, an internal `Authorization` value that stands for the user.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::{failed_to, to_error};
use super::{GRACE, ServerError};
use crate::api::Api;
use crate::common::auth::{ClusterUser, Credentials, EVERYBODY, Users};
use crate::common::config::{Config, SocketFlags};
use crate::common::http::{self, Handler, Reply, Request};
use crate::common::os::fs::{self, Permissions};
use crate::common::os::socket_file::{exists, remove_stale};
use crate::common::util::advice::advice;
use crate::engine::files::mark::Mark;

/// The server on the socket. Dropping it removes the socket file and stops the server.
pub(super) struct UnixSocketServer {
    path: PathBuf,
    server: Option<http::Server>,
}

struct UnixSocketHandler {
    api: Arc<Api>,
    /// The user for clients that send no credentials.
    user: Option<String>,
}

impl Handler for UnixSocketHandler {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        // Skip the host name check: no web page can reach this socket, and its clients send an
        // arbitrary name.
        request.headers.retain(|(name, _)| !name.eq_ignore_ascii_case("Host"));
        if request.headers_named("Authorization").any(Credentials::is_voucher) {
            return self.api.answer(request);
        }
        // Parse the header rather than test for its absence, because libSQL's clients send an empty
        // token.
        if Credentials::read(request.headers_named("Authorization")) == Credentials::None
            && let Some(voucher) =
                self.user.as_ref().and_then(|name| self.api.all_users.voucher(name))
        {
            request.headers.retain(|(name, _)| !name.eq_ignore_ascii_case("Authorization"));
            request.headers.push(("Authorization".to_owned(), voucher));
        }
        self.api.answer_local(request)
    }
}

impl UnixSocketServer {
    pub(super) fn serve(
        config: &Config,
        limits: http::Limits,
        api: &Arc<Api>,
    ) -> Result<Option<Self>, ServerError> {
        let Some(SocketFlags { path, mode, user }) = &config.socket else { return Ok(None) };
        let users = config.users.file.is_some().then_some(&api.all_users);
        user.iter().try_for_each(|name| check_user(name, users, &config.folder))?;
        let failed = &failed_to(format!("listen on {}", path.display()));
        remove_stale(path).map_err(failed)?;
        let listener = http::Listener::bind_unix(path, limits).map_err(failed)?;
        fs::set_permissions(path, Permissions::from_mode(*mode)).map_err(failed)?;
        let server = listener.start(
            "local",
            Arc::new(UnixSocketHandler { api: Arc::clone(api), user: user.clone() }),
        );
        Ok(Some(Self { path: path.clone(), server: Some(server.map_err(failed)?) }))
    }
}

impl Drop for UnixSocketServer {
    fn drop(&mut self) {
        // If this fails, the next start removes the stale socket.
        fs::remove_file(&self.path).ok();
        if let Some(server) = self.server.take() {
            server.shutdown(GRACE);
        }
    }
}

/// Reports the errors that startup would, without touching the socket, because this node may be
/// listening on it.
pub(super) fn check(config: &Config, users: Option<&Arc<Users>>) -> Result<(), ServerError> {
    let Some(SocketFlags { path, user, .. }) = &config.socket else { return Ok(()) };
    user.iter().try_for_each(|name| check_user(name, users, &config.folder))?;
    let checked = fs::metadata(path.with_file_name(".")).and_then(|_| exists(path));
    checked.map(drop).map_err(failed_to(format!("listen on {}", path.display())))
}

/// Checks that the user of `-http-socket-user` is known. A user that was removed by a command still
/// passes, so that the node can start; its clients then have to log in.
fn check_user(name: &str, users: Option<&Arc<Users>>, data_dir: &Path) -> Result<(), ServerError> {
    let state = Mark::read(&data_dir.join("db"))
        .ok()
        .map(|checkpoint| checkpoint.applied_state.cluster_state());
    if name != EVERYBODY && state.is_some_and(|state| state.get::<ClusterUser>(name).is_some()) {
        return Ok(());
    }
    let add = advice!("quorlite users add {} --perms PERMS", name);
    let no_users = || to_error(format!("-http-socket-user needs -auth, or {add}"));
    if users.ok_or_else(no_users)?.voucher(name).is_none() {
        return Err(to_error(format!(
            "-http-socket-user: there is no user {name:?} in the -auth file or among the cluster's \
             users known to this node. Set the flag once quorlite users lists it on this machine"
        )));
    }
    Ok(())
}
