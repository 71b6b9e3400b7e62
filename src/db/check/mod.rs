//! Checks of databases: files that are loaded or backed up, and the scrub of the live database.

pub mod archive;
pub(super) mod error;
pub mod inventory;
pub mod load;
mod ownership;
pub mod rehearse;
mod index_scan;
pub(super) mod schema;
pub mod scrub;
mod integrity;
mod untrusted;
pub mod upload;
