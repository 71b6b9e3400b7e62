//! Decides whether the absence of a file may count as a deletion, given the other files of its root.

use std::collections::BTreeMap;
use std::sync::Arc;

/// The files that were last seen to exist, each with whether it has a backup.
#[derive(Default)]
pub(super) struct Census(BTreeMap<Arc<str>, bool>);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Absence {
    /// No database is left, so the directory may have been lost.
    OfAll,
    /// A new file has no backup yet. It may be the missing one, under another name.
    MayBeRename,
    Deletion,
}

impl Census {
    pub(super) fn record(&mut self, name: &Arc<str>, is_stored: bool) {
        self.0.insert(Arc::clone(name), is_stored);
    }

    /// Forgets the files that it finds gone, so that a mass deletion is examined only once.
    pub(super) fn judge(&mut self, is_gone: impl Fn(&str) -> bool) -> Absence {
        self.0.retain(|name, is_stored| *is_stored || !is_gone(name));
        while let Some(first) = self.0.first_entry().filter(|first| is_gone(first.key())) {
            first.remove();
        }
        match self.0.values().min() {
            None => Absence::OfAll,
            Some(false) => Absence::MayBeRename,
            Some(true) => Absence::Deletion,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_needs_other_files_that_all_have_backups() {
        let mut census = Census::default();
        [("a", true), ("b", true), ("new", false)]
            .iter()
            .for_each(|(name, is_stored)| census.record(&(*name).into(), *is_stored));
        assert_eq!(census.judge(|name| name == "a"), Absence::MayBeRename);
        assert_eq!(census.judge(|name| name != "b"), Absence::Deletion);
        assert_eq!(census.judge(|_| true), Absence::OfAll);
    }
}
