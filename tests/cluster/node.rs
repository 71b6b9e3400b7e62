//! Controls one `quorlited` process of a test cluster: starts, kills and pauses it, and sends it
//! HTTP requests.
//!
//! The end of the node's log is printed when the test fails. Signals go only to processes started
//! here.

use std::fs::{self, OpenOptions};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::Value;

use crate::support::client::{Client, Reply};
use crate::support::eventually;
use crate::support::golden::print_stderr;
use crate::support::programs::server_program;

/// Socket timeout for the test's own requests.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Longest wait for an answer that a test requires.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(120);

/// Lines of the log shown when a test fails.
const LOG_LINES_SHOWN: usize = 40;

/// How a process is started.
#[derive(Clone, Debug, Default)]
pub(crate) struct LaunchOptions {
    /// A wrapper command that precedes the program.
    pub(crate) prefix: Vec<String>,
    /// The server to run in place of the one under test.
    pub(crate) program: Option<String>,
    /// Extra environment variables.
    pub(crate) environment: Vec<(String, String)>,
    /// Flags other than the addresses and the join list.
    pub(crate) flags: Vec<String>,
}

/// A member of a cluster, running or not.
pub(crate) struct Node {
    /// The node's number, starting at 1.
    pub(crate) number: usize,
    pub(crate) http: SocketAddr,
    pub(crate) raft: SocketAddr,
    /// The Raft address advertised to other nodes.
    pub(crate) advertised: SocketAddr,
    pub(crate) launch_options: LaunchOptions,
    /// Addresses passed to `-join` at each start, if any.
    pub(crate) join: Vec<SocketAddr>,
    pub(crate) join_attempts: u32,
    directory: PathBuf,
    log: PathBuf,
    process: Option<Child>,
    is_paused: bool,
    /// Whether the node has left the cluster and must not be restarted.
    is_retired: bool,
}

impl Node {
    /// Creates an unstarted node with its data and log under `home`.
    pub(crate) fn new(number: usize, http: SocketAddr, raft: SocketAddr, home: &Path) -> Self {
        Self {
            number,
            http,
            raft,
            advertised: raft,
            launch_options: LaunchOptions::default(),
            join: Vec::new(),
            join_attempts: 100,
            directory: home.join(format!("n{number}")),
            log: home.join(format!("n{number}.log")),
            process: None,
            is_paused: false,
            is_retired: false,
        }
    }

    pub(crate) fn id(&self) -> String {
        format!("n{}", self.number)
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Changes the data directory. Call this before the first start.
    pub(crate) fn set_directory(&mut self, path: &Path) {
        path.clone_into(&mut self.directory);
    }

    /// Returns the node's log output since its first start.
    pub(crate) fn log_text(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the log contains `text`. A line may reach the log after the change that it
    /// reports has become visible.
    pub(crate) fn await_line(&self, text: &str) {
        eventually(text, ANSWER_MAX, || self.log_text().contains(text).then_some(()));
    }

    /// Starts the process without waiting for readiness.
    pub(crate) fn spawn(&mut self) {
        assert!(self.process.is_none(), "{} runs already", self.id());
        let log = OpenOptions::new().create(true).append(true).open(&self.log);
        let log = log.expect("the log file can be opened");
        let mut command = self.command();
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.process = Some(command.spawn().expect("a node can be run"));
    }

    fn command(&self) -> Command {
        let mut words: Vec<&str> = self.launch_options.prefix.iter().map(String::as_str).collect();
        words.push(self.launch_options.program.as_deref().unwrap_or(server_program()));
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).args(["-node-id", &self.id()]);
        command.args(["-http-addr", &self.http.to_string()]);
        command.args(["-raft-addr", &self.raft.to_string()]);
        command.args(["-raft-adv-addr", &self.advertised.to_string()]);
        if !self.join.is_empty() {
            let list: Vec<String> = self.join.iter().map(ToString::to_string).collect();
            command.args(["-join", &list.join(",")]);
            command.args(["-join-attempts", &self.join_attempts.to_string()]);
            command.args(["-join-interval", "200ms"]);
        }
        command.args(&self.launch_options.flags).arg(&self.directory);
        for (name, value) in &self.launch_options.environment {
            command.env(name, value);
        }
        command
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Whether the node was started and has been neither stopped nor paused.
    pub(crate) fn is_running(&self) -> bool {
        self.process.is_some() && !self.is_paused
    }

    /// Returns the exit status if the process has exited.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        let ended = self.process.as_mut()?.try_wait().expect("a child can be waited for");
        if ended.is_some() {
            self.process = None;
        }
        ended
    }

    /// Waits for the process to exit.
    pub(crate) fn await_exit(&mut self, deadline: Duration) -> ExitStatus {
        eventually("the node ends by itself", deadline, || self.exit_status())
    }

    pub(crate) fn kill9(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().expect("one's own child can be killed");
            process.wait().expect("one's own child can be waited for");
        }
        self.is_paused = false;
    }

