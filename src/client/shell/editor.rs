//! The terminal session, with line editing, history and completion.
//!
//! An incomplete statement continues on the next line. A DELETE or UPDATE without WHERE waits for
//! its semicolon, because the WHERE may follow. An empty line sends the statement and Ctrl-C
//! discards it. Ctrl-C on an empty first line exits, like Ctrl-D.
//!
//! Stores the shell history, without duplicates, in a private file.
//!
//! The file has one entry per line, oldest first. A newline is escaped as `\n` and a backslash as
//! `\\`. It is reread before each addition to keep the entries of concurrent sessions.

use std::cell::{Cell, RefCell};
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use rustyline::config::Configurer as _;
use rustyline::error::ReadlineError;
use rustyline::history::MemHistory;
use rustyline::{CompletionType, Config, Editor};

use super::completion::{Assistant, Names};
use super::{Shell, script};
use crate::client::failure::Failure;
use crate::client::{interrupt, screen};
use crate::db::incomplete::is_incomplete;
use crate::db::lexer::{Token, solid};
use crate::db::splitter::Splitter;
use crate::storage::durable::Temporary;

/// The continuation prompt, right-aligned.
const CONTINUED: &str = "...> ";

/// The file, in the home folder.
const FILE_NAME: &str = ".quorlite_history";

/// The default history size. The first of `ENTRIES_VARIABLES` that is set overrides it.
const ENTRIES: usize = 100;
const ENTRIES_VARIABLES: [&str; 2] = ["QUORLITE_HISTFILESIZE", "RQLITE_HISTFILESIZE"];

const MODE: u32 = 0o600;

type Lines = Editor<Assistant, MemHistory>;

/// Reads and runs input until the session ends.
pub(super) fn run(shell: &mut Shell<'_>) -> Result<(), Failure> {
    interrupt::restore_terminal_at_end();
    let history = History::of_environment();
    let mut lines = open(shell, &history).map_err(|error| broken(&error))?;
    while !shell.is_over {
        shell.session.output.flush()?;
        if let Some(assistant) = lines.helper_mut() {
            let is_stale = std::mem::take(&mut shell.is_schema_changed);
            assistant.names.get_mut().follow(shell.session.client.node(), is_stale);
        }
        let Some(text) = read(&mut lines, &shell.prompt())? else { break };
        let text = text.trim();
        if text.is_empty() {
            continue;
        }
        lines.add_history_entry(text).map_err(|error| broken(&error))?;
        // Saving history is best effort.
        history.add(text).ok();
        let answered = if text.contains('\n') {
            script::run(shell, &mut text.as_bytes(), "the input")
        } else {
            shell.answer(text)
        };
        if let Err(trouble) = answered {
            shell.complain(trouble)?;
        }
    }
    Ok(())
}

fn open(shell: &Shell<'_>, history: &History) -> rustyline::Result<Lines> {
    let client = &shell.session.client;
    let assistant = Assistant {
        names: RefCell::new(Names::new(client.settings(), client.node())),
        before: String::new(),
        is_line_empty: Cell::new(true),
    };
    let config = Config::builder().completion_type(CompletionType::List).build();
    let mut lines = Lines::with_history(config, MemHistory::new())?;
    lines.set_max_history_size(history.entries_max.max(1))?;
    // Serial consoles get no more control sequences than needed.
    lines.enable_synchronized_output(false);
    lines.set_helper(Some(assistant));
    for entry in history.entries() {
        lines.add_history_entry(entry)?;
    }
    Ok(lines)
}

fn broken(error: &ReadlineError) -> Failure {
    Failure::local_file(format!("cannot read from the terminal: {error}"))
}

/// The next statement or dot-command; `None` ends the session.
fn read(lines: &mut Lines, prompt: &str) -> Result<Option<String>, Failure> {
    let continued = format!("{CONTINUED:>width$}", width = prompt.len());
    let mut text = String::new();
    loop {
        if let Some(assistant) = lines.helper_mut() {
            assistant.before.clone_from(&text);
            assistant.is_line_empty.set(true);
        }
        match lines.readline(if text.is_empty() { prompt } else { &continued }) {
            Ok(line) => {
                let is_last = line.trim().is_empty();
                text.push_str(&line);
                if is_last || is_whole(&text) {
                    return Ok(Some(text));
                }
                text.push('\n');
            }
            Err(ReadlineError::Interrupted) => {
                let is_typing = lines.helper().is_some_and(|all| !all.is_line_empty.get());
                if text.is_empty() && !is_typing {
                    return Ok(None);
                }
                text.clear();
            }
            Err(ReadlineError::Eof) => return Ok(None),
            Err(error) => return Err(broken(&error)),
        }
    }
}

fn is_whole(text: &str) -> bool {
    script::may_be_command(text) || !(is_incomplete(text) || may_get_where(text))
}

/// Whether the last statement changes all rows of a table and has no semicolon yet.
fn may_get_where(text: &str) -> bool {
    let Some(last) = Splitter::pieces(text).pop() else { return false };
    let mut tokens = script::outermost(last);
    let ends = solid(last).last().is_some_and(|token| token.is_sign(";"));
    !ends && tokens.find_map(verb) == Some(true) && !tokens.any(|token| token.is_word("WHERE"))
}

