//! Runs the client with given arguments and input in an isolated environment.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use quorlite::common::os;

use crate::support::programs::client_program;
use crate::support::server::Server;

/// Command prefix that restores default signal handling. Without it the client would inherit
/// ignored signals when the tests run in the background or under `nohup`. The path is absolute,
/// because `Command` would otherwise fork the whole test process to search a modified `PATH`.
pub(crate) const DEFAULT_SIGNALS: [&str; 2] = ["/usr/bin/env", "--default-signal=HUP,INT,TERM"];

/// A builder for one run of the client.
pub(crate) struct Call {
    command: Command,
    input: Vec<u8>,
}

/// The result of a run.
#[derive(Debug)]
pub(crate) struct RunOutput {
    pub(crate) status: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Builds a client command that is isolated from the user's home directory and environment.
pub(crate) fn command(home: &Path) -> Command {
    let [starter, option] = DEFAULT_SIGNALS;
    let mut command = Command::new(starter);
    command.args([option, client_program()]);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.env("HOME", home).current_dir(home);
    command
}

/// If `words` call the client's command `sqlite3`, makes the file that they name a placeholder,
/// unless it is in another directory.
pub(crate) fn declare_placeholder<'w>(command: &mut Command, words: impl Iterator<Item = &'w str>) {
    let mut arguments = words.skip_while(|word| *word != "sqlite3");
    let Some(name) = arguments.find(|word| word.ends_with(".db") && !word.contains('/')) else {
        return;
    };
    let path = command.get_current_dir().expect("it has a directory").join(name);
    if !path.exists() {
        std::fs::write(&path, "The data is in Quorlite.\n").expect("it can be written");
    }
    command.env("QUORLITE_PLACEHOLDER", path);
}

/// Builds the call `quorlite -H 127.0.0.1 -p PORT ...`, to run in the server's temporary directory.
pub(crate) fn quorlite(server: &Server, arguments: &[&str]) -> Call {
    let mut command = command(server.temp_dir());
    command.args(["-H", "127.0.0.1", "-p", &server.http().port().to_string()]).args(arguments);
    declare_placeholder(&mut command, arguments.iter().copied());
    Call { command, input: Vec::new() }
}

/// Builds the call `quorlite ...` without connection options, to run in the directory `home`.
pub(crate) fn quorlite_alone(home: &Path, arguments: &[&str]) -> Call {
    let mut command = command(home);
    command.args(arguments);
    declare_placeholder(&mut command, arguments.iter().copied());
    Call { command, input: Vec::new() }
}

impl Call {
    pub(crate) fn input(mut self, input: impl AsRef<[u8]>) -> Self {
        self.input = input.as_ref().to_vec();
        self
    }

    pub(crate) fn environment(mut self, name: &str, value: &str) -> Self {
        self.command.env(name, value);
        self
    }

    /// Starts the client in the background. Its standard error is appended to the file `errors` in
    /// its working directory.
    pub(crate) fn start(self) -> Running {
        self.start_with(Stdio::null())
    }

    /// Like `start`, but with a piped standard input that stays open until `Running::status` is
    /// called.
    pub(crate) fn start_piped(self) -> Running {
        self.start_with(Stdio::piped())
    }

    fn start_with(mut self, input: Stdio) -> Running {
        let path = self.command.get_current_dir().expect("it has a folder").join("errors");
        let errors = std::fs::File::options().append(true).create(true).open(path);
        self.command.stdin(input).stdout(Stdio::null()).stderr(errors.expect("it opens"));
        Running(self.command.spawn().expect("the client starts"))
    }

    /// Runs the client until it exits.
    pub(crate) fn run(mut self) -> RunOutput {
        let (stdin, stdout, stderr) = (Stdio::piped(), Stdio::piped(), Stdio::piped());
        let mut child = self.command.stdin(stdin).stdout(stdout).stderr(stderr).spawn();
        let child = child.as_mut().expect("the client starts");
        let mut stdin = child.stdin.take().expect("it was piped");
        let input = std::mem::take(&mut self.input);
        // The client may exit without reading all its input.
        let writer = os::spawn("stdin", move || stdin.write_all(&input).ok());
        let stdout = child.stdout.take().expect("it was piped");
        let stderr = child.stderr.take().expect("it was piped");
        let stderr = os::spawn("stderr", move || std::io::read_to_string(stderr));
        let stdout = std::io::read_to_string(stdout).expect("the client prints UTF-8");
        let stderr = stderr
            .expect("threads are there")
            .join()
            .expect("reading ends")
            .expect("the client prints UTF-8");
        writer.expect("threads are there").join().expect("writing ends");
        let status = child.wait().expect("it can be waited for").code();
        RunOutput { status, stdout, stderr }
    }
}

/// A client that is killed when this is dropped.
pub(crate) struct Running(pub(crate) std::process::Child);

impl Running {
    pub(crate) fn feed(&mut self, text: &str) {
        let input = self.0.stdin.as_mut().expect("it was piped");
        input.write_all(text.as_bytes()).expect("the client reads");
    }

    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        let process = rustix::process::Pid::from_child(&self.0);
        rustix::process::kill_process(process, signal).expect("it is a child");
    }

    /// Waits for the client to exit. Returns its exit status, or `None` if a signal killed it.
    pub(crate) fn status(&mut self) -> Option<i32> {
        self.0.wait().expect("it is a child").code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

impl RunOutput {
    /// Asserts success and returns standard output.
    pub(crate) fn expect(self) -> String {
        assert_eq!(self.status, Some(0), "{}{}", self.stdout, self.stderr);
        self.stdout
    }

    /// Asserts this exit status, empty standard output, and `word` in standard error.
    pub(crate) fn fails(&self, status: i32, word: &str) {
        assert_eq!((self.status, self.stdout.as_str()), (Some(status), ""), "{}", self.stderr);
        assert!(self.stderr.contains(word), "{word} in {}", self.stderr);
    }
}