    fn signal(&self, signal: Signal) {
        let pid = self.pid().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        let pid = pid.expect("it runs");
        kill_process(pid, signal).expect("a child can be signalled");
        // The process's threads may keep running briefly after the signal is sent, so wait for the
        // stop.
        if signal == Signal::STOP {
            let until = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(pid), until).expect("a child can be waited for");
        }
    }

    /// Signals the process to stop and waits for it to exit.
    pub(crate) fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.await_exit(Duration::from_secs(60))
    }

    /// Freezes the process, as swapping or a VM migration would.
    pub(crate) fn pause(&mut self) {
        self.signal(Signal::STOP);
        self.is_paused = true;
    }

    pub(crate) fn resume(&mut self) {
        if self.is_paused {
            self.signal(Signal::CONT);
            self.is_paused = false;
        }
    }

    /// Kills the node and excludes it from restarts.
    pub(crate) fn retire(&mut self) {
        self.kill9();
        self.is_retired = true;
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired
    }

    /// Deletes the data directory.
    pub(crate) fn wipe(&mut self) {
        assert!(self.process.is_none(), "{} runs", self.id());
        fs::remove_dir_all(&self.directory).expect("one's own folder can be removed");
    }

    /// Sends a request on a new connection.
    pub(crate) fn try_request(
        &self,
        method: &str,
        target: &str,
        body: &[u8],
    ) -> std::io::Result<Reply> {
        self.request_within(SILENCE_MAX, method, target, body)
    }

    fn request_within(
        &self,
        silence_max: Duration,
        method: &str,
        target: &str,
        body: &[u8],
    ) -> std::io::Result<Reply> {
        let mut client = Client::connect_within(self.http, silence_max)?;
        client.request(method, target, &[("Content-Type", "application/json")], body)
    }

    /// Sends a request and panics if there is no response.
    pub(crate) fn request(&self, method: &str, target: &str, body: &[u8]) -> Reply {
        let reply = self.request_within(ANSWER_MAX, method, target, body);
        reply.unwrap_or_else(|error| panic!("{} {method} {target}: {error}", self.id()))
    }

    pub(crate) fn get(&self, target: &str) -> Reply {
        self.request("GET", target, b"")
    }

    /// Sends a GET and returns the JSON body, or null if there is no response.
    pub(crate) fn get_json(&self, target: &str) -> Value {
        self.try_request("GET", target, b"").map_or(Value::Null, |reply| reply.json())
    }

    /// Like [`Self::get_json`], with a longer timeout for responses that take long to compute.
    pub(crate) fn get_json_slow(&self, target: &str) -> Value {
        self.request_within(ANSWER_MAX, "GET", target, b"")
            .map_or(Value::Null, |reply| reply.json())
    }

    /// Executes statements in one transaction that must succeed.
    pub(crate) fn execute(&self, statements: &[&str]) {
        let body = Value::from(statements).to_string();
        let reply = self.request("POST", "/db/execute?transaction", body.as_bytes());
        assert!(reply.is_success(), "{} {statements:?}: {}", self.id(), reply.text());
    }

    /// Queries the node's local database and returns the rows. Panics on failure.
    pub(crate) fn rows(&self, sql: &str) -> Value {
        let body = Value::from(vec![sql]).to_string();
        let reply = self.request("POST", "/db/query?level=none", body.as_bytes());
        assert!(reply.is_success(), "{} {sql}: {}", self.id(), reply.text());
        reply.json()["results"][0].get("values").cloned().unwrap_or_else(|| Value::Array(vec![]))
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.try_request("GET", "/readyz", b"").is_ok_and(|reply| reply.status() == 200)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill9();
        if std::thread::panicking() {
            let log = self.log_text();
            let lines: Vec<&str> = log.lines().collect();
            let shown = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n");
            print_stderr(&format!("-- log of {}:\n{shown}", self.id()));
        }
    }
}
