//! The HTTP side of `quorlite ps` and `quorlite kill`, which list and cancel running work.
//!
//! Each node keeps a list of its running work, such as reads, writes and backups. A node that
//! receives `/ps` or `/kill` queries all members, so the client sees the whole cluster.
//!
//! | file | purpose |
//! |---|---|
//! | `listing` | registers a request in its node's list |
//! | `local` | lists and kills one node's work on behalf of a user |
//! | `messages` | the response bodies of `/ps` and `/kill` |
//! | `routes` | `/ps` and `/kill`, which query all members |
//! | `stopping` | kills work that blocks the write queue during shutdown |

pub(super) mod listing;
pub(super) mod local;
pub(crate) mod messages;
pub(super) mod routes;
pub(super) mod stopping;
