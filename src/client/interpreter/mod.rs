//! Reads and runs files of statements and dot-commands, for `script`, `sqlite3` and the shell.
//!
//! These three share the reader, the main loop, the handling of nested files and the session. A
//! [`Dialect`] supplies what differs between them: the dot-commands, the output, when statements
//! are sent, and what happens after an error.

mod reader;

use std::io::{BufReader, Read};

use self::reader::InputReader;
use super::cancel;
use super::failure::Failure;
use super::sender::InputStatement;
use super::spool::{Spool, SpoolReader, spool_failure};
use crate::engine::db::splitter::is_shell_setting;

pub(super) use reader::{InputItem, ItemKind, Syntax, unreadable};

/// Maximum nesting of `.read`, which stops a file that reads itself.
const READ_DEPTH_MAX: usize = 16;

/// The behaviour that is specific to `script`, `sqlite3` or the shell.
pub(super) trait Dialect {
    /// Returns the input that is currently running.
    fn input(&mut self) -> &mut Input;

    /// Runs an item, or buffers it for a later request. A failure ends this input and all enclosing
    /// ones.
    fn run_item(&mut self, item: InputItem) -> Result<(), Failure>;

    /// Runs and prints the buffered items that must not wait for more input. Called before a read
    /// that may block, and at the end of the input.
    fn catch_up(&mut self) -> Result<(), Failure>;
}

type InputItems = Box<dyn Iterator<Item = Result<InputItem, Failure>>>;

/// The items that remain to be read from a file, a pipe or a string.
#[derive(Default)]
pub(super) struct Input {
    /// The name used in messages.
    pub(super) name: String,
    /// The number of enclosing `.read` commands.
    pub(super) depth: usize,
    /// Whether the input has passed [`Input::check_rest`].
    pub(super) is_checked: bool,
    items: Option<InputItems>,
}

impl Input {
    /// Creates an input from a reader. `may_wait` returns whether a read would block right now.
    pub(super) fn new(
        name: &str,
        source: Box<dyn Read>,
        syntax: Syntax,
        may_wait: fn() -> bool,
    ) -> Input {
        Input::from_items(name, Box::new(InputReader::new(name, source, syntax, may_wait)))
    }

    pub(super) fn from_items(name: &str, items: InputItems) -> Input {
        Input { name: name.to_owned(), items: Some(items), ..Input::default() }
    }

    /// Marks this input as a file that `outer` includes. Fails if the nesting is too deep.
    pub(super) fn inside(self, outer: &Input) -> Result<Input, Failure> {
        if outer.depth == READ_DEPTH_MAX {
            return Err(Failure::usage(format!("{}: .read is nested too deeply", self.name)));
        }
        Ok(Input { depth: outer.depth + 1, ..self })
    }

    /// Restricts this input to SQL. Dot-commands that only configure the `sqlite3` shell are
    /// skipped, as when a dump is loaded, and all others are errors.
    pub(super) fn without_commands(self) -> Input {
        let name = self.name.clone();
        let items = self.items.into_iter().flatten().filter_map(move |item| match item {
            Ok(InputItem { kind: ItemKind::Command, text, line }) => {
                let message = format!("{name}:{line}: a dot-command is not SQL: use `script`");
                (!is_shell_setting(&text)).then(|| Err(Failure::usage(message)))
            }
            other => Some(other),
        });
        Input::from_items(&self.name, Box::new(items))
    }

    /// Leaves the rest unread.
    pub(super) fn end(&mut self) {
        self.items = None;
    }

    /// Calls `check` on all remaining statements before any of them runs. The items are buffered in
    /// a spool (a temporary file), so that they can be read again.
    pub(super) fn check_rest(
        &mut self,
        check: &mut dyn FnMut(&InputStatement) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut spool = Spool::new();
        while let Some(InputItem { kind, text, line }) = self.next()? {
            serde_json::to_writer(&mut spool, &(kind, &text, line)).map_err(spool_failure)?;
            spool.check_space().map_err(spool_failure)?;
            if matches!(kind, ItemKind::Statement | ItemKind::Joined) {
                check(&InputStatement::new(text, line))?;
            }
        }
        let item = |(kind, text, line)| InputItem { kind, text, line };
        let spooled =
            serde_json::Deserializer::from_reader(BufReader::new(SpoolReader::new(spool)));
        self.items = Some(Box::new(
            spooled.into_iter().map(move |fields| fields.map(item).map_err(spool_failure)),
        ));
        self.is_checked = true;
        Ok(())
    }

    fn next(&mut self) -> Result<Option<InputItem>, Failure> {
        self.items.as_mut().and_then(Iterator::next).transpose()
    }
}

/// Runs `input` to its end, and then returns to the input that was running.
pub(super) fn run(dialect: &mut dyn Dialect, input: Input) -> Result<(), Failure> {
    let outer = std::mem::replace(dialect.input(), input);
    let result = run_items(dialect);
    *dialect.input() = outer;
    result
}

fn run_items(dialect: &mut dyn Dialect) -> Result<(), Failure> {
    loop {
        match dialect.input().next() {
            Ok(Some(InputItem { kind: ItemKind::Pause, .. })) => dialect.catch_up()?,
            Ok(Some(item)) => {
                cancel::check()?;
                dialect.run_item(item)?;
            }
            end => return dialect.catch_up().and(end.map(drop)),
        }
    }
}
