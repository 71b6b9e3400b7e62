//! Starts an operator's command, and says why it has failed.

use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};

use super::stderr::Stderr;
use crate::stop::Stop;

/// Variables for a command's environment.
pub(super) type Variables<'a> = &'a [(&'a str, String)];

/// A command with its arguments.
#[derive(Clone)]
pub(super) struct Program {
    pub(super) words: Vec<String>,
    /// How long it may make no progress.
    pub(super) timeout: Duration,
    pub(super) stop: Stop,
}

/// A failed command. The sentence is worded to follow the program's name.
#[derive(Debug, thiserror::Error)]
#[error("{cause}{said}")]
pub(crate) struct CommandError {
    pub(super) cause: Cause,
    /// The tail of its stderr.
    pub(super) said: String,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("cannot be started: {0}")]
    NotStarted(io::Error),
    #[error("failed: {}", describe(*.0))]
    Failed(ExitStatus),
    #[error("ended without an error, but has not read all of its input")]
    Unread,
    #[error("was killed: it stalled for longer than its timeout")]
    Stalled,
    #[error("has written nothing for {} s (timeout)", .0.as_secs())]
    Silent(Duration),
    #[error("was ended: the node is stopping")]
    Stopping,
    #[error("was ended: {0}")]
    Broken(io::Error),
}

impl From<Cause> for CommandError {
    fn from(cause: Cause) -> Self {
        Self { cause, said: String::new() }
    }
}

impl Program {
    /// Omits the arguments, which may contain secrets.
    pub(super) fn name(&self) -> &str {
        &self.words[0]
    }

    /// Starts the command in the process `group`, or in a group of its own.
    pub(super) fn spawn(
        &self,
        variables: Variables<'_>,
        stdin: Stdio,
        stdout: Stdio,
        group: Option<Pid>,
    ) -> io::Result<(Child, Stderr)> {
        let (stderr, pipe) = Stderr::collect()?;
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
