//! Promise 7: each printed command works as printed, and ends the problem that it was printed for.

mod data_directory;
mod foreign_keys;
mod kept_copies;
mod lost_cluster;
pub(super) mod message;
mod mishaps;
mod mistakes;
mod old_images;
mod sources;
mod targets;
