//! The commands for backup targets (the configured destinations of scheduled backups).

pub(super) mod backups;
pub(super) mod configure;
pub(super) mod pins;
pub(super) mod stored_tree;
pub(super) mod sync;
pub(super) mod url_options;
pub(super) mod verify;
mod verify_all;
