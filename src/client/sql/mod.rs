//! The subcommands of the `quorlite` client that run SQL, and the code that they share.
//!
//! Each subcommand reads SQL or data from its arguments, a file or standard input, sends it to the
//! cluster over the HTTP API, and prints the results.
//!
//! | file         | purpose                                                   |
//! |--------------|-----------------------------------------------------------|
//! | query        | runs read-only SQL                                        |
//! | watch        | prints a query's result again whenever it changes         |
//! | execute      | runs SQL that writes                                      |
//! | script       | runs many statements from a file                          |
//! | sqlite3      | emulates the dot-commands and output modes of `sqlite3`   |
//! | catalog      | the `schema` and `tables` commands                        |
//! | import       | inserts CSV or JSON into a table                          |
//! | csv_fields   | splits CSV into fields, for `import` and `.import`        |
//! | record_limit | the size limit of one imported record                     |
//! | source       | reads input from arguments, files or standard input       |
//! | parameters   | values for the `?` and `:name` parameters of a statement  |
//! | level        | read consistency options                                  |
//! | printing     | output options                                            |

mod catalog;
mod csv_fields;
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

pub(super) use catalog::{SchemaCommand, TablesCommand, has_table};
pub(super) use execute::ExecuteCommand;
pub(super) use import::{ImportCommand, followed_tables};
pub(super) use level::LevelOption;
pub(super) use parameters::parameter_count;
pub(super) use query::QueryCommand;
pub(super) use script::{ScriptCommand, Sqlite3Command};
pub(super) use source::is_stdin_ready;
pub(super) use watch::{WatchCommand, WatchRequest};
