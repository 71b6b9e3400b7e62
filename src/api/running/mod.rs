//! The running work of the cluster, over HTTP.
//!
//! | file | purpose |
//! |---|---|
//! | `listing` | puts a request into its node's list |
//! | `owner` | whose work it is |
//! | `local` | what one node shows and kills for a user |
//! | `messages` | the responses of `/ps` and `/kill` |
//! | `routes` | `/ps` and `/kill`, which ask all members |
//! | `stopping` | ends what holds up the queue of a stopping node |

pub(super) mod listing;
pub(super) mod local;
pub(crate) mod messages;
pub(super) mod owner;
pub(super) mod routes;
mod stopping;
