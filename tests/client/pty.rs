//! Runs the client on a pseudo-terminal that a test types into.

use std::fs::{File, OpenOptions};
use std::io::{Read as _, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};

use crate::client::program;
use crate::support::eventually;
use crate::support::programs::client_program;

/// Timeout for expected output.
const PRINT_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Pty {
    keys: File,
    slave: File,
    child: Child,
    printed: Arc<Mutex<Vec<u8>>>,
    /// Length of the output that `expect` has consumed.
    seen: usize,
}

impl Pty {
    /// Starts `quorlite ...` with `home` as its home and working directory.
    pub(crate) fn start(home: &Path, arguments: &[&str]) -> Pty {
        Pty::start_under(home, &[], arguments)
    }

    /// Like `start`, but appends the client's command line to the wrapper command `starter`.
    pub(crate) fn start_under(home: &Path, starter: &[&str], arguments: &[&str]) -> Pty {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)
            .expect("there is a pseudo-terminal");
        grantpt(&master).and_then(|()| unlockpt(&master)).expect("it is ours");
        let size = Winsize { ws_row: 40, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&master, size).expect("it has a size");
        let name = ptsname(&master, Vec::new()).expect("it has a name");
        let name = name.into_string().expect("its name is text");
        let mut options = OpenOptions::new();
        let slave = options.read(true).write(true).open(name).expect("its other end opens");
        let keys = File::from(master);
        let printed = Arc::new(Mutex::new(Vec::new()));
        let (all, mut output) = (Arc::clone(&printed), keys.try_clone().expect("it is a file"));
        let reader = std::thread::Builder::new().name("screen".to_owned());
        let read = move || {
            let mut chunk = [0; 4096];
            // The read fails once the other end is closed.
            while let Ok(length @ 1..) = output.read(&mut chunk) {
                all.lock().expect("nobody panics with it").extend_from_slice(&chunk[..length]);
            }
        };
        reader.spawn(read).expect("there are threads");
        let end = || Stdio::from(slave.try_clone().expect("it is a file"));
        let child = command(home, starter, arguments)
            .stdin(end())
            .stdout(end())
            .stderr(end())
            .spawn()
            .expect("the client starts");
        Pty { keys, slave, child, printed, seen: 0 }
    }

    /// Types `keys`, passing control characters through.
    pub(crate) fn press(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).expect("keys can be pressed");
    }

    /// Waits until `text` appears after the previous match.
    pub(crate) fn expect(&mut self, text: &str) {
        let match_end = self.wait_for(text);
        self.seen = match_end.unwrap_or_else(|| panic!("{text:?} is not in {:?}", self.text()));
    }

    /// Returns the output without control sequences.
    pub(crate) fn text(&self) -> String {
        let printed = self.printed.lock().expect("nobody panics with it");
        strip_controls(&String::from_utf8_lossy(&printed))
    }

    /// Asserts that the client exits with this status.
    pub(crate) fn assert_exits(&mut self, status: i32) {
        assert_eq!(self.wait().code(), Some(status), "{:?}", self.text());
    }

    pub(crate) fn assert_killed_by_sigint(&mut self) {
        assert_eq!(self.wait().signal(), Some(Signal::INT.as_raw()), "{:?}", self.text());
    }

    fn wait(&mut self) -> ExitStatus {
        eventually("the client ends", PRINT_MAX, || {
            self.child.try_wait().expect("a child can be waited for")
        })
    }

    /// Whether the terminal is in its normal mode, with line buffering, echo and signals.
    pub(crate) fn is_cooked(&self) -> bool {
        let modes = tcgetattr(&self.slave).expect("it is a terminal").local_modes;
        modes.contains(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        kill_process(pid.expect("a process has an id"), signal).expect("a child can be signalled");
    }

    /// Returns the offset just after the next match of `text`, or `None` on timeout.
    fn wait_for(&self, text: &str) -> Option<usize> {
        let begin = std::time::Instant::now();
        while begin.elapsed() < PRINT_MAX {
            let all = self.text();
            if let Some(at) = all.get(self.seen..).and_then(|rest| rest.find(text)) {
                return Some(self.seen + at + text.len());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        None
    }
}

impl Drop for Pty {
    fn drop(&mut self) {
        // The client has normally exited already.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Builds a command that makes the terminal the client's controlling one, so that Ctrl-C works.
/// `setsid` forks only if it leads a process group, so the child's pid is the client's.
fn command(home: &Path, starter: &[&str], arguments: &[&str]) -> Command {
    let mut command = Command::new("setsid");
    let plain = program::command(home);
    command.env_clear().current_dir(home);
    for (name, value) in plain.get_envs() {
        command.env(name, value.unwrap_or_default());
    }
    command
        .env("TERM", "xterm")
        .arg("--ctty")
        .args(program::DEFAULT_SIGNALS)
        .args(starter)
        .arg(client_program())
        .args(arguments);
    program::declare_placeholder(&mut command, arguments.iter().copied());
    command
}

/// Strips carriage returns and ECMA-48 control sequences, including an incomplete last one.
fn strip_controls(text: &str) -> String {
    let mut stripped = String::new();
    let mut chars = text.chars();
    while let Some(character) = chars.next() {
        match character {
            '\x1b' => {
                if chars.next() == Some('[') {
                    chars.by_ref().find(|character| ('@'..='~').contains(character));
                }
            }
            '\r' | '\x07' => {}
            character => stripped.push(character),
        }
    }
    stripped
}

#[test]
fn control_sequences_are_stripped() {
    assert_eq!(strip_controls("a\x1b[36mb\x1b[0m\r\nc\x1b[?2004h\x1b[1"), "ab\nc");
}
