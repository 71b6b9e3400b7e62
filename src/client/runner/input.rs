//! The source of the statements and dot-commands that the runner is working through: a file, a
//! pipe or a command-line argument.

use std::io::Read;

use super::reader::{InputItem, InputReader, Syntax};
use crate::client::failure::Failure;

/// Maximum nesting of `.read`, which stops a file that reads itself.
const READ_DEPTH_MAX: usize = 16;

type InputItems = Box<dyn Iterator<Item = Result<InputItem, Failure>>>;

/// The items that remain to be read.
#[derive(Default)]
pub(in crate::client) struct Input {
    /// The name used in messages.
    pub(in crate::client) name: String,
    /// The number of enclosing `.read` commands.
    pub(in crate::client) depth: usize,
    items: Option<InputItems>,
}

impl Input {
    /// Creates an input from a reader. `may_wait` returns whether a read would block right now.
    pub(in crate::client) fn new(
        name: &str,
        source: Box<dyn Read>,
        syntax: Syntax,
        may_wait: fn() -> bool,
    ) -> Input {
        Input::from_items(name, Box::new(InputReader::new(name, source, syntax, may_wait)))
    }

    pub(in crate::client) fn from_items(name: &str, items: InputItems) -> Input {
        Input { name: name.to_owned(), depth: 0, items: Some(items) }
    }

    /// Marks this input as a file that `outer` includes. Fails if the nesting is too deep.
    pub(in crate::client) fn inside(self, outer: &Input) -> Result<Input, Failure> {
        if outer.depth == READ_DEPTH_MAX {
            return Err(Failure::usage(format!("{}: .read is nested too deeply", self.name)));
        }
        Ok(Input { depth: outer.depth + 1, ..self })
    }

    /// Leaves the rest unread.
    pub(in crate::client) fn end(&mut self) {
        self.items = None;
    }

    pub(super) fn next(&mut self) -> Result<Option<InputItem>, Failure> {
        self.items.as_mut().and_then(Iterator::next).transpose()
    }
}
