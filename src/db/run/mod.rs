//! Runs SQL on one connection: authorizer, functions, limits, results and errors.

pub(super) mod authorizer;
mod bind;
mod codes;
pub(super) mod compile;
pub mod connection;
pub(super) mod counters;
pub(super) mod execute;
pub(crate) mod extensions;
pub mod fault;
pub(crate) mod heap;
pub mod instruction_limit;
pub mod meanwhile;
pub mod outcome;
mod pragmas;
mod random;
pub(super) mod raw;
pub(super) mod refusal;
mod regexp;
pub(super) mod rows;
pub(super) mod schema;
pub(super) mod schema_size;
mod search;
mod series;
mod shortage;
pub(crate) mod stepping;
pub(super) mod vfs;
