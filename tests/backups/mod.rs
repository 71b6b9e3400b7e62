//! Tests automatic backups, and automatic restores at first start, with real servers and faults.

mod archive;
mod bucket;
mod clocks;
mod cluster_targets;
mod clusters;
mod commands;
mod configs;
mod crashes;
mod failures;
mod folders;
pub(crate) mod gcs;
mod lifecycle;
mod pins;
mod restore;
mod restore_cluster;
mod s3;
mod s3_backups;
mod s3_faults;
mod s3_links;
mod services;
mod shared_targets;
mod small;
#[cfg(test)]
mod swapped;
mod sync;
pub(crate) mod test_target;
#[cfg(test)]
mod unnamed_targets;
mod urls;
