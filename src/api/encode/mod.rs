//! Encodes query results and errors as HTTP responses.
//!
//! | module | purpose |
//! |---|---|
//! | `reply`, `errors` | common responses, and the mapping of errors to statuses |
//! | `results` | rqlite's JSON format, for results that are in memory |
//! | `rows`, `text` | streams results as JSON, or as CSV, TSV or lines |
//! | `table` | the rows of one statement as JSON |
//! | `json`, `chunked`, `dates` | single values |
//! | `tag` | the `ETag` of a result |

pub(super) mod chunked;
pub(super) mod dates;
pub(super) mod errors;
pub(super) mod json;
pub(super) mod reply;
pub(super) mod results;
pub(super) mod rows;
pub(super) mod table;
pub(super) mod tag;
pub(super) mod text;
