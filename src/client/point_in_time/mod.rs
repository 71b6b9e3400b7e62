//! Point-in-time recovery: gets a past state from the cluster, or rebuilds it from an archive.
//!
//! | file    | purpose                                       |
//! |---------|-----------------------------------------------|
//! | moment  | the options that ask for a past state         |
//! | found   | chooses between the cluster and an archive    |
//! | on_node | asks the cluster                              |
//! | targets | finds the backup targets                      |
//! | of_cluster | asks the cluster for them                  |
//! | search  | chooses the timeline and finds the entry      |
//! | predecessors | finds the archives of replaced clusters  |
//! | state   | rebuilds the database at that entry           |
//! | cache   | keeps rebuilt databases for the next command  |
//! | files   | the output file and temporary folders         |

mod cache;
mod files;
mod found;
mod moment;
mod of_cluster;
mod on_node;
mod predecessors;
mod search;
mod state;
mod targets;

pub(super) use cache::StateGuard;
pub(super) use files::{scratch_in, write_new};
pub(super) use found::FoundState;
pub(super) use moment::PastStateOptions;
pub(super) use of_cluster::unnamed;
pub(super) use on_node::NodeState;
pub(super) use predecessors::Predecessors;
pub(super) use search::{ASK_EVERY, ArchiveOptions, WAIT_MAX};
pub(super) use state::PastState;
pub(super) use targets::{FoundTargets, config_file, targets};
