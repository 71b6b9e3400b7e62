//! Runs a real `quorlited` process on loopback.
//!
//! Each server has its own ports and directory, so tests are independent. Dropping a server kills
//! it and, if the test is failing, prints its log. Only processes started here are killed.

use std::fs::{self, File, OpenOptions};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use signal_hook::consts::SIGHUP;
use tempfile::TempDir;

use super::client::{Client, Reply};
use super::eventually;
pub(crate) use super::ports::free_port;
use crate::support::programs::server_program;

/// Startup timeout. It is generous because many tests run in parallel.
pub(crate) const START_MAX: Duration = Duration::from_secs(60);

/// Limit for responses that should be immediate: half the server's timeout for slow requests.
pub(crate) const SOON: Duration = Duration::from_secs(5);

/// Lines of the log shown when a test fails.
const LOG_LINES_SHOWN: usize = 60;

/// A readiness probe for the server at an address.
pub(crate) type Ready = Arc<dyn Fn(SocketAddr) -> bool + Send + Sync>;

/// A builder for a test server.
#[derive(Default)]
pub(crate) struct Options {
    directory: Option<PathBuf>,
    flags: Vec<String>,
    environment: Vec<(String, String)>,
    /// A wrapper command that execs the server.
    starter: Vec<String>,
    ready: Option<Ready>,
    /// The default `Authorization` header.
    login: Option<String>,
}

impl Options {
    /// Uses this data directory instead of a temporary one.
    pub(crate) fn directory(mut self, path: &Path) -> Self {
        self.directory = Some(path.to_owned());
        self
    }

    /// Adds command-line flags.
    pub(crate) fn flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
        self
    }

    /// Adds environment variables.
    pub(crate) fn environment(
        mut self,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Self {
        self.environment.extend(variables);
        self
    }

    /// Sets a wrapper command, such as `prlimit`, that execs the server.
    pub(crate) fn starter(mut self, command: &[&str]) -> Self {
        self.starter = command.iter().map(|&word| word.to_owned()).collect();
        self
    }

    /// Replaces the default readiness probe, a plain HTTP request for `/readyz`.
    pub(crate) fn ready(mut self, ready: Ready) -> Self {
        self.ready = Some(ready);
        self
    }

    /// Sends requests as this user by default.
    pub(crate) fn login(mut self, name: &str, password: &str) -> Self {
        self.login = Some(basic(name, password));
        self
    }

    /// Starts the server and waits until it is ready.
    pub(crate) fn start(self) -> Server {
        let mut server = self.build();
        server.start();
        server
    }

    /// Builds the server without starting it.
    pub(crate) fn build(self) -> Server {
        let temp_dir = tempfile::tempdir().expect("a temporary directory can be made");
        let directory = self.directory.clone().unwrap_or_else(|| temp_dir.path().join("node"));
        Server {
            options: self,
            directory,
            http: SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())),
            raft: SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())),
            process: None,
            tracing: Vec::new(),
            temp_dir,
        }
    }
}

/// A running server, or one that a test has stopped.
pub(crate) struct Server {
    options: Options,
    directory: PathBuf,
    http: SocketAddr,
    raft: SocketAddr,
    process: Option<Child>,
    /// Options for strace. Empty means no tracing.
    tracing: Vec<String>,
    temp_dir: TempDir,
}

impl Server {
    /// Starts a server with default options.
    pub(crate) fn fresh() -> Self {
        Options::default().start()
    }

    /// Starts a server whose table `t` has the one row `kept`.
    pub(crate) fn with_one_row() -> Self {
        let server = Self::fresh();
        server.execute(&["CREATE TABLE t (a)", "INSERT INTO t VALUES('kept')"]);
        server
    }

    pub(crate) fn http(&self) -> SocketAddr {
        self.http
    }

