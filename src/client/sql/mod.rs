//! The commands that run SQL.
//!
//! | file         | purpose                                       |
//! |--------------|-----------------------------------------------|
//! | query        | SQL that reads                                |
//! | watch        | SQL that reads, again after each change       |
//! | execute      | SQL that writes                               |
//! | script       | many statements from a file                   |
//! | sqlite3      | the dot-commands and formats of `sqlite3`     |
//! | catalog      | schema and tables                             |
//! | import       | CSV or JSON Lines into a table                |
//! | record_limit | the size limit of one imported record         |
//! | source       | input from arguments, files or standard input |
//! | parameters   | values for the `?` and `:name` of a statement |
//! | level        | read consistency options                      |
//! | printing     | output options                                |

mod catalog;
mod execute;
mod import;
mod level;
mod parameters;
mod printing;
mod query;
mod record_limit;
mod script;
mod source;
mod sqlite3;
mod watch;

pub(super) use catalog::{SchemaCommand, TablesCommand};
pub(super) use execute::ExecuteCommand;
pub(super) use import::{ImportCommand, followed_tables};
pub(super) use level::LevelOption;
pub(super) use parameters::parameter_count;
pub(super) use query::QueryCommand;
pub(super) use script::{ScriptCommand, Sqlite3Command};
pub(super) use source::is_stdin_ready;
pub(super) use watch::{WatchCommand, WatchRequest};
