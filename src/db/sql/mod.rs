//! SQL as text: its tokens, the kinds of statements, and where statements end.

pub mod incomplete;
pub mod lexer;
pub mod part;
pub mod scan;
pub mod splitter;
