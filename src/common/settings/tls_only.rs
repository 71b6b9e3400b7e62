//! The record that the cluster state has received a secret over TLS.
//!
//! While the record exists, no node may join over an unencrypted link. It outlives the secret,
//! because the log that a new member receives may still contain that.

use serde::{Deserialize, Serialize};

use super::{ClusterState, Record};

const NAME: &str = "tls-only";

#[derive(Serialize, Deserialize)]
pub(crate) struct TlsOnly(bool);

impl Record for TlsOnly {
    const KIND: &'static str = "transit";
}

impl TlsOnly {
    pub(crate) fn put(state: &mut ClusterState) {
        state.put(NAME, &Self(true));
    }

    pub(crate) fn is_in(state: &ClusterState) -> bool {
        state.get::<Self>(NAME).is_some_and(|record| record.0)
    }
}
