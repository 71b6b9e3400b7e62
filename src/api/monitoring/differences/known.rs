//! The members' last answers about their settings, and how long they hold.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

use super::compare::{MemberSettings, SettingsInEffect};
use crate::node::Member;

/// What the thread `differences` has learnt.
#[derive(Default)]
pub(in crate::api) struct KnownSettings {
    /// How often another member has announced a change.
    pub(super) announcements: AtomicU64,
    pub(super) last: Mutex<(ComparisonInputs, Vec<MemberSettings>)>,
}

/// The members' answers hold while this stays the same.
#[derive(Clone, Default, PartialEq)]
pub(super) struct ComparisonInputs {
    pub(super) announcements: u64,
    pub(super) members: BTreeMap<String, Member>,
    pub(super) own: SettingsInEffect,
}
