//! What belongs to the cluster and is not data: users, backup targets, named settings and locks.
//!
//! Together these records are the *cluster state*. A change is one entry of the log. The mark and
//! each snapshot hold the whole state. A load leaves it alone. Only an encrypted target has a copy.
//! This module does no I/O. Each kind of [`Record`] is defined where it is used.

mod audit;
pub(crate) mod calls;
mod forgotten;
mod named;
pub(crate) mod routes;
mod state;

pub(crate) use forgotten::ForgottenPast;
pub(crate) use named::{CDC_OFF, ClusterValue, NamedValues, Setting, SettingValues};
pub(crate) use state::{
    ClusterState, LOCK_KINDS, Record, STATE_BYTES_MAX, SharedClusterState, StateChange,
};
