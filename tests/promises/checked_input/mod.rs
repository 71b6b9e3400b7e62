//! Promise 2: everything that is loaded into a database has been checked first, so that a damaged
//! or incomplete input is refused or reported.

mod account;
mod files;
mod on_node;
mod protected_file;
mod settings;
mod targets;
