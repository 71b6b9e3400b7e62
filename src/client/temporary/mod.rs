//! The client's temporary files and directories.

pub(super) mod private_dir;
pub(super) mod spool;
pub(super) mod temp_files;
