//! What is wrong with a cluster, and which probes fail because of it.
//!
//! Whoever knows of a risk makes a [`Finding`], and decides nothing about the probes.
//!
//! | file | purpose |
//! |---|---|
//! | `check` | the judgement of `/doctor`, as the server writes it and the client reads it |
//! | `kinds` | the kinds of findings, and the probes that each fails |
//!
//! An id stands for one risk at one member or target. A changed risk has another id, and is a
//! problem again. That happens to `few-voters` with each removal of a member, to `disk-errors` with
//! the next error, and to `disk-fills-up` when the free bytes pass a power of two. A risk that ends
//! and comes back unchanged is still accepted.

pub(crate) mod check;
mod kinds;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Mutex;

pub(crate) use kinds::{FindingKind, Probe, Tone};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::os;
use crate::settings::Record;
use crate::util::hex;

/// Few enough to type, and enough to tell the findings of one kind apart.
const ID_BYTES: usize = 4;

/// The warnings that hold as long as this process.
static START_WARNINGS: Mutex<Vec<Finding>> = Mutex::new(Vec::new());

/// One thing that is wrong, for as long as it is true.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub(crate) kind: FindingKind,
    pub(crate) text: String,
    /// What to do. A command comes last, so that it can be copied.
    pub(crate) fix: String,
    /// An acceptance holds while this stays the same. `None` stands for the text.
    #[serde(skip_serializing_if = "Option::is_none")]
    essence: Option<String>,
}

impl Finding {
    pub(crate) fn new(kind: FindingKind, text: &str, fix: &str) -> Self {
        Self { kind, text: text.to_owned(), fix: fix.to_owned(), essence: None }
    }

    /// For a text that changes while the risk stays, or that stays while the risk changes.
    pub(crate) fn same_while(self, essence: impl Display) -> Self {
        Self { essence: Some(essence.to_string()), ..self }
    }

    /// Equal on all members. `subject` is the member or the target that it is about.
    pub(crate) fn id(&self, subject: &str) -> String {
        let essence = self.essence.as_deref().unwrap_or(&self.text);
        // The text of a failure often counts seconds, and a monitor wants one id for it.
        let essence = if self.kind.can_be_accepted() { essence } else { "" };
        let digest = Sha256::digest(format!("{subject}\n{essence}"));
        format!("{}-{}", self.kind.row().name, hex::encode(&digest[..ID_BYTES]))
    }
}

/// A finding that the owner has accepted, as it was then. Its id is the name of the record.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AcceptedFinding {
    pub(crate) check: String,
    pub(crate) text: String,
}

impl Record for AcceptedFinding {
    const KIND: &'static str = "accepted";
}

pub(crate) type AcceptedFindings = BTreeMap<String, AcceptedFinding>;

/// Logs a warning whose cause only a restart can end, and keeps it as a finding.
pub(crate) fn warn_until_restart(text: &str, fix: &str) {
    log::warn!("{text}: {fix}");
    let fix = format!("{fix}; then restart the node");
    let found = Finding::new(FindingKind::StartWarning, text, &fix);
    let mut all = os::lock(&START_WARNINGS);
    if !all.contains(&found) {
        all.push(found);
    }
}

pub(crate) fn start_warnings() -> Vec<Finding> {
    os::lock(&START_WARNINGS).clone()
}