    pub(crate) fn raft(&self) -> SocketAddr {
        self.raft
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns a directory for test files, which is removed on drop.
    pub(crate) fn temp_dir(&self) -> &Path {
        self.temp_dir.path()
    }

    /// Returns the server's log output since its first start.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Waits until the server's log contains `words`. A line may reach the log only after the
    /// change that it reports has become visible.
    pub(crate) fn await_line(&self, words: &str) {
        eventually(words, START_MAX, || self.log().contains(words).then_some(()));
    }

    fn log_path(&self) -> PathBuf {
        self.temp_dir.path().join("server.log")
    }

    /// Starts the server and waits until it is ready.
    pub(crate) fn start(&mut self) {
        self.spawn();
        self.await_ready();
    }

    /// Starts the server. Returns true once it is ready, or false if it exits.
    pub(crate) fn start_or_exit(&mut self) -> bool {
        self.spawn();
        let is_ready = eventually("the server starts or ends", START_MAX, || {
            let status = self.child().try_wait().expect("a child can be waited for");
            if status.is_some() { Some(false) } else { self.is_ready().then_some(true) }
        });
        if !is_ready {
            self.process = None;
        }
        is_ready
    }

    /// Like `start_or_exit`, but also returns false if the server reports that it cannot apply its
    /// log.
    pub(crate) fn start_or_stall(&mut self) -> bool {
        self.spawn();
        eventually("the server starts, ends or says why not", START_MAX, || {
            let status = self.child().try_wait().expect("a child can be waited for");
            if status.is_some() {
                self.process = None;
                return Some(false);
            }
            let body = self.try_get("/readyz")?;
            match body.lines().last()? {
                "[+]db ok" => Some(true),
                line => line.starts_with("[+]store not ready: ").then_some(false),
            }
        })
    }

    pub(crate) fn await_ready(&mut self) {
        eventually("the server answers /readyz", START_MAX, || {
            let status = self.child().try_wait().expect("a child can be waited for");
            assert!(status.is_none(), "the server ended with {status:?} instead of starting");
            self.is_ready().then_some(())
        });
        super::raise_priority(self.pid());
    }

    /// Sets the strace options for later starts. An empty list disables tracing.
    pub(crate) fn trace(&mut self, options: &[String]) {
        self.tracing = options.to_vec();
    }

    /// Starts the process without waiting for readiness.
    pub(crate) fn spawn(&mut self) {
        assert!(self.process.is_none(), "the server runs already");
        let log = OpenOptions::new().create(true).append(true).open(self.log_path());
        let log = log.expect("the log file can be opened");
        let mut command = self.command();
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        enable_sighup();
        self.process = Some(command.spawn().expect("the server can be run"));
    }

    fn command(&self) -> Command {
        let program = server_program();
        let mut command = Command::new(program);
        if let [starter, arguments @ ..] = self.options.starter.as_slice() {
            command = Command::new(starter);
            command.args(arguments).arg(program);
        }
        if !self.tracing.is_empty() {
            // The server stays this process's child; the tracer is its grandchild.
            command = Command::new("strace");
            command.args(["-D", "-f", "-qq", "-o", "/dev/null"]).args(&self.tracing).arg(program);
        }
        command.args(["-http-addr", &self.http.to_string()]);
        command.args(["-raft-addr", &self.raft.to_string()]);
        command.args(&self.options.flags).arg(&self.directory);
        for (name, value) in &self.options.environment {
            command.env(name, value);
        }
        command
    }

    fn child(&mut self) -> &mut Child {
        self.process.as_mut().expect("the server was started")
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.as_ref().expect("the server was started").id()
    }

    pub(crate) fn kill9(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().expect("one's own child can be killed");
            process.wait().expect("one's own child can be waited for");
        }
    }

    /// Starts the node without its flags, and so without `-auto-backup`, and calls `work`. Then
    /// restarts it with the flags.
    pub(crate) fn start_without_flags_first(&mut self, work: impl FnOnce(&Self)) {
        let flags = std::mem::take(&mut self.options.flags);
        self.start();
        work(self);
        self.terminate(Signal::TERM);
        self.options.flags = flags;
        self.start_from_image();
    }

    /// Starts the server, and waits until it is ready or is stopped by its archive.
    pub(crate) fn start_from_image(&mut self) {
        self.spawn();
        eventually("the server is ready or stopped", START_MAX, || {
            let is_stopped = self.try_get("/readyz")?.contains("was rolled back");
            (is_stopped || self.is_ready()).then_some(())
        });
    }

    /// Replaces the flags for later starts.
    pub(crate) fn change_flags(&mut self, flags: &[&str]) {
        self.options.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    }

    pub(crate) fn change_ready(&mut self, ready: Ready) {
        self.options.ready = Some(ready);
    }

