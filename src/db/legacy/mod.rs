//! What only log format 1 needs. Release 0.1.0 logged SQL, and every node ran it.
//!
//! Old logs must replay, and a cluster logs SQL during a rolling upgrade from that release. Code
//! outside this folder asks `is_legacy` where it must differ.
//!
//! | file | purpose |
//! |---|---|
//! | `rules` | the settings and refusals under which the release ran SQL |
//! | `replay` | applying entries that hold SQL, and the entry that switches to pages |

mod replay;
pub(super) mod rules;
