//! Corruption checks for databases: for files that are loaded or backed up, and for the live
//! database (the scrub).
//!
//! | module | purpose |
//! |---|---|
//! | `upload` | detects the format of an incoming stream, and checks its header and length |
//! | `archive` | recognises formats, such as zip, that the user must extract first |
//! | `load` | entry points for the check of a whole file |
//! | `integrity`, `index_scan` | check the pages, and compare indexes with their tables |
//! | `structure` | checks a file of another program, without evaluating anything |
//! | `definitions` | reads the columns of a table and its indexes |
//! | `ownership` | finds pages that are used twice or never |
//! | `schema` | checks the rows of `sqlite_schema` |
//! | `untrusted` | opens a file without running its triggers and views |
//! | `inventory` | lists a file's header fields, schema and row counts |
//! | `dump` | whether a file can replace the whole database |
//! | `rehearse` | runs SQL text in a temporary database to test it |
//! | `scrub` | checks the live database |
//! | `error` | the reasons for rejecting a file |

mod archive;
mod definitions;
pub(crate) mod dump;
pub(super) mod error;
pub(crate) mod index_scan;
mod integrity;
pub mod inventory;
pub mod load;
mod ownership;
pub mod rehearse;
pub(super) mod schema;
pub mod scrub;
mod structure;
pub(crate) mod untrusted;
pub mod upload;