    /// Picks a new HTTP port for the next start.
    pub(crate) fn change_http(&mut self) {
        self.http = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.pid()).ok().and_then(Pid::from_raw);
        kill_process(pid.expect("a process has an id"), signal).expect("a child can be signalled");
    }

    /// Signals the process to stop and waits for it to exit.
    pub(crate) fn terminate(&mut self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        let status = self.wait(Duration::from_secs(60));
        self.process = None;
        if status.success() {
            super::node_files::assert_documented(&self.directory);
        }
        status
    }

    /// Returns the exit status if the process has exited.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.try_wait().expect("a child can be waited for")
    }

    /// Waits for the process to exit.
    pub(crate) fn wait(&mut self, deadline: Duration) -> ExitStatus {
        eventually("the server ends", deadline, || {
            self.child().try_wait().expect("a child can be waited for")
        })
    }

    /// Shuts the server down cleanly and starts it again.
    pub(crate) fn restart(&mut self) {
        let status = self.terminate(Signal::TERM);
        assert!(status.success(), "the server ended with {status}");
        self.start();
    }

    pub(crate) fn is_ready(&self) -> bool {
        if let Some(ready) = &self.options.ready {
            return ready(self.http);
        }
        let reply = Client::connect(self.http)
            .and_then(|mut client| client.request("GET", "/readyz", &self.with_login(&[]), b""));
        reply.is_ok_and(|reply| reply.status() == 200)
    }

    /// Asserts that the server reports readiness within [`SOON`].
    pub(crate) fn assert_responsive(&self, after: &str) {
        let begin = Instant::now();
        assert!(self.is_ready(), "not ready after {after}");
        let took = begin.elapsed();
        assert!(took < SOON, "ready only in {took:?} after {after}");
    }

    /// Opens a new connection.
    pub(crate) fn client(&self) -> Client {
        Client::connect(self.http).expect("the server takes connections")
    }

    /// Sends a request on a new connection.
    pub(crate) fn request(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Reply {
        let reply = self.client().request(method, target, &self.with_login(headers), body);
        reply.unwrap_or_else(|error| panic!("{method} {target}: {error}"))
    }

    /// Adds the default login unless `headers` has an `Authorization` header.
    fn with_login<'h>(&'h self, headers: &[(&'h str, &'h str)]) -> Vec<(&'h str, &'h str)> {
        let has_login = headers.iter().any(|(name, _)| *name == "Authorization");
        let login = self.options.login.as_deref().filter(|_| !has_login);
        headers.iter().copied().chain(login.map(|login| ("Authorization", login))).collect()
    }

    pub(crate) fn get(&self, target: &str) -> Reply {
        self.request("GET", target, &[], b"")
    }

    /// Sends a GET and returns the body, or `None` if there is no response.
    pub(crate) fn try_get(&self, target: &str) -> Option<String> {
        let mut client = Client::connect(self.http).ok()?;
        client.request("GET", target, &[], b"").ok().map(|reply| reply.text())
    }

    pub(crate) fn post(&self, target: &str, body: &Value) -> Reply {
        self.post_bytes(target, body.to_string().as_bytes())
    }

    pub(crate) fn post_bytes(&self, target: &str, body: &[u8]) -> Reply {
        self.request("POST", target, &[("Content-Type", "application/json")], body)
    }

    /// Executes statements that must succeed.
    pub(crate) fn execute(&self, statements: &[&str]) {
        let reply = self.post("/db/execute", &json!(statements));
        assert!(reply.is_success(), "{statements:?}: {}", reply.text());
    }

    /// The values of a query that must succeed.
    pub(crate) fn query(&self, sql: &str) -> Value {
        let reply = self.post("/db/query", &json!([sql]));
        assert!(reply.is_success(), "{sql}: {}", reply.text());
        reply.json()["results"][0].get("values").cloned().unwrap_or_else(|| json!([]))
    }

    /// The first value of a query that must succeed.
    pub(crate) fn value(&self, sql: &str) -> Value {
        self.query(sql)[0][0].clone()
    }

    /// Returns the current resident memory in bytes.
    pub(crate) fn resident(&self) -> u64 {
        self.memory("VmRSS:")
    }

    /// Returns the peak resident memory in bytes.
    pub(crate) fn resident_peak(&self) -> u64 {
        self.memory("VmHWM:")
    }

    fn memory(&self, key: &str) -> u64 {
        let path = format!("/proc/{}/status", self.pid());
        let status = fs::read_to_string(path).expect("the process runs");
        let line = status.lines().find_map(|line| line.strip_prefix(key));
        let number = line.and_then(|rest| rest.split_whitespace().next());
        1024 * number.and_then(|text| text.parse::<u64>().ok()).expect("the kernel prints kB")
    }

    /// Counts the server's threads (`task`) or open files (`fd`).
    pub(crate) fn count(&self, what: &str) -> usize {
        let path = format!("/proc/{}/{what}", self.pid());
        fs::read_dir(path).expect("the process runs").count()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill9();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let first = lines.len().saturating_sub(LOG_LINES_SHOWN);
            let shown = lines[first..].join("\n");
            super::golden::print_stderr(&format!(
                "-- log of the server in {:?}:\n{shown}",
                self.directory
            ));
        }
    }
}

/// Builds a Basic `Authorization` header value.
pub(crate) fn basic(name: &str, password: &str) -> String {
    use base64::Engine as _;
    let encoded = base64::engine::general_purpose::STANDARD.encode(format!("{name}:{password}"));
    format!("Basic {encoded}")
}

/// Runs the server until it exits. Returns its exit code, stdout and stderr.
pub(crate) fn run(arguments: &[&str]) -> (Option<i32>, String, String) {
    let temp_dir = tempfile::tempdir().expect("a temporary directory can be made");
    let (out, err) = (temp_dir.path().join("out"), temp_dir.path().join("err"));
    let file = |path: &Path| File::create(path).expect("a file can be made");
    let mut child = Command::new(server_program())
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(file(&out))
        .stderr(file(&err))
        .spawn()
        .expect("the program can be run");
    let begin = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().expect("a child can be waited for") {
            break status.code();
        }
        if begin.elapsed() > Duration::from_secs(60) {
            child.kill().expect("one's own child can be killed");
            child.wait().expect("one's own child can be waited for");
            panic!("{arguments:?} did not end: {}", fs::read_to_string(&err).unwrap_or_default());
        }
        std::thread::sleep(Duration::from_millis(5));
    };
    let text = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    (status, text(&out), text(&err))
}

/// Lets servers receive SIGHUP even if the tests run under `nohup`. A child inherits an ignored
/// signal, but a handled one is reset to its default.
fn enable_sighup() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        if quorlite::common::os::is_ignored(SIGHUP) {
            signal_hook::flag::register(SIGHUP, Arc::default()).expect("it can be handled");
        }
    });
}
