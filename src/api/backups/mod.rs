//! The HTTP routes that download the database (`backup`, `delta`), replace it (`load`), reverse a
//! restore (`undo`), describe a database file (`inspect`) and manage scheduled backups
//! (`scheduled`). `conditions` evaluates their conditional request headers.

pub(super) mod backup;
pub(super) mod conditions;
pub(super) mod delta;
pub(super) mod inspect;
pub(super) mod load;
pub(super) mod scheduled;
pub(super) mod undo;
