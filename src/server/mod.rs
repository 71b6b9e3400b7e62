//! Runs the server: starts all components of a node, waits for a signal, and stops them in order.
//!
//! The program `quorlited` enters through `run_program`. [`Server`] runs a node inside another
//! program. Both end up in `serve`.
//!
//! Startup reads the configured files and binds the listeners first, because those fail most often.
//! It then fetches any `-auto-restore` backup, and starts the node, the API, the background
//! services and the backups. At shutdown the node stops last, so that requests, queued writes and
//! the archive (the log that is uploaded for point-in-time recovery) can finish.
//!
//! | file | purpose |
//! |---|---|
//! | `program`, `embedded` | the entry points of `quorlited` and of the library |
//! | `components`, `settings`, `addresses` | from the configuration to each component's inputs |
//! | `data_disk`, `refill`, `restore` | checks and recovery before the node starts |
//! | `peers`, `peer_access`, `socket` | serving the Raft address and the Unix socket |
//! | `services`, `pending`, `risks` | background threads; reports about the configuration |
//! | `restart`, `supervisor` | restarting in the same process; systemd notifications |
//! | `setup`, `adopt` | the commands `init`, `join`, `rekey` and `adopt` |
//! | `process_flags`, `error` | process-wide flags; the error type |

// This file holds no policy, only the order of startup and shutdown.

mod addresses;
mod adopt;
mod components;
mod data_disk;
mod embedded;
mod error;
mod peer_access;
mod peers;
mod pending;
mod process_flags;
mod program;
mod refill;
mod restart;
mod restore;
mod risks;
mod services;
mod settings;
mod setup;
mod socket;
mod supervisor;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{Access, Mode};
use rustix::io::Errno;
use rustix::process::umask;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::api;
use crate::common::config::{Address, Config, FlagValues};
use crate::common::findings::warn_until_restart;
use crate::common::settings::Setting;
use crate::common::tls::Doorkeeper;
use crate::common::util::advice::advice;
use crate::common::{http, os};
use crate::engine;
use crate::engine::run::query_log::{self, ShownSql};
use crate::integrations::{cdc, extensions};
use crate::node::{HostSettings, Node, Settings, StartError};
use crate::recovery::backup;
use crate::recovery::cluster::{BackupTasks, ReloadingBackups};
use components::Components;
use error::{failed_to, to_error};
use peers::BackupPeers;
use pending::PendingSettings;
use process_flags::install_once;
use services::BackgroundServices;
use setup::{Locator, SetupDir, SetupHandler};
use socket::UnixSocketServer;

#[doc(hidden)]
pub use adopt::adopt;
pub use embedded::Server;
pub use error::ServerError;
pub use program::run_program;
pub(crate) use restart::AfterStop;

/// How long requests in flight may take to finish during shutdown.
const GRACE: Duration = Duration::from_secs(10);

/// Like `GRACE`, for requests that other nodes have forwarded. The sum of all waits during shutdown
/// must fit into the 90 seconds that systemd allows.
const FORWARDED_GRACE: Duration = Duration::from_secs(20);

/// How long a finished response to another node may take to be sent during shutdown.
const LAST_RESPONSE_GRACE: Duration = Duration::from_secs(1);

/// Runs a node until SIGTERM or SIGINT, and re-executes the program if the node requests a restart.
pub(crate) fn serve_and_restart(config: &Config, flags: &FlagValues) -> Result<(), ServerError> {
    let mut queued = restart::inherited_queue().map_err(to_error)?;
    match serve(config, flags, RunMode::Program { queued: &mut queued })? {
        AfterStop::Restart => Err(restart::exec_self(&queued)),
        AfterStop::Stop if queued.is_empty() => Ok(()),
        AfterStop::Stop => {
            Err(to_error("a signal has ended the restart: the queued writes are lost"))
        }
    }
}

/// How the node is run, which determines who handles signals and whether a restart is possible.
pub(crate) enum RunMode<'q> {
    /// As `quorlited`, which can restart itself. On entry, `queued` holds the queued writes
    /// inherited from before the restart. On return, it holds those to pass on.
    Program { queued: &'q mut Vec<api::UnwrittenBatch> },
    /// Inside another program, which closes `signals` to stop the node. `listening` receives the
    /// node's URL once it is serving.
    Library { signals: Signals, listening: oneshot::Sender<String> },
}

