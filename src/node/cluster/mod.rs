//! Cluster membership: who the members are, which changes are allowed, and how they are stored.
//!
//! | file | purpose |
//! |---|---|
//! | `membership` | the list of members, as stored in the Raft log and at each checkpoint |
//! | `changes` | the leader's rules for joins, removals and changes of role |
//! | `describe` | log messages for membership changes |
//! | `identity_file` | the file that ties a data directory to a node id and a cluster |
//! | `peers_file` | manual recovery after the loss of a majority |
//! | `ranking` | when to transfer leadership to a voter with a higher priority |
//! | `routes` | working addresses for peers whose advertised addresses may be out of date |

pub(super) mod changes;
pub(super) mod describe;
pub(super) mod identity_file;
pub(super) mod membership;
pub(super) mod peers_file;
pub(super) mod ranking;
pub(super) mod routes;
