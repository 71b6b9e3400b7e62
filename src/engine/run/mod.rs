//! Runs SQL on one SQLite connection. Both the reader pool and the writer thread use this module.
//!
//! `connection` opens and configures connections, and `execute` runs one SQL text on them. The
//! other files provide the parts:
//!
//! | area | files |
//! |---|---|
//! | what SQL may do | `authorizer`, `denial`, `schema`, `dropped_parents`, `provided_table` |
//! | compiling | `compile`, `statement_cache`, `literals`, `bind`, `untyped` |
//! | results | `cursor`, `columns`, `rows`, `row_spool`, `outcome` |
//! | errors | `exec_error`, `fault`, `codes` |
//! | what a write has done | `effects`, `fail_clause`, `indirect_tables`, `uncommitted` |
//! | limits and long statements | `instruction_limit`, `meanwhile`, `query_log` |
//! | memory | `heap`, `recycled_blocks` |
//! | replaced built-ins | `counters`, `data_version`, `random`, `search` |
//! | added SQL features | `alter_column`, `alter_default`, `extensions`, `regexp`, `series` |
//! | the schemas and dumps of `sqlite3` | `dumped` |
//! | sessions | `session_step`, `repeat` |
//! | the page size and `auto_vacuum` | `layout` |
//! | files | `vfs`, `checksum_vfs`, `watched_vfs`, `mapped_files`, `sliced_checkpoint` |
//! | calls that `rusqlite` does not offer | `raw` |

mod alter_column;
mod alter_default;
pub(super) mod authorizer;
pub(crate) mod bind;
pub(super) mod checksum_vfs;
pub(crate) mod codes;
mod columns;
pub(super) mod compile;
pub mod connection;
pub(crate) mod counters;
mod cursor;
pub(super) mod data_version;
pub(super) mod denial;
pub(super) mod dropped_parents;
mod dumped;
pub(crate) mod effects;
pub(super) mod exec_error;
pub(super) mod execute;
pub(crate) mod extensions;
pub(super) mod fail_clause;
pub mod fault;
pub(crate) mod heap;
pub(super) mod indirect_tables;
pub mod instruction_limit;
mod layout;
pub(super) mod literals;
pub(super) mod mapped_files;
pub mod meanwhile;
pub mod outcome;
pub(super) mod provided_table;
pub(crate) mod query_log;
pub(super) mod random;
pub(crate) mod raw;
mod recycled_blocks;
mod regexp;
mod repeat;
pub(super) mod row_spool;
pub(super) mod rows;
pub(super) mod schema;
pub(super) mod search;
mod series;
pub(crate) mod session_step;
pub(super) mod sliced_checkpoint;
pub(super) mod statement_cache;
pub(super) mod uncommitted;
mod untyped;
pub(super) mod vfs;
mod watched_vfs;
