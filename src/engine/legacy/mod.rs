//! Support for log format 1. Release 0.1.0 logged SQL instead of changed pages, and every node ran
//! that SQL.
//!
//! Nothing writes such entries any more, but old logs and archives must still replay. They cannot
//! be converted at startup, because the last entries of a log may not be committed yet. The
//! `SqlReplayer` runs them on a connection of its own, so the code for new writes need not know
//! the rules of that release.
//!
//! | file | purpose |
//! |---|---|
//! | `rules` | the connection, restrictions and script syntax with which release 0.1.0 ran SQL |
//! | `replay` | applies entries that hold SQL |

mod replay;
mod rules;

pub(crate) use replay::SqlReplayer;
