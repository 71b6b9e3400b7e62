//! A node inside another program.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Mutex;
use std::thread::JoinHandle;
use std::time::Duration;

use signal_hook::iterator::{Handle, Signals};

use super::error::{ServerError, to_error};
use super::{Host, serve};
use crate::config::extras::ExtraConfig;
use crate::config::{self, Config, FlagValues, Parsed, remembered};
use crate::os;

/// The values of `-memory-max`, `-query-log` and `-extensions-path`, which a process cannot change.
type ProcessFlags = (Option<u64>, Option<(Duration, bool)>, Vec<PathBuf>);

/// Those of this process's first node.
static PROCESS_FLAGS: Mutex<Option<ProcessFlags>> = Mutex::new(None);

/// A running node. Dropping it stops the node.
///
/// A process runs one node at a time. The node logs through the crate `log`, and catches no signal
/// but SIGXFSZ. As in `quorlited`, it makes the process's new files private (umask 077), raises the
/// limit on open files, and ends the process if a sync fails.
///
/// The node never restarts the program, so it refuses a takeover or a rejoin while it runs.
pub struct Server {
    url: String,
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
        // With no signal to catch, it only carries the request to stop.
        let signals = Signals::new([0; 0]).map_err(to_error)?;
        let (stop, on_request) = (signals.handle(), signals.handle());
        let guest = os::Guest::enter(move || on_request.close())
            .ok_or_else(|| to_error("this process runs a node already: stop that one first"))?;
        check_process_flags(&config, &flags)?;
        let (listening, url) = oneshot::channel();
        let work = move || {
            let _guest = guest;
            serve(&config, &flags, Host::Library { signals, listening }).map(drop)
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

    /// Stops the node as SIGTERM stops `quorlited`, and waits for that.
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
        self.end().unwrap_or_else(|why| log::error!("{why}"));
    }
}

fn join(thread: JoinHandle<Result<(), ServerError>>) -> Result<(), ServerError> {
    thread.join().unwrap_or_else(|_| Err(to_error("the node's thread has panicked")))
}

fn parse(arguments: Vec<OsString>) -> Result<(Box<Config>, FlagValues), ServerError> {
    let parsed = remembered::expand(arguments).and_then(|all| config::parse(&all));
    let (Parsed::Start(config), flags) = parsed.map_err(|why| to_error(why.text.trim_end()))?
    else {
        return Err(to_error("these arguments start no node: give flags and a data directory"));
    };
    if flags.is_given("raft-log-level") {
        return Err(to_error(
            "-raft-log-level has no effect in a library: set the level in the program's logger",
        ));
    }
    Ok((config, flags))
}

fn check_process_flags(config: &Config, flags: &FlagValues) -> Result<(), ServerError> {
    let extras = ExtraConfig::new(flags).map_err(|why| to_error(why.text.trim_end()))?;
    let query_log = extras.query_log.map(|log| (log.duration_min, log.shows_values));
    let wanted = (extras.memory_bytes_max, query_log, config.extensions.clone());
    if *os::lock(&PROCESS_FLAGS).get_or_insert_with(|| wanted.clone()) == wanted {
        return Ok(());
    }
    Err(to_error(
        "-memory-max, -query-log and -extensions-path hold for a whole process: give the values \
         of its first node, or start the program again",
    ))
}
