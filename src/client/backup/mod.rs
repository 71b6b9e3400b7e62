//! The `backup` and `dump` commands.
//!
//! A backup is written beside its target, checked, and then renamed. The old backup stays intact
//! until the new one is complete. The final report describes the file on disk.
//!
//! | file      | purpose                                          |
//! |-----------|--------------------------------------------------|
//! | options   | command-line options and their conflicts         |
//! | source    | the format and the source node                   |
//! | download  | checks of length, digest and first bytes         |
//! | delta     | builds the backup from an old one                |
//! | target    | the destination, its lock and the temporary file |
//! | pipe      | standard output and pipes as the destination     |
//! | seal      | encrypts the backup                              |
//! | aside     | preserves files that must not be overwritten     |
//! | publish   | renames the backup into place                    |
//! | recover   | restores sidecars after a killed run             |
//! | tag       | the cluster id in an ETag                        |
//! | claim     | safe temporary names in shared folders           |
//! | run       | the steps of one backup                          |
//! | fetch     | the request and its retries                      |
//! | report    | the sidecar and the summary                      |
//! | names     | file name patterns                               |
//! | keep      | selects old backups to remove                    |
//! | retention | lists and prunes existing backups                |

mod aside;
mod claim;
mod delta;
mod download;
mod fetch;
mod keep;
mod names;
mod options;
mod pipe;
mod publish;
mod recover;
mod report;
mod retention;
mod run;
mod seal;
mod source;
mod tag;
mod target;

pub(super) use options::{Backup, Dump, to_file};
pub(super) use tag::cluster_in;
