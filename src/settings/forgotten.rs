//! The record that makes all members forget their local past, also those that are off now.

use serde::{Deserialize, Serialize};

use super::state::{ClusterState, Record};

const NAME: &str = "forgotten";

/// No member keeps what this entry or an earlier one has replaced.
#[derive(Serialize, Deserialize)]
pub(crate) struct ForgottenPast {
    entry: u64,
}

impl Record for ForgottenPast {
    const KIND: &'static str = "past";
}

impl ForgottenPast {
    /// 0 if nothing was ever forgotten.
    pub(crate) fn entry_in(state: &ClusterState) -> u64 {
        state.get::<Self>(NAME).map_or(0, |it| it.entry)
    }

    pub(crate) fn set(state: &mut ClusterState, entry: u64) {
        state.put(NAME, &Self { entry });
    }
}
