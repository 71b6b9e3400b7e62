//! File operations for everything that must survive a crash, whether or not it belongs to a node.
//!
//! | file | purpose |
//! |---|---|
//! | `durable` | creating, replacing and removing files atomically |
//! | `lock` | one process at a time in a directory |
//! | `pacing` | keeping background I/O from delaying the syncs of a log |

pub mod durable;
pub mod lock;
pub(crate) mod pacing;
