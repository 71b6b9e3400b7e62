//! What a session sends to SQLite, what it gets back, and what it carries from one request to the
//! next.
//!
//! A session owns no connection. It borrows a reader (`query/view`) or the draft (`write/calls`),
//! and puts its [`Context`] on it.

mod context;
mod done;
mod step;

pub(crate) use context::Context;
pub(in crate::db) use context::Temporary;
pub(crate) use done::{Description, Done, Failure, Yield};
pub(crate) use step::{Condition, Kind, Step};
