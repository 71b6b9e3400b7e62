//! Promise 7: every command that Quorlite suggests in a message (its *advice*) works exactly as
//! printed, and solves the problem for which it was suggested.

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