/// The signals, the queued writes, and the channel for the node's URL.
type RunModeParts<'q> =
    (Signals, &'q mut Vec<api::UnwrittenBatch>, Option<oneshot::Sender<String>>);

impl<'q> RunMode<'q> {
    /// `empty_queue` stands in for the queued writes of a process that never restarts.
    fn into_parts(
        self,
        empty_queue: &'q mut Vec<api::UnwrittenBatch>,
    ) -> Result<RunModeParts<'q>, ServerError> {
        Ok(match self {
            Self::Program { queued } => (catch_signals()?, queued, None),
            Self::Library { signals, listening } => (signals, empty_queue, Some(listening)),
        })
    }
}

/// Runs a node from startup to shutdown, and returns whether the process should then restart.
/// `given` is the configuration before its wildcard addresses are resolved.
pub(crate) fn serve(
    given: &Config,
    flags: &FlagValues,
    mode: RunMode<'_>,
) -> Result<AfterStop, ServerError> {
    data_disk::refuse_missing_disk(&given.folder)?;
    let (may_restart, empty_queue) = (matches!(mode, RunMode::Program { .. }), &mut Vec::new());
    let (mut signals, queued, listening) = mode.into_parts(empty_queue)?;
    let restart = restarter(&signals, may_restart);
    let has_new_flags = may_restart.then(|| restart::watch_flags(given));
    let Some(config) = &prepare(given, &mut signals)? else { return Ok(AfterStop::Stop) };
    // Read the files and bind the addresses first, because they are the most common causes of a
    // failed start.
    let mut components = Components::read(config)?;
    let pending = PendingSettings::new(config, flags, components.backups.handle.clone());
    let (limits, request_limits) = set_up_resources(config, &components)?;
    let has_moved = || may_restart && addresses::has_moved(given, config);
    if let Some(end) = refill(config, &components, &has_moved, &mut signals)? {
        return Ok(end);
    }
    let listener = bind_for_clients(config, &components, limits.clone())?;
    let nodes_listener = bind_for_nodes(config, &components)?;
    let recovery = prepare_directory(config, &components)?;
    let stop = backup::Stop::default();
    let restore = restore::begin(config, &mut signals, &stop)?;
    if stop.is_set() {
        log::info!("received a signal before the node started, shutting down");
        return Ok(AfterStop::Stop);
    }
    let settings = settings::node(config, &components, restore.is_some());
    let mut node = start_node(config, &settings, &components).map_err(to_error)?;
    if may_restart {
        let (handle, backups) = (node.handle(), components.backups.handle.clone());
        let hooks = restart::process_hooks(handle.entries(), backups, restart.clone(), recovery);
        handle.monitor().set_process_hooks(hooks);
    }
    let started = api::start(node.handle(), listener.tally(), settings::api(config, &components));
    let (api, queue) = started.map_err(to_error)?;
    queue.limit_retries(config.queue_retries).inherit(std::mem::take(queued));
    api.limit_requests(request_limits);
    let api = Arc::new(api);
    let backups = new_backups(&components, &node, &api)?;
    let socket = UnixSocketServer::serve(config, limits, &api)?;
    let locator = Locator::new(given, &settings, node.handle());
    let setup_api =
        SetupHandler::new(config, node.handle(), &api, &pending, locator.clone()).map(Arc::new);
    let (nodes_server, gate) =
        peers::serve(nodes_listener, config, &components, &node, &api, setup_api.clone())?;
    let services = BackgroundServices::start(config, &mut components, &node.handle(), &api)
        .map_err(to_error)?;
    let mut poll_tasks = vec![Some(pending.poll_task(&api)), components.poll_task()];
    let front = setup_api.clone().map_or(api.clone() as Arc<dyn http::Handler>, |handler| handler);
    let server = listener.start("api", front).map_err(to_error)?;
    node.join(&settings).map_err(to_error)?;
    poll_tasks.extend([Some(services.poll_task()), backups.poll_task()]);
    components.running_backups.insert(backups).start().map_err(to_error)?;
    let restore = restore::install(restore, &node, Arc::clone(&api.all_users))?;
    announce(config);
    let watchdog = supervisor::notify_ready(&node.handle(), config).map_err(to_error)?;
    poll_tasks.extend([
        setup::watch_keys(&config.folder, node.handle(), restart.clone()),
        setup_api.map(SetupHandler::poll_task),
        addresses::poll_task(given, config, locator, Arc::clone(node.handle().raft()), restart)?,
    ]);
    let poller = services::poll(poll_tasks.into_iter().flatten().collect()).map_err(to_error)?;

    listening.map(|sender| sender.send(url(config)));
    let mut end = wait_for_end(&mut signals, &components, &node, has_new_flags.as_ref());
    // Do not report a restart as stopping, because systemd would then end the service.
    if end == AfterStop::Stop {
        supervisor::stopping(watchdog);
    }
    services::end_polling(poller);
    let restored = restore::end(restore);
    let backups = components.running_backups.take().and_then(ReloadingBackups::end);
    let started =
        StartedServer { node, socket, server, queue, backups, services, nodes_server, gate };
    *queued = started.shut_down(&api, &mut signals, &mut end);
    restored.map(|()| confirm_restart(end, &mut signals))
}

