//! Support for log format 1. Release 0.1.0 logged SQL instead of changed pages, and every node ran
//! that SQL.
//!
//! Nothing writes such entries any more, but old logs and archives must still replay. They cannot
//! be converted at startup, because the last entries of a log may not be committed yet. Code
//! outside this module checks `is_legacy` where its behaviour must differ.
//!
//! | file | purpose |
//! |---|---|
//! | `rules` | the settings and restrictions under which release 0.1.0 ran SQL |
//! | `replay` | applies entries that hold SQL |

mod replay;
pub(super) mod rules;

pub(crate) use replay::SqlReplayer;
