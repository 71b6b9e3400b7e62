//! Backup targets that are stored in the cluster state (the replicated map of users, targets and
//! settings), so that every leader has them.
//!
//! These *cluster targets* are added through the API, which must not give its users control over a
//! host. Such a target therefore cannot refer to a command, an environment variable or a file to
//! read, and must include its own credentials. A node runs them in addition to the targets of its
//! own `-auto-backup` file.
//!
//! | file | purpose |
//! |---|---|
//! | `record` | a cluster target, its rules, and adding it to the cluster state |
//! | `file` | creating cluster targets from an `-auto-backup` file |
//! | `inherited` | the cluster targets that mirror the file of the host where `init` ran |
//! | `destination` | whether two targets have the same destination |
//! | `directory` | keeping a directory target away from the host's other files |
//! | `combination` | the targets that a node runs: those of its file and those of the cluster |
//! | `summary` | describing targets without secrets, and comparing two nodes |
//! | `trial` | testing a target before it is added |
//! | `access` | why the server cannot write to a directory, and how to fix that |

pub(in crate::recovery) mod access;
pub(in crate::recovery) mod combination;
pub(super) mod destination;
pub(super) mod directory;
pub(super) mod file;
pub(in crate::recovery) mod inherited;
pub(in crate::recovery) mod record;
pub(in crate::recovery) mod summary;
pub(super) mod trial;