/// The components that must stop in a certain order.
struct StartedServer {
    node: Node,
    socket: Option<UnixSocketServer>,
    server: http::Server,
    queue: api::QueueThread,
    backups: Option<BackupTasks>,
    services: BackgroundServices,
    nodes_server: http::Server,
    gate: Arc<api::forward::Gate>,
}

impl StartedServer {
    /// Stops the components and returns the queued writes for the restarted process. A signal
    /// meanwhile may change `end` from a restart to a stop.
    fn shut_down(
        mut self,
        api: &api::Api,
        signals: &mut Signals,
        end: &mut AfterStop,
    ) -> Vec<api::UnwrittenBatch> {
        // Finish uploading the archive before transferring leadership, because the next leader may
        // be stopping too.
        drain_archives(self.backups.as_mut(), signals, end);
        if *end == AfterStop::Stop {
            self.node.hand_over();
        }
        self.node.handle().reads().changes().end();
        api.forwarded_sessions.end_transactions_during(|| {
            drop(self.socket);
            self.server.shutdown(GRACE);
        });
        self.gate.await_forwarded(FORWARDED_GRACE);
        let flush = || self.queue.end(*end == AfterStop::Restart);
        let queued = api::kill_blockers_during(Arc::clone(self.node.handle().work()), flush);
        drain_archives(self.backups.as_mut(), signals, end);
        drop((self.backups, self.services));
        self.node.stop();
        self.nodes_server.shutdown(LAST_RESPONSE_GRACE);
        queued
    }
}

/// Installs the memory budget and the query log, and raises the limit on open files. Returns the
/// limits on the clients' connections and on their database requests.
fn set_up_resources(
    config: &Config,
    components: &Components,
) -> Result<(http::Limits, api::RequestLimits), ServerError> {
    settings::install_budget(config, components)?;
    check_sqlite();
    install_once("-query-log", &config.query_log, || {
        if let Some(log) = config.query_log {
            let shown =
                if log.shows_values { ShownSql::WithValues } else { ShownSql::WithoutValues };
            query_log::start(log.duration_min, shown);
        }
        Ok(())
    })?;
    let mut limits = settings::clients(config, os::raise_files_max());
    let request_limits =
        api::RequestLimits::reserve_spare(&mut limits, !config.has_connection_limit);
    Ok((limits, request_limits))
}

/// Runs a refill if needed, in which the node fetches lost files from its peers. The client
/// listener is not bound yet, so clients are refused and try another node. Returns `Some` if the
/// node must stop or restart instead of starting.
fn refill(
    config: &Config,
    components: &Components,
    has_moved: &dyn Fn() -> bool,
    signals: &mut Signals,
) -> Result<Option<AfterStop>, ServerError> {
    let bind = || bind_for_nodes(config, components);
    // `false`: no `-auto-restore` backup is waiting to be loaded.
    refill::run(&settings::node(config, components, false), &bind, has_moved, signals)
}

fn bind_for_clients(
    config: &Config,
    components: &Components,
    limits: http::Limits,
) -> Result<http::Listener, ServerError> {
    let mut listener =
        bind(config, (&config.http_address, "-http-addr"), limits, components.api_tls.clone())?;
    // A failure is not fatal, because another node on this machine may have that port on localhost.
    if SetupDir::find(&config.folder).is_some()
        && let Err(error) = listener.add_localhost()
    {
        let text =
            format!("this node serves only {}, and not localhost: {error}", config.http_address);
        warn_until_restart(&text, "free that port");
    }
    Ok(listener)
}

