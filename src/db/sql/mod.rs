//! SQL as text: its tokens, what statements do, and where they end.

pub(crate) mod class;
pub(super) mod foreign_keys;
pub mod incomplete;
pub mod lexer;
pub(crate) mod nesting;
pub mod part;
pub(crate) mod pragmas;
pub(super) mod redefinition;
pub(super) mod row;
pub mod scan;
pub mod splitter;
pub(super) mod table_names;
