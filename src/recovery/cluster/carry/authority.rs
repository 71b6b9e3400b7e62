//! Carries the certificate authority (CA) that `quorlited init` has created over to a new cluster,
//! so that clients which trust the lost cluster's `ca.pem` need no new file.
//!
//! The new cluster already has a CA of its own, on which its members and join tokens depend. It
//! therefore keeps that one, and *inherits* the old keys in addition. They are replicated in the
//! cluster state, and each node then presents a chain that is valid under all of them; see
//! `server::setup::inherited`.
//!
//! Inherited keys belong to the cluster's own key, so `quorlited rekey` invalidates them too.

use std::path::Path;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::common::config::remembered::{AUTHORITY_KEY, RETIRED, SETUP};
use crate::common::os::fs;
use crate::common::settings::{ClusterState, Record};
use crate::common::tls;
use crate::common::util::hex;

/// Each inherited key adds a certificate to the chain, whose length TLS libraries limit.
const KEYS_MAX: usize = 4;

/// The name of the only record.
const NAME: &str = "inherited";

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct InheritedAuthorities {
    /// The SHA-256 of the cluster's own key at the time of the restore.
    heir: String,
    /// In PEM, the oldest first.
    keys: Vec<String>,
}

impl Record for InheritedAuthorities {
    const KIND: &'static str = "authority";
}

impl InheritedAuthorities {
    pub(crate) fn from_state(state: &ClusterState) -> Option<Self> {
        state.get(NAME)
    }

    /// The inherited keys that are valid for a cluster with `own_key`.
    pub(crate) fn keys_for(self, own_key: &str) -> Vec<String> {
        if self.heir == digest(own_key) { self.keys } else { Vec::new() }
    }
}

/// The keys that a target stores: the inherited ones, and then the cluster's own.
pub(super) fn all_keys(data_dir: &Path, state: &ClusterState) -> Vec<String> {
    let Some(own) = setup_file(data_dir, AUTHORITY_KEY) else { return Vec::new() };
    let mut keys = InheritedAuthorities::from_state(state).unwrap_or_default().keys_for(&own);
    keys.push(own);
    keys
}

/// Adds the `stored` keys of a lost cluster to `state`, and returns a line of report.
pub(super) fn inherit(
    stored: &[String],
    data_dir: &Path,
    state: &mut ClusterState,
) -> Option<String> {
    let mut known = all_keys(data_dir, state);
    let is_new = |key: &&String| !known.contains(key) && tls::issue(&[key], &[]).is_ok();
    let mut keys: Vec<_> = stored.iter().filter(is_new).cloned().collect();
    if keys.is_empty() {
        return None;
    }
    let result = match known.pop() {
        None => "left out, because this node was not set up with quorlited init",
        Some(_) if setup_file(data_dir, RETIRED).is_some() => {
            "left out, because rekey has replaced the keys of this cluster"
        }
        Some(_) if !known.is_empty() => "left out, because this cluster has restored another one",
        Some(own) => {
            // Keep the oldest, because clients that were never updated still have that one.
            keys.drain(1..=keys.len().saturating_sub(KEYS_MAX));
            state.put(NAME, &InheritedAuthorities { heir: digest(&own), keys });
            "the old ca.pem and client.conf work too. If an old machine or disk may be in other \
             hands, replace the keys. See: quorlite help disaster"
        }
    };
    Some(format!("certificate authority: {result}"))
}

fn setup_file(data_dir: &Path, name: &str) -> Option<String> {
    fs::read_to_string(data_dir.join(SETUP).join(name)).ok().filter(|text| !text.is_empty())
}

fn digest(key: &str) -> String {
    hex::encode(&Sha256::digest(key))
}
