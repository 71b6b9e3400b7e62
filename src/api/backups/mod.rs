//! The HTTP routes that download the database (`backup`, `delta`), replace it (`load`), reverse a
//! restore (`undo`), describe a database file (`inspect`), manage scheduled backups (`scheduled`)
//! and read one from a target (`fetch`). `conditions` evaluates their conditional request headers,
//! and `origin` protects the data of another cluster.

pub(super) mod backup;
pub(super) mod conditions;
pub(super) mod delta;
pub(super) mod fetch;
pub(super) mod inspect;
pub(super) mod load;
pub(super) mod origin;
pub(super) mod scheduled;
pub(super) mod undo;
