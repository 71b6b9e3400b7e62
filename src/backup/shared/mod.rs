//! The targets that the cluster keeps in its state, so that every leader has them.
//!
//! They arrive through the API, which must give no power over a box. So such a target names no
//! command, no variable and no file to read, and brings its own credentials.
//!
//! | file | purpose |
//! |---|---|
//! | `record` | a target of the cluster, its rules, and adding it to the state |
//! | `file` | making such targets from a file of `-auto-backup` |
//! | `inherited` | those that follow the file of the box of `init` |
//! | `destination` | when two targets are at the same place |
//! | `folder` | keeping a folder target away from the box's other files |
//! | `combination` | the targets that a node runs: those of its file and those of the cluster |
//! | `summary` | describing them without secrets, and comparing two nodes |
//! | `trial` | trying a target before it is added |
//! | `access` | why the server may not write to a folder, and the remedy |

pub(super) mod access;
pub(super) mod combination;
pub(super) mod destination;
pub(super) mod file;
pub(super) mod folder;
pub(super) mod inherited;
pub(super) mod record;
pub(super) mod summary;
pub(super) mod trial;