fn bind_for_nodes(config: &Config, components: &Components) -> Result<http::Listener, ServerError> {
    bind(
        config,
        (&config.raft_address, "-raft-addr"),
        settings::nodes(),
        components.node_tls.clone(),
    )
}

fn new_backups(
    components: &Components,
    node: &Node,
    api: &Arc<api::Api>,
) -> Result<ReloadingBackups, ServerError> {
    let others = Arc::new(BackupPeers { node: node.handle(), api: Arc::clone(api) });
    let users = Arc::clone(&api.all_users);
    ReloadingBackups::new(&components.backups, node.handle(), others, users).map_err(to_error)
}

fn start_node(
    config: &Config,
    settings: &Settings,
    components: &Components,
) -> Result<Node, StartError> {
    os::SendWindow::allow_for(settings.election_timeout);
    let archives = components.backups.archives();
    let mut flags = config.named.clone();
    flags.extend(components.cdc.iter().map(|cdc| (Setting::CDC.name.to_owned(), cdc.json.clone())));
    let is_founder = SetupDir::is_founder(&settings.directory);
    let local = HostSettings { flags, is_founder, parse_capture: Some(cdc::capture_of) };
    let node = Node::start_with(settings, components.capture(), Some(&archives), local)?;
    node.handle().admin().set_priority(config.priority);
    Ok(node)
}

/// Checks and prepares the data directory. Returns the configuration with its final addresses, or
/// `None` if a signal interrupts the wait for them.
fn prepare(config: &Config, signals: &mut Signals) -> Result<Option<Config>, ServerError> {
    for notice in &config.notices {
        log::warn!("{notice}");
    }
    if rustix::fs::access(&config.folder, Access::EXEC_OK) == Err(Errno::ACCESS) {
        let dir = config.folder.display();
        return Err(to_error(format!(
            "{dir} is not accessible to this user: give it to the node's user with chown -R"
        )));
    }
    adopt::check_start(config).map_err(to_error)?;
    keep_private(&config.folder);
    SetupDir::install_keys(&config.folder).map_err(to_error)?;
    SetupDir::set_unused_data_aside(&config.folder).map_err(to_error)?;
    addresses::resolve(config, signals)
}

/// Returns a function that ends [`wait_for_end`] with a restart, if this process may restart.
fn restarter(signals: &Signals, may_restart: bool) -> impl Fn() + Clone + Send + Sync + use<> {
    let waiting = may_restart.then(|| signals.handle());
    move || waiting.iter().for_each(signal_hook::iterator::Handle::close)
}

fn catch_signals() -> Result<Signals, ServerError> {
    // If SIGHUP is already ignored, as under nohup, keep ignoring it.
    let hangup = Some(SIGHUP).filter(|&signal| !os::is_ignored(signal));
    let signals = Signals::new([SIGINT, SIGTERM].into_iter().chain(hangup)).map_err(to_error)?;
    os::outlive_file_limits().map_err(to_error)?;
    Ok(signals)
}

/// Does the work that must precede a restore: loads extensions, and carries out a takeover (manual
/// failover) or rejoin that an earlier run has accepted. Returns the outcome of that takeover or
/// rejoin, if there was one.
fn prepare_directory(
    config: &Config,
    components: &Components,
) -> Result<Option<Result<(), StartError>>, ServerError> {
    install_once("-extensions-path", &config.extensions, || {
        extensions::load(&config.extensions, &config.folder).map_err(failed_to("load extensions"))
    })?;
    restore::check_command(config)?;
    let recovery = supervisor::with_watchdog(|| {
        Node::run_pending_recovery(&settings::node(config, components, false))
    });
    let recovery = recovery.map_err(to_error)?;
    if config.auto_restore.is_some() && restore::joins(config) {
        Node::reset_if_unused(&settings::node(config, components, false)).map_err(to_error)?;
    }
    Ok(recovery)
}

/// A signal during the shutdown cancels a restart.
fn confirm_restart(end: AfterStop, signals: &mut Signals) -> AfterStop {
    if end == AfterStop::Restart && signals.pending().all(|signal| signal == SIGHUP) {
        return AfterStop::Restart;
    }
    log::info!("Quorlite has stopped; for scripts: rqlite server stopped");
    AfterStop::Stop
}

