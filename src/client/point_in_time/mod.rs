//! Point-in-time recovery in the client: obtains a historical state, which is the database as it
//! was after an earlier Raft log entry.
//!
//! `query`, `diff`, `restore` and `revert` use this module. A state has two possible sources. The
//! cluster can serve it from a node's undo log or from its archive. Alternatively, the client reads
//! the archive itself, which works even if the cluster is lost. The archive is the copy of the log
//! at a target (a destination of scheduled backups), and a state is rebuilt by applying its entries
//! to an earlier backup. A target can hold several timelines (separate lines of history, each with
//! its own entry numbers).
//!
//! | file            | purpose                                           |
//! |-----------------|---------------------------------------------------|
//! | options         | the options that specify a historical state       |
//! | locate          | chooses between the cluster and an archive        |
//! | on_node         | requests a state from the cluster                 |
//! | targets         | finds the backup targets                          |
//! | cluster_targets | requests the list of targets from the cluster     |
//! | search          | chooses the timeline and finds the entry          |
//! | predecessors    | finds the archives of replaced clusters           |
//! | state           | rebuilds the database at that entry               |
//! | cache           | keeps rebuilt databases for the next command      |
//! | files           | the output file and temporary directories         |

mod cache;
mod cluster_targets;
mod files;
pub(super) mod live_cluster;
mod locate;
mod on_node;
mod options;
mod predecessors;
mod search;
mod state;
mod targets;

pub(super) use cache::StateGuard;
pub(super) use cluster_targets::targets_required;
pub(super) use files::{OutputFile, temp_dir_in};
pub(super) use locate::FoundState;
pub(super) use on_node::NodeState;
pub(super) use options::PointInTimeOptions;
pub(super) use predecessors::Predecessors;
pub(super) use search::{ArchiveOptions, POLL_EVERY, WAIT_MAX};
pub(super) use state::{BuiltFile, StateInArchive};
pub(super) use targets::{FoundTargets, config_file, targets, targets_without_waiting};
