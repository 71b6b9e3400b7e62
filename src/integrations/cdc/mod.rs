//! Change data capture (CDC): delivers every changed row to an endpoint, in order and at least
//! once.
//!
//! The leader records change events while it runs SQL (`engine::capture`). The events travel in the
//! Raft log entry, and every voter keeps them in its outbox, an on-disk queue (`storage::outbox`).
//! This module empties the outbox. Only the leader sends events, and the other voters drop theirs
//! once the endpoint has confirmed them.
//!
//! | file | purpose |
//! |---|---|
//! | `config` | `-cdc-config`, and the cluster setting of that name |
//! | `delivery` | the `cdc` thread: batches, retries and the status |
//! | `endpoint` | sending a batch by HTTP, to standard output, or to a command |
//! | `epochs` | the fields from which the endpoint detects a cluster that runs from disk images |
//! | `peers` | asking other nodes for the confirmed position and for missing events |
//! | `service` | starting and stopping the `cdc` thread as the setting changes |
//!
//! If the events of an entry exceed 256 KiB, they are split into groups, in which `part` counts
//! from 0 and `more` is false in the last. An event of over 8 MiB has an `error` instead of its
//! values. The outbox uses at most half of the node's spare disk space.

mod config;
mod delivery;
mod endpoint;
mod epochs;
mod peers;
mod service;

pub(crate) use config::{
    CdcConfig, CdcConfigError, capture_of, describe, for_cluster, has_secret, read_for_cluster,
    summary,
};
pub(crate) use peers::answer;
pub(crate) use service::{CDC_BYTES, CdcService};
