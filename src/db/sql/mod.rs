//! SQL as text: its tokens, what statements do, and where they end.

pub(crate) mod class;
pub mod incomplete;
pub mod lexer;
pub mod part;
pub(crate) mod pragmas;
pub(super) mod redefinition;
pub(super) mod row;
pub mod scan;
pub mod splitter;
