//! Change data capture: delivers every changed row to an endpoint, in order and at least once.
//!
//! The leader records events while it runs SQL (`db::capture`). They travel in the log entry, and
//! every voter keeps them in its outbox (`storage::outbox`). This module empties the outbox.
//!
//! | file | purpose |
//! |---|---|
//! | `config` | `-cdc-config` |
//! | `delivery` | the thread `cdc`: batches, retries, the status |
//! | `endpoint` | HTTP, standard output, or a command |
//! | `peers` | asks other nodes for the confirmed position and for missing events |

mod config;
mod delivery;
mod endpoint;
mod peers;

pub(crate) use config::CdcConfig;
pub(crate) use delivery::CdcThread;
pub(crate) use peers::answer;
