//! Checks of databases: uploads before they are loaded, and the scrub of the live database.

pub mod archive;
pub mod inventory;
pub mod load;
mod ownership;
pub mod rehearse;
pub mod scrub;
mod soundness;
pub mod upload;
