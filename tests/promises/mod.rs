//! Tries each promise through each entrance: a command, a dot command, a route or a start.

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
