//! Caches the settings that the members last reported, together with the inputs that determine
//! whether the cache is still valid.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

use super::compare::{MemberSettings, SettingsInEffect};
use crate::node::Member;

/// The cache that the thread `differences` fills.
#[derive(Default)]
pub(in crate::api) struct SettingsCache {
    /// The number of changes that other members have announced.
    pub(super) announcements: AtomicU64,
    /// The latest responses, and the inputs at the time when they were fetched.
    pub(super) last: Mutex<(ComparisonInputs, Vec<MemberSettings>)>,
}

/// The cached responses are valid for as long as this value stays the same.
#[derive(Clone, Default, PartialEq)]
pub(super) struct ComparisonInputs {
    pub(super) announcements: u64,
    pub(super) members: BTreeMap<String, Member>,
    /// This node's own settings.
    pub(super) local: SettingsInEffect,
}
