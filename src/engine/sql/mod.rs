//! Analysis of SQL as text: its tokens, what statements do, and where they end.
//!
//! SQLite does not expose its parser, but the server and the client must know a few things about a
//! statement before they run it. These modules recognise only as much syntax as they need.
//!
//! | file | purpose |
//! |---|---|
//! | `lexer`, `tokens` | tokens, and helpers for slices of them |
//! | `splitter`, `incomplete` | where statements end, and whether input needs more lines |
//! | `decoder`, `raw_bytes` | the line ends and the encoding of a statement in a file |
//! | `class`, `scan` | what one statement does; quick checks on a whole text |
//! | `pragmas`, `foreign_keys` | the policy for each pragma; the rules for `foreign_keys` |
//! | `lost_state` | finds a pragma or a temporary object that its request would not use |
//! | `nesting` | tracks transactions and savepoints |
//! | `part`, `row` | special statements of dumps; the literals of their INSERTs |
//! | `statement`, `assignment` | which tables and columns a write changes |
//! | `schema_sql`, `virtual_module` | quoting; the stored SQL of a schema and its virtual tables |
//! | `column`, `loose` | what a column stores unchanged; a table that accepts any row |
//! | `redefinition` | libSQL's `ALTER COLUMN` |
//! | `table_names` | finds and replaces the name of a table |
//! | `queries` | fixed queries that clients send |

pub(crate) mod assignment;
pub(crate) mod class;
pub(super) mod column;
pub(crate) mod decoder;
pub(super) mod foreign_keys;
pub mod incomplete;
pub mod lexer;
pub(super) mod loose;
pub(crate) mod lost_state;
pub(crate) mod nesting;
pub mod part;
pub(crate) mod pragmas;
pub(crate) mod queries;
pub(crate) mod raw_bytes;
pub(super) mod redefinition;
pub(super) mod row;
pub mod scan;
pub(crate) mod schema_sql;
pub mod splitter;
pub(crate) mod statement;
pub(super) mod table_names;
pub(crate) mod tokens;
pub(crate) mod virtual_module;