/// Waits until all writes so far are in the archive. Another SIGINT or SIGTERM ends the wait, and
/// cancels a restart.
fn drain_archives(backups: Option<&mut BackupTasks>, signals: &mut Signals, end: &mut AfterStop) {
    let Some(backups) = backups else { return };
    let mut extended_at = None;
    // No timeout is needed here, because the archive stops waiting when it makes no progress.
    backups.drain(&mut || {
        supervisor::extend_timeout(&mut extended_at);
        let is_signalled = signals.pending().any(|signal| signal != SIGHUP);
        if is_signalled {
            *end = AfterStop::Stop;
        }
        is_signalled
    });
}

/// Blocks until SIGINT or SIGTERM, or until `signals` is closed. Reloads files on SIGHUP.
///
/// `has_new_flags` is `Some` only in a process that may restart. There, closing `signals` requests
/// a restart, and so does a SIGHUP after the stored flags have changed.
fn wait_for_end(
    signals: &mut Signals,
    components: &Components,
    node: &Node,
    has_new_flags: Option<&impl Fn() -> bool>,
) -> AfterStop {
    let after_close = if has_new_flags.is_some() { AfterStop::Restart } else { AfterStop::Stop };
    let has_new_flags = || has_new_flags.is_some_and(|check| check());
    // Check once now, because `quorlited init` sends no SIGHUP to a node that has not yet locked
    // its data directory.
    if has_new_flags() {
        return AfterStop::Restart;
    }
    for signal in signals {
        if signal == SIGHUP {
            log::info!("received signal \"hangup\", reading files again");
            components.reload_files();
            if has_new_flags() {
                node.hand_over();
                return AfterStop::Restart;
            }
            continue;
        }
        let name = if signal == SIGINT { "interrupt" } else { "terminated" };
        log::info!("received signal \"{name}\", shutting down");
        return AfterStop::Stop;
    }
    after_close
}

fn bind(
    config: &Config,
    (address, flag): (&Address, &str),
    limits: http::Limits,
    acceptor: Option<Arc<Doorkeeper>>,
) -> Result<http::Listener, ServerError> {
    // Allow binding an address that the host does not have yet, because it may boot before its
    // router. `init` and `join` have already rejected a mistyped address.
    let is_late = SetupDir::find(&config.folder).is_some() && os::network::is_absent(&address.host);
    if is_late {
        log::warn!(
            "this machine does not have the address {address} yet. If it has changed, pass the new \
             -http-addr and -raft-addr to quorlited init"
        );
    }
    let listener = http::Listener::bind_tcp(&address.to_string(), limits, is_late);
    let listener = listener
        .map_err(|error| format!("{error}. Choose another address with {flag}"))
        .map_err(failed_to(format!("listen on {address}")))?;
    Ok(match acceptor {
        Some(acceptor) => listener.encrypted(acceptor),
        None => listener,
    })
}

/// Makes new files private to this user, and warns if others can access the data directory.
fn keep_private(dir: &Path) {
    umask(Mode::RWXG | Mode::RWXO);
    if let Some(finding) = risks::readable_directory(dir) {
        log::warn!("{}: {}", finding.text, finding.fix);
    }
}

/// Warns if SQLite was built without our compile options. Such a binary works, but not as
/// documented.
fn check_sqlite() {
    if let Err(missing) = engine::run::connection::check_build() {
        let text = format!(
            "this binary's SQLite lacks {}: it was linked with another SQLite than its own",
            missing.join(", ")
        );
        warn_until_restart(&text, "build it with `cargo build --release` and no linker flags");
    }
}

/// Logs the lines that scripts wait for.
fn announce(config: &Config) {
    let address = &config.http_advertised;
    let scheme = config.http_tls.scheme();
    let connect = match SetupDir::find(&config.folder) {
        Some(setup) => setup.client_command(),
        None => advice!("quorlite")
            .and((scheme == "https").then(|| advice!("-s https")))
            .and([advice!("-H {} -p {}", address.host, address.port)]),
    };
    log::info!("node HTTP API available at {}", url(config));
    log::info!("connect using the command-line tool via '{connect}'");
}

fn url(config: &Config) -> String {
    format!("{}://{}", config.http_tls.scheme(), config.http_advertised)
}
