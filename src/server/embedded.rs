//! [`Server`], the public API for running a node inside another Rust program. The node runs on a
//! background thread, with the same flags as `quorlited`.

use std::ffi::OsString;
use std::thread::JoinHandle;

use signal_hook::iterator::{Handle, Signals};

use super::error::{ServerError, to_error};
use super::{RunMode, serve};
use crate::common::config::{self, Config, FlagValues, Parsed, remembered};
use crate::common::os;

/// A running node. Dropping it stops the node.
///
/// A process runs one node at a time. The node logs through the crate `log`, and catches no signal
/// but SIGXFSZ. It never restarts the program, so while it runs, it refuses the operations that
/// need a restart: a takeover (manual failover) and a rejoin.
///
/// The node changes process-wide state as `quorlited` does, and these changes remain after it
/// stops:
///
/// * New files are private (umask 077), and the limit on open files is raised.
/// * Every SQLite connection keeps its temporary files in the data directory, and has smaller
///   caches under a small `-memory-max`.
/// * Later nodes must use the same `-memory-max`, `-query-log` and `-extensions-path`.
///
/// The node terminates the process if it cannot continue safely: after a failed sync, a failed
/// join, a panic in one of its threads, or a shutdown that a running statement blocks.
pub struct Server {
    url: String,
    /// Closing this handle asks the node to stop.
    stop: Handle,
    thread: Option<JoinHandle<Result<(), ServerError>>>,
}

impl Server {
    /// Starts a node with the arguments of `quorlited`: flags, and then the data directory. Returns
    /// once the node listens.
    ///
    /// # Errors
    /// Fails if the node cannot start, and for each argument that would have no effect.
    pub fn start(
        arguments: impl IntoIterator<Item = impl Into<OsString>>,
    ) -> Result<Self, ServerError> {
        let (config, flags) = parse(arguments.into_iter().map(Into::into).collect())?;
        os::outlive_file_limits().map_err(to_error)?;
        // Register no signals. This only carries the request to stop, by being closed.
        let signals = Signals::new([0; 0]).map_err(to_error)?;
        let (stop, on_request) = (signals.handle(), signals.handle());
        let guest = os::Guest::enter(move || on_request.close())
            .ok_or_else(|| to_error("this process runs a node already: stop that one first"))?;
        let (listening, url) = oneshot::channel();
        let work = move || {
            let _guest = guest;
            serve(&config, &flags, RunMode::Library { signals, listening }).map(drop)
        };
        let thread = os::spawn("server", work).map_err(to_error)?;
        match url.recv() {
            Ok(url) => Ok(Self { url, stop, thread: Some(thread) }),
            Err(_) => join(thread).and(Err(to_error("the node has stopped during its start"))),
        }
    }

    /// The advertised address of the HTTP API, such as `http://localhost:4001`.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Stops the node as SIGTERM stops `quorlited`, and waits until it has stopped.
    ///
    /// # Errors
    /// Fails if the node has stopped by itself, because `-auto-restore` has found no backup.
    pub fn stop(mut self) -> Result<(), ServerError> {
        self.end()
    }

    fn end(&mut self) -> Result<(), ServerError> {
        self.stop.close();
        self.thread.take().map_or(Ok(()), join)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.end().unwrap_or_else(|error| log::error!("{error}"));
    }
}

fn join(thread: JoinHandle<Result<(), ServerError>>) -> Result<(), ServerError> {
    thread.join().unwrap_or_else(|_| Err(to_error("the node's thread has panicked")))
}

fn parse(arguments: Vec<OsString>) -> Result<(Box<Config>, FlagValues), ServerError> {
    let parsed = remembered::expand(arguments).and_then(|all| config::parse(&all));
    let (Parsed::Start(config), flags) = parsed.map_err(|error| to_error(error.text.trim_end()))?
    else {
        return Err(to_error("these arguments start no node: give flags and a data directory"));
    };
    if flags.is_given("raft-log-level") {
        return Err(to_error(
            "-raft-log-level has no effect in a library: set the level in the program's logger",
        ));
    }
    match config::unused_flags(&flags).into_iter().next() {
        Some(message) => Err(ServerError(message)),
        None => Ok((config, flags)),
    }
}
