//! Finds advice for a refused revert in which every row conflicts, so that `--conflicts` would
//! revert nothing.
//!
//! Three options (`--new-ids`, `--drop-edits` and `--keep-columns`) resolve a conflict as if the
//! reverted entry had never run. If the refusal mentions some of them, the revert is dry-run with
//! those options, and they are suggested only if it then succeeds and changes something. The other
//! options assert facts that only the user knows, so no suggested command contains them.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::error::RevertError;
use super::plan::RevertPlan;
use super::script::RevertOptions;

/// What the user can do instead of `--conflicts`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Remedy {
    /// The options with which the revert succeeds, named like the API's parameters. If there are
    /// none, the rows must be corrected by hand.
    pub(crate) options: Vec<String>,
    /// What the user accepts with these options, as a clause that can follow "if".
    pub(crate) condition: String,
    /// A table that has old values of the conflicting rows.
    pub(crate) table: Option<String>,
}

impl Remedy {
    /// The advice if no option helps.
    pub(crate) const BY_HAND: &str = "Nothing can be reverted while these conflicts remain. Revert \
        the later writes first, or correct the rows by hand";
}

/// The states and options of a refused plan, saved before any rows are excluded from it.
pub(crate) struct RemedySearch {
    states: [PathBuf; 2],
    options: RevertOptions,
    remedy: Remedy,
}

impl RemedySearch {
    pub(crate) fn new(plan: &RevertPlan, refusal: &RevertError) -> Self {
        let (mut options, mentioned) = (plan.options.clone(), refusal.mentioned_options());
        // The later write may merely have written the wrong value back.
        let may_keep_mistake = mentioned.contains("--reset-columns");
        let candidates = [
            ("new_ids", &mut options.new_ids, "the newer rows may get other ids"),
            ("drop_edits", &mut options.drop_edits, "the inserted rows may go with their edits"),
            ("keep_columns", &mut options.keep_columns, "the later values are right"),
        ];
        let (mut names, mut conditions) = (Vec::new(), Vec::new());
        for (name, is_set, condition) in candidates {
            if !may_keep_mistake
                && mentioned.contains(format!("--{}", name.replace('_', "-")).as_str())
            {
                *is_set = true;
                names.push(name.to_owned());
                conditions.push(condition);
            }
        }
        let old_tables = || plan.preview.tables().filter(|table| table.new_sql.is_some());
        let table = old_tables().find(|table| refusal.mentions_table(&table.name));
        let table = table.or_else(|| old_tables().next()).map(|table| table.name.clone());
        let remedy = Remedy { options: names, condition: conditions.join(" and "), table };
        Self { states: plan.states.clone(), options, remedy }
    }

    /// Returns the remedy, without its options if they do not help. `succeeds` dry-runs the plan,
    /// which must not be applied afterwards.
    pub(crate) fn finish(
        self,
        plan: &mut RevertPlan,
        succeeds: impl FnOnce(&mut RevertPlan) -> bool,
    ) -> Remedy {
        let Self { states, options, remedy } = self;
        if remedy.options.is_empty() {
            return remedy;
        }
        (plan.states, plan.options) = (states, options);
        if plan.renew().is_ok() && succeeds(plan) && !plan.is_empty() {
            remedy
        } else {
            Remedy { table: remedy.table, ..Remedy::default() }
        }
    }
}
