//! Tests each of Quorlite's safety guarantees (the numbered *promises*) through every entry point:
//! a client command, a dot command, an HTTP route, or the start of a server.
//!
//! Most operations have several entry points, and a safeguard could be missing from one of them.
//! `table.txt` therefore lists, for each entry point and promise, the test or the reason why none
//! is needed, and the module `table` checks that list. A test is named after its entry point, for
//! example `client_restore` or `post_db_load`, optionally followed by a variant such as
//! `_with_wal`.

mod advice;
mod aimed;
mod all_writes;
mod checked_input;
mod crashed_node;
mod images;
mod kept_past;
mod last_copy;
mod restorable;
mod running;
mod site;
mod table;
pub(crate) mod terminal;
