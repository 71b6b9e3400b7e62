//! Findings: the problems and risks of a cluster, as `quorlite doctor` lists them.
//!
//! Any component that detects a risk creates a [`Finding`]. It does not decide which *probes*
//! (health checks such as `/readyz` or the backup heartbeat) fail as a result, because one table of
//! kinds defines that.
//!
//! | file | purpose |
//! |---|---|
//! | `check` | the report of `/doctor`, as the server writes it and the client reads it |
//! | `kinds` | the kinds of findings, and the probes that each kind fails |
//!
//! The operator can *accept* some findings by id, so that they no longer count as problems. An id
//! stands for one risk at one member or backup target. When the risk changes, it gets a new id and
//! is a problem again. This happens to `few-voters` with each removal of a member, to `disk-errors`
//! with the next error, and to `disk-fills-up` when the free space passes a power of two. A risk
//! that ends and comes back unchanged is still accepted.

pub(crate) mod check;
mod kinds;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Mutex;

pub(crate) use kinds::{FindingKind, Probe, Tone};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::common::os;
use crate::common::settings::Record;
use crate::common::util::hex;

/// The length of the hash in an id: short enough to type, and long enough to distinguish the
/// findings of one kind.
const ID_BYTES: usize = 4;

/// The warnings that apply for the lifetime of this process.
static START_WARNINGS: Mutex<Vec<Finding>> = Mutex::new(Vec::new());

/// A problem or risk that currently exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub(crate) kind: FindingKind,
    pub(crate) text: String,
    /// What to do about it. Any command comes last, so that it can be copied.
    pub(crate) fix: String,
    /// The text from which the id is computed, so an acceptance lasts while this stays the same.
    /// `None` means that `text` is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    essence: Option<String>,
}

impl Finding {
    pub(crate) fn new(kind: FindingKind, text: &str, fix: &str) -> Self {
        Self { kind, text: text.to_owned(), fix: fix.to_owned(), essence: None }
    }

    /// Computes the id from `essence` instead of the text. Use this if the text changes while the
    /// risk stays the same, or the other way round.
    pub(crate) fn identified_by(self, essence: impl Display) -> Self {
        Self { essence: Some(essence.to_string()), ..self }
    }

    /// Prepends `prefix` to the text and to the essence, so that it is always part of the id.
    pub(crate) fn with_prefix(self, prefix: &str) -> Self {
        let essence = self.essence.map(|essence| format!("{prefix}{essence}"));
        Self { text: format!("{prefix}{}", self.text), essence, ..self }
    }

    /// Returns the id, which is equal on all members. `subject` is the member or the backup target
    /// that the finding is about.
    ///
    /// Acceptances are stored by id, so rewording the text of a finding that can be accepted
    /// cancels them at the next upgrade. To avoid that, pass the released text to
    /// [`Self::identified_by`]. The subject, an existing essence, and any error message that is
    /// embedded in the hashed text must keep their wording for the same reason.
    pub(crate) fn id(&self, subject: &str) -> String {
        let essence = self.essence.as_deref().unwrap_or(&self.text);
        // Ignore the text of a failure that cannot be accepted, because it often includes a running
        // count of seconds, and monitoring needs a stable id.
        let essence = if self.kind.can_be_accepted() { essence } else { "" };
        let digest = Sha256::digest(format!("{subject}\n{essence}"));
        format!("{}-{}", self.kind.row().name, hex::encode(&digest[..ID_BYTES]))
    }
}

/// A finding as it was when the operator accepted it. It is stored in the cluster state under its
/// id.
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

/// Logs a warning whose cause only a restart can remove, and keeps it as a finding.
pub(crate) fn warn_until_restart(text: &str, fix: &str) {
    log::warn!("{text}: {fix}");
    let fix = format!("{fix}; then restart the node");
    let finding = Finding::new(FindingKind::StartWarning, text, &fix);
    let mut warnings = os::lock(&START_WARNINGS);
    if !warnings.contains(&finding) {
        warnings.push(finding);
    }
}

pub(crate) fn start_warnings() -> Vec<Finding> {
    os::lock(&START_WARNINGS).clone()
}
