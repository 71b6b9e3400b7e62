//! Tests `quorlite protect`. The test process, or a child of it, is the application.
//!
//! The promises about empty, corrupt and missing files are tested in `promises`.

mod application;
mod backup_in;
mod directories;
mod exits;
mod foreign;
mod hostile;
mod into;
mod into_random;
mod programs;
mod restores;
mod running;
mod several_targets;
mod targets;
mod times;
mod unharmed;
mod verdicts;

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use rusqlite::Connection;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::client::program::{RunOutput, Running, command, quorlite_alone};
use crate::support::programs::client_program;
use crate::support::{database, eventually};

const WAIT_MAX: Duration = Duration::from_mins(3);

/// A table of about 100 pages, with an index.
pub(crate) const SCHEMA: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v); CREATE INDEX i ON t(v);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000)
    INSERT INTO t SELECT i, randomblob(180) FROM n;";

/// A machine with the database `app.db`, and a directory target. `nas` is a link to the directory.
pub(crate) struct Machine {
    home: TempDir,
    pub(crate) url: String,
}

/// A running `protect`, which is killed when this is dropped.
pub(crate) struct Service {
    process: Running,
    log: PathBuf,
}

impl Machine {
    /// Creates the database with this SQL.
    pub(crate) fn new(sql: &str) -> Self {
        let home = tempfile::tempdir().expect("a directory can be made");
        let url = format!("file://{}/nas?same_disk=true&log=50ms", home.path().display());
        let machine = Self { home, url };
        fs::create_dir(machine.path("disk")).expect("a directory can be made");
        machine.set_target_available(true);
        machine.write(sql);
        machine
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Makes the target's directory appear or disappear atomically.
    fn set_target_available(&self, is_available: bool) {
        fs::write(self.path("no-disk"), "").expect("a file can be written");
        let to = self.path(if is_available { "disk" } else { "no-disk" });
        std::os::unix::fs::symlink(to, self.path("link")).expect("a link can be made");
        fs::rename(self.path("link"), self.path("nas")).expect("a link can be replaced");
    }

    pub(crate) fn connect(&self) -> Connection {
        let connection = Connection::open(self.path("app.db")).expect("the database opens");
        connection.busy_timeout(WAIT_MAX).expect("it is open");
        connection
    }

    /// Runs SQL like a short-lived program.
    pub(crate) fn write(&self, sql: &str) {
        self.connect().execute_batch(sql).unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    /// Adds a row to the table `t` of a database, which is created with its directory if necessary.
    fn add_row(&self, name: &str) {
        fs::create_dir_all(self.path(name).parent().expect("it is below the home"))
            .expect("a directory can be made");
        let connection = Connection::open(self.path(name)).expect("the database opens");
        connection
            .execute_batch("CREATE TABLE IF NOT EXISTS t(v); INSERT INTO t VALUES(1)")
            .expect("it is written");
    }

    fn rows(&self, name: &str) -> u32 {
        let connection = database::open(&self.path(name));
        connection
            .query_row("SELECT count(*) FROM t", [], |row| row.get(0))
            .expect("it has the table")
    }

    /// The number of rows in the newest state at `url`.
    fn stored_rows(&self, url: &str) -> Option<u32> {
        self.run(&["query", "-f", "list", "--from", url, "SELECT count(*) FROM t"])
            .stdout
            .trim()
            .parse()
            .ok()
    }

    /// The URL of a directory target with this path.
    fn url_of(&self, path: &str) -> String {
        self.url.replace("/nas?", &format!("/{path}?"))
    }

    /// Removes the database and the state of `protect`, as if the machine had been replaced.
    pub(crate) fn lose(&self) {
        fs::remove_file(self.path("app.db")).expect("the database exists");
        fs::remove_dir_all(self.path(".app.db.quorlite")).expect("protect has run");
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> RunOutput {
        quorlite_alone(self.home.path(), arguments).run()
    }

    /// Runs a command with `--from` and the target's URL.
    pub(crate) fn read(&self, arguments: &[&str]) -> RunOutput {
        self.run(&[arguments, &["--from", &self.url]].concat())
    }

    /// Runs the command that a `message` advises. It begins with `start`, and ends at a backtick, at
    /// two spaces, or with its line or sentence.
    fn follow_advice(&self, message: &str, start: &str) {
        let rest =
            &message[message.find(start).unwrap_or_else(|| panic!("{start} in {message}"))..];
        let ends = ["`", "\n", "  ", ". "].iter().filter_map(|end| rest.find(end));
        let line = &rest[..ends.min().unwrap_or(rest.len())];
        let script = format!("quorlite() {{ \"$0\" \"$@\"; }}; {line}");
        let mut shell = Command::new("sh");
        shell.args(["-c", &script, client_program()]).current_dir(self.path(""));
        let output = shell.output().expect("there is a shell");
        assert!(output.status.success(), "{line}: {output:?}");
    }

    pub(crate) fn once(&self, options: &[&str]) -> RunOutput {
        self.run(&[&["protect", "--once", "app.db", &self.url], options].concat())
    }

    pub(crate) fn start(&self, options: &[&str]) -> Service {
        self.protect("protect.log", &[&["app.db", &self.url], options].concat())
    }

    /// Starts `protect` with these arguments, and with this file for its log.
    fn protect(&self, log: &str, arguments: &[&str]) -> Service {
        let log = self.path(log);
        let mut protect = command(self.home.path());
        protect.arg("protect").args(arguments);
        protect.stderr(File::create(&log).expect("a log can be written"));
        Service { process: Running(protect.spawn().expect("the client starts")), log }
    }

    /// Restores a state to a new file, and returns its path.
    fn try_restore(&self, options: &[&str]) -> Result<PathBuf, String> {
        fs::remove_file(self.path("out.db")).ok();
        let output = self.read(&[&["restore", "-o", "out.db"], options].concat());
        if output.status == Some(0) { Ok(self.path("out.db")) } else { Err(output.stderr) }
    }

    pub(crate) fn restored(&self, options: &[&str]) -> Vec<String> {
        database::contents(&self.try_restore(options).unwrap_or_else(|error| panic!("{error}")))
    }

    pub(crate) fn contents(&self) -> Vec<String> {
        database::contents(&self.path("app.db"))
    }

    /// Waits until a plain restore gives the present content of the database.
    pub(crate) fn await_protected(&self) {
        let expected = self.contents();
        self.await_restore(|path| database::contents(path) == expected);
    }

    fn await_restore(&self, is_expected: impl Fn(&std::path::Path) -> bool) {
        let (began, mut last) = (std::time::Instant::now(), String::new());
        eventually("the target has the state", 2 * WAIT_MAX, || {
            let log = fs::read_to_string(self.path("protect.log")).unwrap_or_default();
            assert!(began.elapsed() < WAIT_MAX, "{last}\n{log}");
            let path = self.try_restore(&[]).map_err(|error| last = error).ok()?;
            is_expected(&path).then_some(())
        });
    }

    /// The archived entries, newest first.
    fn history(&self) -> Vec<Value> {
        let lines = self.read(&["history", "--json", "-n", "0"]).expect();
        lines.lines().map(|line| serde_json::from_str(line).expect("it is JSON")).collect()
    }

    /// The names of the full backups.
    pub(crate) fn backups(&self) -> Vec<String> {
        let entries = fs::read_dir(self.path("disk")).expect("the target exists");
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        names.filter(|name| name.ends_with("_quorlite.db.gz")).collect()
    }
}

impl Service {
    pub(crate) fn await_line(&self, words: &str) {
        let has_words = || fs::read_to_string(&self.log).ok()?.contains(words).then_some(());
        eventually(words, WAIT_MAX, has_words);
    }

    fn assert_plain_words(&self) {
        assert_plain_words(&fs::read_to_string(&self.log).expect("there is a log"));
    }

    /// Stops the service as systemd would, and returns its exit status.
    pub(crate) fn stop(mut self) -> Option<i32> {
        self.process.signal(Signal::TERM);
        self.process.status()
    }
}

/// Fails if `text` has a word that only concerns a server.
fn assert_plain_words(text: &str) {
    let words = ["cluster", "leader", "auto-backup", "second signal"];
    assert!(!words.iter().any(|word| text.contains(word)), "{text}");
}
