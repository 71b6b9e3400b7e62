//! The report of `/doctor`: the findings (detected risks) about each part of the cluster, sorted
//! into problems, notes, and findings that the operator has accepted.
//!
//! The server builds the report, and the client parses it with the same types. Parsing skips the
//! tones (severities) and probes (the health checks that a finding fails), because a later release
//! may add new ones.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{AcceptedFindings, Finding, FindingKind, Probe, Tone};

/// The response body of `/doctor`.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct DoctorReport {
    pub(crate) ok: bool,
    #[serde(skip_deserializing)]
    pub(crate) tone: Tone,
    pub(crate) title: String,
    pub(crate) problems: Vec<ListedFinding>,
    pub(crate) notes: Vec<ListedFinding>,
    pub(crate) accepted: Vec<ListedAcceptance>,
    pub(crate) checks: Vec<HealthCheck>,
    /// The check of each member, by node id.
    pub(crate) members: BTreeMap<String, HealthCheck>,
}

/// An accepted finding as listed by `/doctor`.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListedAcceptance {
    pub(crate) id: String,
    pub(crate) check: String,
    pub(crate) text: String,
    /// Whether the finding currently applies.
    pub(crate) is_present: bool,
}

/// The result of checking one part of the cluster, or one member.
#[derive(Serialize, Deserialize)]
pub(crate) struct HealthCheck {
    pub(crate) name: String,
    #[serde(skip_deserializing)]
    pub(crate) tone: Tone,
    /// A few words that describe the worst problem, or the state if there is no problem.
    pub(crate) state: String,
    pub(crate) detail: String,
    pub(crate) problems: Vec<ListedFinding>,
    /// The subject from which finding ids are computed. It is separate from `name`, because the
    /// name of a backup target's check changes with the number of targets.
    #[serde(skip)]
    subject: String,
    /// The findings that have been added, until `conclude` sorts them.
    #[serde(skip)]
    found: Vec<Finding>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum FindingLevel {
    #[default]
    Problem,
    Note,
    Accepted,
}

/// A finding as listed by `/doctor`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ListedFinding {
    pub(crate) id: String,
    pub(crate) kind: FindingKind,
    #[serde(skip)]
    pub(crate) level: FindingLevel,
    /// The name of the check that the finding belongs to.
    pub(crate) check: String,
    #[serde(skip_deserializing)]
    pub(crate) tone: Tone,
    #[serde(skip_deserializing)]
    state: &'static str,
    pub(crate) text: String,
    pub(crate) fix: String,
    /// The probes that this finding makes fail.
    #[serde(skip_deserializing)]
    fails: &'static [Probe],
    pub(crate) can_accept: bool,
}

impl HealthCheck {
    pub(crate) fn new(name: &str, tone: Tone, state: &str, detail: &str) -> Self {
        let [subject, name, state, detail] = [name, name, state, detail].map(str::to_owned);
        Self { name, tone, state, detail, problems: Vec::new(), subject, found: Vec::new() }
    }

    /// Sets the subject from which finding ids are computed.
    pub(crate) fn about(self, subject: String) -> Self {
        Self { subject, ..self }
    }

    pub(crate) fn add(&mut self, kind: FindingKind, text: &str, fix: &str) {
        self.push(Finding::new(kind, text, fix));
    }

    pub(crate) fn push(&mut self, finding: Finding) {
        self.found.push(finding);
    }

    /// Sets the problems, the tone and the state. Returns the findings of all levels.
    pub(crate) fn conclude(&mut self, accepted: &AcceptedFindings) -> Vec<ListedFinding> {
        let findings = std::mem::take(&mut self.found);
        let all: Vec<_> =
            findings.into_iter().map(|finding| self.list(finding, accepted)).collect();
        for listed in &all {
            if listed.level == FindingLevel::Problem {
                if listed.tone > self.tone {
                    (self.tone, self.state) = (listed.tone, listed.state.to_owned());
                }
                self.problems.push(listed.clone());
            } else if listed.kind.fails(Probe::Doctor) && self.problems.is_empty() {
                (self.tone, self.state) = (Tone::Neutral, listed.state.to_owned());
            }
        }
        all
    }

    fn list(&self, finding: Finding, accepted: &AcceptedFindings) -> ListedFinding {
        let id = finding.id(&self.subject);
        let Finding { kind, text, fix, .. } = finding;
        let (row, can_accept) = (kind.row(), kind.can_be_accepted());
        let level = if can_accept && accepted.contains_key(&id) {
            FindingLevel::Accepted
        } else if kind.fails(Probe::Doctor) {
            FindingLevel::Problem
        } else {
            FindingLevel::Note
        };
        let (check, tone, state, fails) = (self.name.clone(), row.tone, row.state, row.fails);
        ListedFinding { id, kind, level, check, tone, state, text, fix, fails, can_accept }
    }
}

impl FindingLevel {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Problem => "problem",
            Self::Note => "note",
            Self::Accepted => "accepted",
        }
    }
}
