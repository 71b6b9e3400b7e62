//! Checks of databases: files that are loaded or backed up, and the scrub of the live database.

pub mod archive;
pub(super) mod error;
pub(crate) mod index_scan;
mod integrity;
pub mod inventory;
pub mod load;
mod ownership;
pub mod rehearse;
pub(super) mod schema;
pub mod scrub;
pub(crate) mod untrusted;
pub mod upload;
