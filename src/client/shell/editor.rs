//! The shell's interactive mode on a terminal, with line editing, history and completion.
//!
//! An incomplete statement continues on the next line. A DELETE or UPDATE without WHERE waits for
//! its semicolon, because the WHERE may follow. An empty line sends the statement and Ctrl-C
//! discards it. Ctrl-C on an empty first line exits, like Ctrl-D.

use std::cell::{Cell, RefCell};
use std::io::Write as _;

use rustyline::config::Configurer as _;
use rustyline::error::ReadlineError;
use rustyline::history::MemHistory;
use rustyline::{CompletionType, Config, Editor};

use super::Shell;
use super::completion::CompletionHelper;
use super::line_history::LineHistory;
use super::schema_cache::SchemaNameCache;
use crate::client::connection;
use crate::client::failure::Failure;
use crate::client::runner::{may_be_command, outermost};
use crate::client::signals::{cancel, interrupt};
use crate::engine::sql::incomplete::is_incomplete;
use crate::engine::sql::lexer::{Token, non_blank};
use crate::engine::sql::splitter::Splitter;

/// The continuation prompt, right-aligned.
const CONTINUED: &str = "...> ";

type LineEditor = Editor<CompletionHelper, MemHistory>;

/// Reads and runs input until the session ends.
pub(super) fn run(shell: &mut Shell<'_>) -> Result<(), Failure> {
    interrupt::restore_terminal_at_end();
    let history = LineHistory::from_environment();
    let mut lines = open(shell, &history).map_err(|error| terminal_failure(&error))?;
    while !shell.front.is_over {
        shell.session.output.flush()?;
        if let Some(helper) = lines.helper_mut() {
            let is_stale = std::mem::take(&mut shell.front.is_schema_changed);
            helper.names.get_mut().set_node(shell.session.client.node(), is_stale);
        }
        let Some(text) = read(&mut lines, &shell.prompt())? else { break };
        let text = text.trim();
        if text.is_empty() {
            continue;
        }
        lines.add_history_entry(text).map_err(|error| terminal_failure(&error))?;
        // Saving history is best effort.
        history.add(text).ok();
        connection::begin_command();
        cancel::run_shell_line(|| shell.run_typed(text))?;
    }
    Ok(())
}

fn open(shell: &Shell<'_>, history: &LineHistory) -> rustyline::Result<LineEditor> {
    let client = &shell.session.client;
    let helper = CompletionHelper {
        names: RefCell::new(SchemaNameCache::new(client.settings(), client.node())),
        before: String::new(),
        is_line_empty: Cell::new(true),
    };
    let config = Config::builder().completion_type(CompletionType::List).build();
    let mut lines = LineEditor::with_history(config, MemHistory::new())?;
    lines.set_max_history_size(history.entries_max.max(1))?;
    // Avoid unnecessary control sequences, for the sake of serial consoles.
    lines.enable_synchronized_output(false);
    lines.set_helper(Some(helper));
    for entry in history.entries() {
        lines.add_history_entry(entry)?;
    }
    Ok(lines)
}

fn terminal_failure(error: &ReadlineError) -> Failure {
    Failure::local_file(format!("cannot read from the terminal: {error}"))
}

/// Reads the next statement or dot-command. Returns `None` if the user ends the session.
fn read(lines: &mut LineEditor, prompt: &str) -> Result<Option<String>, Failure> {
    let continued = format!("{CONTINUED:>width$}", width = prompt.len());
    let mut text = String::new();
    loop {
        if let Some(helper) = lines.helper_mut() {
            helper.before.clone_from(&text);
            helper.is_line_empty.set(true);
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
                let is_typing = lines.helper().is_some_and(|helper| !helper.is_line_empty.get());
                if text.is_empty() && !is_typing {
                    return Ok(None);
                }
                text.clear();
            }
            Err(ReadlineError::Eof) => return Ok(None),
            Err(error) => return Err(terminal_failure(&error)),
        }
    }
}

fn is_whole(text: &str) -> bool {
    may_be_command(text.as_bytes()) || !(is_incomplete(text) || may_get_where(text))
}

/// Whether the last statement changes all rows of a table and has no semicolon yet.
fn may_get_where(text: &str) -> bool {
    let Some(last) = Splitter::pieces(text).pop() else { return false };
    let mut tokens = outermost(last);
    let ends = non_blank(last).last().is_some_and(|token| token.is_sign(";"));
    let changes_rows =
        tokens.find(is_verb).is_some_and(|verb| verb.is_word("DELETE") || verb.is_word("UPDATE"));
    !ends && changes_rows && !tokens.any(|token| token.is_word("WHERE"))
}

fn is_verb(token: &Token<'_>) -> bool {
    let verbs = "ALTER CREATE DELETE EXPLAIN INSERT PRAGMA REPLACE SELECT UPDATE VALUES";
    verbs.split(' ').any(|verb| token.is_word(verb))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unfiltered_delete_or_update_waits_for_where() {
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
}
