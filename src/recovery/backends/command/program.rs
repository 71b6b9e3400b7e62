//! Starts an operator's backup command, and describes its failures, including the end of its
//! stderr.
//!
//! A command that is configured as one string runs in a shell, with `pipefail` if any shell here
//! supports it. Without `pipefail`, a shell reports only the status of a pipeline's last command,
//! so a backup that was truncated earlier in the pipeline would count as successful.

use std::io::{self, PipeWriter, Read as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::common::findings::warn_until_restart;
use crate::common::os;
use crate::common::util::stop::Stop;

/// Shells that may support `pipefail`, the most portable first.
const SHELLS: [&str; 2] = ["sh", "bash"];

/// The shell arguments that precede the command's text.
const OPTIONS: [&str; 3] = ["-o", "pipefail", "-c"];

/// The number of bytes kept from the end of a command's stderr.
const TAIL_BYTES_MAX: usize = 500;

/// How long to wait for EOF after the command exits. Its children may keep stderr open.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Variables for a command's environment.
pub(super) type Variables<'a> = &'a [(&'a str, String)];

/// A command with its arguments.
#[derive(Clone)]
pub(in crate::recovery::backends) struct ExternalCommand {
    /// The program, followed by its arguments.
    pub(in crate::recovery::backends) words: Vec<String>,
    /// How long the command may run without making progress.
    pub(in crate::recovery::backends) timeout: Duration,
    pub(in crate::recovery::backends) stop: Stop,
}

/// A failed command. The message is worded to follow the program's name.
#[derive(Debug, thiserror::Error)]
#[error("{cause}{stderr_tail}")]
pub(crate) struct CommandError {
    pub(super) cause: CommandFailure,
    /// The end of the command's stderr, formatted as a suffix of the message; may be empty.
    pub(super) stderr_tail: String,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CommandFailure {
    #[error("cannot be started: {0}")]
    NotStarted(io::Error),
    #[error("failed: {}", describe(*.0))]
    Failed(ExitStatus),
    /// The command exited successfully without reading all of its stdin.
    #[error("ended without an error, but has not read all of its input")]
    Unread,
    /// A command whose stdin we write to made no progress within its timeout.
    #[error("was killed: it stalled for longer than its timeout")]
    Stalled,
    /// A command whose stdout we read printed nothing for this long.
    #[error("has written nothing for {} s (timeout)", .0.as_secs())]
    Silent(Duration),
    #[error("was killed: the program is stopping")]
    Stopping,
    /// An I/O error, for example in reading the data to send or in waiting for the process.
    #[error("was killed: {0}")]
    Broken(io::Error),
}

/// The error of a read from a command that has failed.
#[derive(Debug, thiserror::Error)]
#[error("{0} {1}")]
pub(super) struct OutputError(pub(super) String, pub(super) CommandError);

/// The exit status of the command whose failure has caused this error of a read.
pub(in crate::recovery::backends) fn exit_status(error: &io::Error) -> Option<i32> {
    let OutputError(_, error) = error.get_ref()?.downcast_ref()?;
    if let CommandFailure::Failed(status) = error.cause { status.code() } else { None }
}

impl From<CommandFailure> for CommandError {
    fn from(cause: CommandFailure) -> Self {
        Self { cause, stderr_tail: String::new() }
    }
}

impl ExternalCommand {
    /// The program's name for messages. It omits the arguments, which may contain secrets.
    pub(super) fn name(&self) -> &str {
        &self.words[0]
    }

    /// Starts the command in the process group `group`, or in a new group if that is `None`.
    pub(super) fn spawn(
        &self,
        variables: Variables<'_>,
        stdin: Stdio,
        stdout: Stdio,
        group: Option<Pid>,
    ) -> io::Result<(Child, StderrTail)> {
        let (stderr, pipe) = StderrTail::collect()?;
        let child = Command::new(self.name())
            .args(&self.words[1..])
            .envs(variables.iter().cloned())
            .stdin(stdin)
            .stdout(stdout)
            .stderr(pipe)
            .process_group(Pid::as_raw(group))
            .spawn()?;
        Ok((child, stderr))
    }
}

/// Kills any remaining processes of the group.
pub(super) fn kill(group: Pid) {
    if let Err(error) = kill_process_group(group, Signal::KILL) {
        log::debug!("the command had ended already: {error}");
    }
}

fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => status.to_string(),
    }
}

/// Returns the argv that runs `text` in a shell.
pub(super) fn shell_words(text: &str) -> Vec<String> {
    let shell = pipefail_shell();
    if shell.is_none() && text.replace("||", "").contains('|') {
        warn_until_restart(
            "no shell here has \"pipefail\": when a command in the middle of a pipeline fails, a \
             backup still counts as successful",
            "install bash",
        );
    }
    let words = match shell {
        Some(shell) => [&[shell], &OPTIONS[..], &[text]].concat(),
        None => vec!["sh", "-c", text],
    };
    words.into_iter().map(str::to_owned).collect()
}

/// The first shell that supports `pipefail`. The result is cached.
fn pipefail_shell() -> Option<&'static str> {
    static FOUND: OnceLock<Option<&str>> = OnceLock::new();
    *FOUND.get_or_init(|| {
        SHELLS.into_iter().find(|shell| {
            let mut command = Command::new(shell);
            command.args(OPTIONS).arg(":").stdin(Stdio::null());
            let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
            status.is_ok_and(|status| status.success())
        })
    })
}

/// The tail of a command's stderr, collected by a background thread.
pub(super) struct StderrTail {
    tail: Arc<Mutex<Vec<u8>>>,
    /// Disconnects when the collecting thread ends.
    ended: Receiver<()>,
}

impl StderrTail {
    /// Starts collecting. Pass the returned pipe to the command as its stderr.
    pub(super) fn collect() -> io::Result<(Self, PipeWriter)> {
        // `pipe` is the end that we read, and `stderr` the end that the command writes to.
        let (mut pipe, stderr) = io::pipe()?;
        let tail = Arc::new(Mutex::new(Vec::new()));
        let (open, ended) = bounded::<()>(0);
        let shared = Arc::clone(&tail);
        os::spawn("command-stderr", move || {
            let _open = open;
            let mut buffer = [0; TAIL_BYTES_MAX];
            while let Ok(count @ 1..) = pipe.read(&mut buffer) {
                let mut tail = os::lock(&shared);
                tail.extend_from_slice(&buffer[..count]);
                let too_many = tail.len().saturating_sub(TAIL_BYTES_MAX);
                drop(tail.drain(..too_many));
            }
        })?;
        Ok((Self { tail, ended }, stderr))
    }

    /// Returns the tail as a one-line suffix for an error message, or "". Call it after the exit.
    pub(super) fn tail(&self) -> String {
        self.ended.recv_timeout(WAIT_MAX).ok();
        let text = String::from_utf8_lossy(&os::lock(&self.tail)).into_owned();
        // Strip control characters, so that the command cannot inject terminal escapes into the
        // log.
        let words = text.split(|letter: char| letter.is_whitespace() || letter.is_control());
        match words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ") {
            words if words.is_empty() => words,
            words => format!("; it said: {words}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_pipeline_fails_with_any_of_its_commands() {
        let run = |text: &str| {
            let words = shell_words(text);
            Command::new(&words[0]).args(&words[1..]).status().unwrap().success()
        };
        assert!(run("true | true"));
        assert!(!run("true | false"));
        assert!(pipefail_shell().is_none() || !run("false | true"));
    }

    #[test]
    fn stderr_tail_waits_for_late_output() {
        let tail_of = |output: &'static [u8]| {
            let (collector, mut stderr) = StderrTail::collect().unwrap();
            let writer = os::spawn("test-speaks", move || {
                std::thread::sleep(Duration::from_millis(50));
                stderr.write_all(output).unwrap();
            })
            .unwrap();
            let last = collector.tail();
            writer.join().unwrap();
            last
        };
        assert_eq!(tail_of(b"no  space\non it\n"), "; it said: no space on it");
        assert_eq!(tail_of(b"\x1b]0;title\x07full"), "; it said: ]0;title full");
        assert_eq!(tail_of(b""), "");
    }
}
