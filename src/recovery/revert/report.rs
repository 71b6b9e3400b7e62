//! The report of what a revert has found and done so far.
//!
//! Each step of a revert adds to the report. A node sends it as JSON and the client prints it, so
//! the field names are part of the API.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::refusal::{RefusalKind, RevertRefusal};
use super::sql::{ConflictCounts, Conflicts, NewId, Resolution, RevertError, RevertTarget};
use crate::engine::compare::Difference;
use crate::engine::compare::report::DiffReport;
use crate::recovery::restore::Point;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RevertReport {
    /// `None` until the last write is found.
    pub(crate) target: Option<RevertTarget>,
    /// The other parts (ranges of entries) of the last command, newest first. Writes by other
    /// senders lie between them.
    pub(crate) earlier_parts: Vec<RevertTarget>,
    /// Set if the choice is ambiguous: a line with the reason, then one line for each candidate.
    pub(crate) doubt: Option<String>,
    /// The requests and their changes, as text for the user.
    pub(crate) preview: String,
    /// The fields of `quorlite revert --json` that are known so far.
    pub(crate) fields: Option<RevertFields>,
    /// A checksum of the preview. A revert that is given this checksum makes exactly the previewed
    /// changes or none.
    pub(crate) shown: String,
    pub(crate) is_reverted: bool,
    /// The numbers of conflict-free and conflicting rows. Set if `--conflicts` is given or would be
    /// accepted.
    pub(crate) doubts: Option<ConflictCounts>,
    /// The sets of further options with which nothing would conflict.
    pub(crate) remedies: Vec<Vec<Resolution>>,
    /// After a conflict, a table whose old rows can be put next to the present ones.
    pub(crate) old_table: Option<String>,
    /// The entry of an earlier revert of the same target, if this run only writes its conflicts
    /// file again.
    pub(crate) reverted_by: Option<u64>,
    /// The length of the conflicts file, which follows the report in the response.
    pub(crate) conflicts_bytes: u64,
    /// The changes of the preview.
    #[serde(skip)]
    pub(crate) differences: Vec<Difference>,
    pub(crate) refusal: Option<(RefusalKind, String)>,
}

/// The output of `quorlite revert --json`. A field is absent until a step has computed it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RevertFields {
    /// The statements of each request. They are only passed through, so they stay untyped.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub(crate) requests: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) changes: Option<DiffReport>,
    /// The later statements that may have depended on the entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) doubtful_statements: Option<Vec<String>>,
    /// The newer rows to which `--new-ids` gives free ids.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) new_ids: Option<Vec<NewId>>,
    /// The first few conflicts. They are only passed through, so they stay untyped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) conflicts: Option<Vec<Value>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    conflict_count: Option<u64>,
    /// Keys added by a newer release, which `--json` passes through.
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

/// The response to a preview request with the `progress` parameter.
#[derive(Serialize, Deserialize)]
pub(crate) struct RevertStep {
    /// Empty while no revert runs.
    pub(crate) step: String,
}

/// The request body of `/db/archive/keys`, which checks tables for reused keys.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SameRowsRequest {
    /// The entry from which on the writes are checked.
    pub(crate) before: u64,
    pub(crate) tables: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SameRowsResponse {
    pub(crate) since: Point,
    /// The lower-case names of the tables in which no key has been reused by another row.
    pub(crate) same_rows: BTreeSet<String>,
}

impl RevertReport {
    /// Whether `--conflicts` would get past the refusal in this report, and revert something.
    pub(crate) fn offers_conflicts(&self) -> bool {
        let mut changes = self.fields.iter().flat_map(|fields| &fields.changes);
        !self.is_reverted
            && self.doubts.is_some_and(ConflictCounts::has_conflicts)
            && changes.any(|changes| !changes.is_equal)
    }

    /// Records `refusal` in the report, together with the conflicts that it lists.
    pub(crate) fn refuse(&mut self, refusal: &RevertRefusal) {
        match refusal {
            RevertRefusal::Script(RevertError::Conflicts(Conflicts { count, first, .. })) => {
                let fields = self.fields.get_or_insert_default();
                fields.conflicts = Some(first.iter().map(|conflict| json!(conflict)).collect());
                fields.conflict_count = Some(*count);
            }
            RevertRefusal::Script(RevertError::AlreadyReverted(_)) => self.preview.clear(),
            _ => {}
        }
        self.refusal = Some((refusal.kind(), refusal.to_string()));
    }

    /// Prefixes `refusal` with the list of candidates, if any, because its advice may refer to the
    /// wrong write.
    pub(crate) fn with_ambiguity(&self, refusal: &str) -> String {
        match &self.doubt {
            Some(ambiguity) => {
                format!(
                    "{ambiguity}\nFor one of these, give its entry in place of last.\n{refusal}"
                )
            }
            None => refusal.to_owned(),
        }
    }

    /// Returns the message for a refusal that occurred before anything was changed.
    pub(crate) fn nothing_changed(&self, reason: &str) -> String {
        let what =
            self.target.map_or_else(|| "the last write".to_owned(), |target| target.to_string());
        format!("nothing was changed; cannot revert {what}: {reason}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_survive_a_json_round_trip() {
        // Release 0.5.0 wrote all of these keys except `newer`.
        let changes = json!({ "differences": [], "equal": true, "pragmas": {}, "newer": 1 });
        let all = json!({
            "changes": changes, "conflict_count": 1, "doubtful_statements": [],
            "conflicts": [{ "name": "t", "row": null, "why": "b" }],
            "new_ids": [{ "new": 9, "old": 2, "table": "t" }], "requests": [[]], "newer": 1,
        });
        for sent in [all, json!({ "changes": changes })] {
            assert_eq!(json!(RevertFields::deserialize(&sent).unwrap()), sent);
        }
    }
}
