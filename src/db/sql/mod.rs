//! SQL as text: its tokens, what statements do, and where they end.

pub(crate) mod assignment;
pub(crate) mod class;
pub(super) mod foreign_keys;
pub mod incomplete;
pub mod lexer;
pub(crate) mod nesting;
pub mod part;
pub(crate) mod pragmas;
pub(crate) mod queries;
pub(super) mod redefinition;
pub(super) mod row;
pub mod scan;
pub mod splitter;
pub(crate) mod statement;
pub(super) mod table_names;
pub(crate) mod tokens;
