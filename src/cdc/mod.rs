//! Change data capture: delivers every changed row to an endpoint, in order and at least once.
//!
//! The leader records events while it runs SQL (`db::capture`). They travel in the log entry, and
//! every voter keeps them in its outbox (`storage::outbox`). This module empties the outbox.
//!
//! | file | purpose |
//! |---|---|
//! | `config` | `-cdc-config`, and the cluster's setting of that name |
//! | `delivery` | the thread `cdc`: batches, retries, the status |
//! | `endpoint` | HTTP, standard output, or a command |
//! | `peers` | asks other nodes for the confirmed position and for missing events |
//! | `service` | starts and ends that thread as the setting changes |

mod config;
mod delivery;
mod endpoint;
mod peers;
mod service;

pub(crate) use config::{
    CdcConfig, CdcConfigError, capture_of, describe, for_cluster, has_secret, read_for_cluster,
    summary,
};
pub(crate) use peers::answer;
pub(crate) use service::{CDC_BYTES, CdcService};
