//! Records the requests of the test clients (`workload`) with their outcomes, and checks the record
//! after the test.
//!
//! A request counts as failed only if the response guarantees that it had no effect. After any
//! other error its outcome is unknown: it may have taken effect, may do so later, or may never.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use serde_json::Value;

use crate::linearizability::linear::{Call, Operation};
use crate::support::client::Reply;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Outcome {
    /// The request succeeded with these results.
    Done(Value),
    /// The request had no effect and never will.
    Failed(String),
    /// The request may or may not take effect.
    Unknown(String),
}

/// Prefixes of the errors that guarantee that a request had no effect.
const DEFINITE: [&str; 4] = [
    "leader not found",
    "leader not reachable, nothing was done",
    "leadership is being transferred",
    "this node cannot write now",
];

impl Outcome {
    /// Classifies a response or I/O error.
    pub(crate) fn from_reply(reply: io::Result<Reply>) -> Self {
        let reply = match reply {
            Ok(reply) => reply,
            Err(error) => return Self::Unknown(format!("no answer: {:?}", error.kind())),
        };
        let json = reply.json();
        let text = match json["error"].as_str() {
            Some(error) => error.to_owned(),
            None if reply.status() != 200 => reply.text().trim_end().to_owned(),
            None => {
                let results = json["results"].as_array().into_iter().flatten();
                let mut errors = results.filter_map(|result| result["error"].as_str());
                match errors.next() {
                    Some(error) => format!("statement failed: {error}"),
                    None => return Self::Done(json["results"].clone()),
                }
            }
        };
        if DEFINITE.iter().any(|definite| text.starts_with(definite)) {
            return Self::Failed(text);
        }
        Self::Unknown(format!("{}: {text}", reply.status()))
    }
}

/// The history of one client.
#[derive(Debug, Default)]
pub(crate) struct Record {
    /// Operations on registers, for the linearizability check. Times are nanoseconds on a shared
    /// clock.
    pub(crate) operations: Vec<Operation>,
    /// Reads at level weak: the register, the value, and when the read ended.
    pub(crate) weak: Vec<(u64, u64, u64)>,
    /// Ids that were acknowledged.
    pub(crate) inserted: BTreeSet<u64>,
    /// Ids whose insert has an unknown outcome.
    pub(crate) unknown: BTreeSet<u64>,
    /// Ids that were refused.
    pub(crate) refused: BTreeSet<u64>,
    /// Number of acknowledged reads and writes.
    pub(crate) done: u64,
    /// Number of unacknowledged operations, by reason.
    pub(crate) reasons: BTreeMap<String, u64>,
    /// Invariant violations that the client observed.
    pub(crate) violations: Vec<String>,
}

impl Record {
    pub(crate) fn merge(&mut self, other: Self) {
        self.operations.extend(other.operations);
        self.weak.extend(other.weak);
        self.inserted.extend(other.inserted);
        self.unknown.extend(other.unknown);
        self.refused.extend(other.refused);
        self.done += other.done;
        for (reason, count) in other.reasons {
            *self.reasons.entry(reason).or_default() += count;
        }
        self.violations.extend(other.violations);
    }

    /// Counts an unacknowledged operation under its reason.
    pub(crate) fn count_failure(&mut self, reason: &str) {
        // Mask indexes, times and ports, so that equal reasons are counted together.
        let masked: String =
            reason.chars().map(|c| if c.is_ascii_digit() { '#' } else { c }).take(120).collect();
        *self.reasons.entry(masked).or_default() += 1;
    }

    /// Asserts that no weak read returned a value before the write of that value began.
    pub(crate) fn assert_weak_reads_valid(&self) {
        let mut written = BTreeMap::new();
        for operation in &self.operations {
            if let Call::Write(value) | Call::Cas(_, value) = operation.call {
                written.insert(value, operation.begin);
            }
        }
        for (key, value, end) in &self.weak {
            let is_known = written.get(value).is_some_and(|begin| begin < end);
            assert!(is_known, "a weak read of {key} gave {value}");
        }
    }

    /// Asserts that `stored` has no duplicates, contains every acknowledged id, and otherwise
    /// contains only ids whose outcome is unknown.
    pub(crate) fn assert_inserts(&self, stored: &[u64]) {
        let unique: BTreeSet<u64> = stored.iter().copied().collect();
        assert_eq!(unique.len(), stored.len(), "something was inserted twice");
        let lost: Vec<_> = self.inserted.difference(&unique).take(5).collect();
        assert!(lost.is_empty(), "acknowledged and lost: {lost:?} of {}", self.inserted.len());
        let refused: Vec<_> = self.refused.intersection(&unique).take(5).collect();
        assert!(refused.is_empty(), "refused and there: {refused:?}");
        let sent = |id: &u64| self.inserted.contains(id) || self.unknown.contains(id);
        let unsent: Vec<_> = unique.iter().filter(|id| !sent(id)).take(5).collect();
        assert!(unsent.is_empty(), "never sent: {unsent:?}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(inserted: &[u64], unknown: &[u64], refused: &[u64]) -> Record {
        Record {
            inserted: inserted.iter().copied().collect(),
            unknown: unknown.iter().copied().collect(),
            refused: refused.iter().copied().collect(),
            ..Record::default()
        }
    }

    fn fails(record: &Record, stored: &[u64]) -> bool {
        std::panic::catch_unwind(|| record.assert_inserts(stored)).is_err()
    }

    #[test]
    fn lost_duplicate_and_unexpected_inserts_are_detected() {
        let record = record(&[1, 2], &[3], &[4]);
        record.assert_inserts(&[1, 2]);
        record.assert_inserts(&[2, 3, 1]);
        assert!(fails(&record, &[1]), "lost");
        assert!(fails(&record, &[1, 2, 2]), "twice");
        assert!(fails(&record, &[1, 2, 3, 3]), "a maybe twice");
        assert!(fails(&record, &[1, 2, 4]), "refused");
        assert!(fails(&record, &[1, 2, 5]), "never sent");
    }
}
