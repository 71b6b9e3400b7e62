//! Point-in-time recovery on this machine: rebuilds a past state from backups and their archive.
//!
//! | file    | purpose                                       |
//! |---------|-----------------------------------------------|
//! | moment  | the options that ask for a past state         |
//! | targets | reads the configuration of the backup targets |
//! | search  | chooses the timeline and finds the entry      |
//! | state   | rebuilds the database at that entry           |
//! | cache   | keeps rebuilt databases for the next command  |
//! | files   | the output file and temporary folders         |

mod cache;
mod files;
mod moment;
mod search;
mod state;
mod targets;

pub(super) use files::scratch_in;
pub(super) use moment::PastStateOptions;
pub(super) use search::{ASK_EVERY, ArchiveOptions, WAIT_MAX};
pub(super) use state::PastState;
pub(super) use targets::targets;