/// Whether a statement verb is DELETE or UPDATE. `None` if the token is not a verb.
fn verb(token: Token<'_>) -> Option<bool> {
    let is_one = |words: &[&str]| words.iter().any(|word| token.is_word(word));
    if is_one(&["DELETE", "UPDATE"]) {
        return Some(true);
    }
    let others = ["ALTER", "CREATE", "EXPLAIN", "INSERT", "PRAGMA", "REPLACE", "SELECT", "VALUES"];
    is_one(&others).then_some(false)
}

/// The history file.
#[derive(Debug)]
pub(super) struct History {
    /// `None` if history is disabled or `HOME` is not set.
    path: Option<PathBuf>,
    entries_max: usize,
}

impl History {
    /// Returns the user's history. A size of zero removes the file.
    fn of_environment() -> History {
        let given = ENTRIES_VARIABLES.iter().find_map(|name| std::env::var(name).ok());
        let home = std::env::var_os("HOME").filter(|home| !home.is_empty());
        let path = home.map(|home| PathBuf::from(home).join(FILE_NAME));
        History::new(path, entries_max(given.as_deref()))
    }

    fn new(path: Option<PathBuf>, entries_max: usize) -> History {
        if entries_max > 0 {
            return History { path, entries_max };
        }
        if let Some(path) = path.filter(|path| path.is_file()) {
            // Removing it is best effort.
            fs::remove_file(path).ok();
        }
        History { path: None, entries_max }
    }

    /// All entries, the oldest first; none where they cannot be read.
    pub(super) fn entries(&self) -> Vec<String> {
        // Reading a FIFO or a device might never end.
        let path = self.path.as_ref().filter(|path| path.is_file());
        let bytes = path.and_then(|path| fs::read(path).ok()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).lines().map(unescape).collect()
    }

    /// Adds a line as the newest entry.
    pub(super) fn add(&self, line: &str) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        // People link the file to the null device to keep no history. That must not be replaced.
        if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other("the history is not a regular file"));
        }
        let mut entries = self.entries();
        entries.retain(|entry| entry != line);
        entries.push(line.to_owned());
        let surplus = entries.len().saturating_sub(self.entries_max);
        // Replace the target of a symlink, not the link.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.clone());
        let mut aside = path.clone().into_os_string();
        aside.push(format!(".{}", std::process::id()));
        let mut options = OpenOptions::new();
        let opened = options.write(true).create(true).truncate(true).mode(MODE).open(&aside);
        let lines = entries[surplus..].iter().map(|entry| escape(entry) + "\n");
        let mut file = opened?;
        let aside = Temporary::new(aside.into());
        file.write_all(lines.collect::<String>().as_bytes())?;
        fs::rename(&*aside, &path).map(|()| aside.keep())
    }
}

/// Parses the history size. A negative number means zero.
fn entries_max(given: Option<&str>) -> usize {
    let number = given.and_then(|text| text.trim().parse::<i64>().ok());
    number.map_or(ENTRIES, |number| usize::try_from(number).unwrap_or(0))
}

fn escape(line: &str) -> String {
    line.replace('\\', "\\\\").replace('\r', "").replace('\n', "\\n")
}

fn unescape(line: &str) -> String {
    screen::unescaped(line, &[('n', '\n')]).into_owned()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_where_may_follow_only_what_changes_all_rows() {
        for open in [
            "DELETE FROM t",
            "delete from t -- WHERE a;",
            "UPDATE t SET a = (SELECT 1 WHERE 1)",
            "WITH x AS (SELECT 1 WHERE 1) DELETE FROM t",
            "SELECT 1; DELETE FROM [where]",
            "DELETE FROM t RETURNING ';'",
        ] {
            assert!(may_get_where(open), "{open}");
        }
        for whole in [
            "DELETE FROM t;",
            "DELETE FROM t; -- all",
            "DELETE FROM t\nWHERE a = 1",
            "UPDATE t SET a = 1 WHERE b",
            "DELETE FROM t; SELECT 1",
            "INSERT INTO t VALUES(1) ON CONFLICT DO UPDATE SET a = 1",
            "CREATE TRIGGER r AFTER DELETE ON t BEGIN DELETE FROM u; END",
            "EXPLAIN DELETE FROM t",
            "SELECT 1",
            "",
        ] {
            assert!(!may_get_where(whole), "{whole}");
        }
    }

    #[test]
    fn the_newest_are_kept_once_each() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("history");
        let history = History::new(Some(path.clone()), 3);
        for line in ["a", "b", "SELECT '\\n',\n 1", "a", "c"] {
            history.add(line).unwrap();
        }
        assert_eq!(history.entries(), ["SELECT '\\n',\n 1", "a", "c"]);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, MODE);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        let none = History::new(Some(path.clone()), 0);
        none.add("d").unwrap();
        assert!(none.entries().is_empty() && !path.exists());
    }

    #[test]
    fn what_fails_leaves_nothing_behind() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("history");
        fs::create_dir(&path).unwrap();
        assert!(History::new(Some(path), 3).add("a").is_err());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn the_variable_says_how_many() {
        let found = [None, Some("7"), Some("0"), Some("-1"), Some("x")].map(entries_max);
        assert_eq!(found, [ENTRIES, 7, 0, 0, ENTRIES]);
    }

    #[test]
    fn only_a_regular_file_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let (path, pipe) = (folder.path().join("history"), folder.path().join("pipe"));
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
        std::os::unix::fs::symlink(&pipe, &path).unwrap();
        let history = History::new(Some(path), 3);
        assert!(history.add("a").is_err() && history.entries().is_empty());
        assert!(pipe.exists() && !pipe.is_file());
    }
}
