//! Tests scheduled backups, the archive (the log of writes between backups) and the automatic
//! restore at a node's first start, with real server processes and injected faults.

mod archive;
pub(crate) mod bucket;
mod clocks;
mod cluster_targets;
mod clusters;
mod commands;
mod configs;
mod crashes;
mod directories;
mod failures;
mod fleet;
pub(crate) mod gcs;
mod lifecycle;
mod pins;
#[cfg(test)]
pub(crate) mod protect;
mod restore;
mod restore_cluster;
mod retention;
mod s3;
mod s3_backups;
mod s3_faults;
mod s3_links;
#[cfg(test)]
mod same_disk;
pub(crate) mod services;
mod shared_targets;
mod small;
#[cfg(test)]
mod swapped;
mod sync;
pub(crate) mod test_target;
mod threads;
#[cfg(test)]
mod unnamed_targets;
pub(crate) mod urls;
