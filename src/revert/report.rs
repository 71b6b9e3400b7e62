//! What a revert has found and done so far. A node sends it as JSON, and the client prints it.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::refusal::{RefusalKind, RevertRefusal};
use super::sql::{DoubtCounts, RevertError, RevertTarget, TAKEN_BACK};
use crate::compare::Difference;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RevertReport {
    /// `None` until the last write is found.
    pub(crate) target: Option<RevertTarget>,
    /// How the last write was chosen.
    pub(crate) choice: String,
    /// Why the caller may mean another write than that.
    pub(crate) doubt: Option<String>,
    /// For each line of the doubt after its first: the write, if it can be reverted.
    pub(crate) candidates: Vec<Option<RevertTarget>>,
    /// The requests and the changes, for a reader.
    pub(crate) preview: String,
    /// The fields of `quorlite revert --json` that are known so far.
    pub(crate) fields: Value,
    /// A checksum of the preview. A revert that is given it does just that, or nothing.
    pub(crate) shown: String,
    pub(crate) is_reverted: bool,
    /// Set if `--conflicts` is given, or would help.
    pub(crate) doubts: Option<DoubtCounts>,
    /// Whether another write has outdated the script.
    pub(crate) is_outdated: bool,
    /// The earlier revert whose file of conflicts is only written again.
    pub(crate) reverted_by: Option<u64>,
    /// The length of that file, which follows the report.
    pub(crate) conflicts_bytes: u64,
    /// The changes of the preview.
    #[serde(skip)]
    pub(crate) differences: Vec<Difference>,
    pub(crate) refusal: Option<(RefusalKind, String)>,
}

impl RevertReport {
    pub(crate) fn explain(&self, refusal: &RevertRefusal) -> String {
        match (refusal, self.doubts) {
            (RevertRefusal::Script(why), Some(counts)) if !self.is_outdated => {
                why.beside(counts, true)
            }
            _ => refusal.to_string(),
        }
    }

    /// Whether `--conflicts` is the way out of its refusal.
    pub(crate) fn offers_conflicts(&self) -> bool {
        !self.is_reverted && (self.doubts.is_some() || self.is_outdated)
    }

    pub(crate) fn refuse(&mut self, refusal: &RevertRefusal) {
        let mut why = self.explain(refusal);
        match refusal {
            RevertRefusal::Script(RevertError::Conflicts { count, first, .. }) => {
                let listed =
                    first.iter().map(|it| json!({ "name": it.name, "row": it.row, "why": it.why }));
                self.fields["conflicts"] = listed.collect();
                self.fields["conflict_count"] = json!(count);
                // The other conflicts follow from this one.
                if let Some(done) = first.iter().find(|it| it.why.ends_with(TAKEN_BACK)) {
                    self.preview.clear();
                    why = format!("{}; quorlite history --grep revert lists the reverts", done.why);
                }
            }
            RevertRefusal::Script(RevertError::Hidden(statements)) => {
                self.fields["doubtful_statements"] = json!(statements);
            }
            _ => {}
        }
        self.refusal = Some((refusal.kind(), why));
    }

    /// Puts the doubt before a `refusal`, whose advice may be for the wrong write.
    pub(crate) fn after_doubt(&self, refusal: &str) -> String {
        match &self.doubt {
            Some(doubt) => {
                format!("{doubt}\nFor one of these, give its entry in place of last.\n{refusal}")
            }
            None => refusal.to_owned(),
        }
    }

    /// The sentence for a refusal that has come before any change.
    pub(crate) fn nothing_changed(&self, why: &str) -> String {
        let what = self.target.map_or_else(|| "the last write".to_owned(), |it| it.to_string());
        format!("nothing was changed; cannot revert {what}: {why}")
    }
}
