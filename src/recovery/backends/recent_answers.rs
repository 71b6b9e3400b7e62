//! Remembers two answers of an `ssh` or `rclone` target, for all of its backends in this process.
//!
//! Nearly every request first needs to know that the target's directory exists, and that it has no
//! numbered versions. One command opens many backends, and each question starts a program. An answer
//! holds for [`AGE_MAX`], and the contents of files are never remembered.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::common::os;

const AGE_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct RecentAnswers {
    /// When the target's directory was last seen.
    root_seen_at: Option<Instant>,
    /// When each directory of versions was last found empty.
    empty_at: BTreeMap<String, Instant>,
    /// Whether this process may store versions, which would outdate such an answer.
    may_store_versions: bool,
}

fn is_recent(time: Instant) -> bool {
    os::since(time) < AGE_MAX
}

impl RecentAnswers {
    pub(super) fn has_root(&self) -> bool {
        self.root_seen_at.is_some_and(is_recent)
    }

    pub(super) fn record_root(&mut self, exists: bool) {
        self.root_seen_at = exists.then(os::now);
        if !exists {
            self.empty_at.clear();
        }
    }

    pub(super) fn has_no_versions(&self, dir: &str) -> bool {
        !self.may_store_versions && self.empty_at.get(dir).copied().is_some_and(is_recent)
    }

    pub(super) fn record_versions(&mut self, dir: &str, is_empty: bool) {
        self.empty_at.retain(|other, time| other != dir && is_recent(*time));
        self.empty_at.extend(is_empty.then(|| (dir.to_owned(), os::now())));
    }

    pub(super) fn expect_versions(&mut self) {
        self.may_store_versions = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_root_or_a_writer_of_versions_voids_the_answers() {
        let mut answers = RecentAnswers::default();
        answers.record_root(true);
        answers.record_versions("a/", true);
        assert!(answers.has_root() && answers.has_no_versions("a/"));
        assert!(!answers.has_no_versions("b/"));
        answers.record_root(false);
        assert!(!answers.has_root() && !answers.has_no_versions("a/"));
        answers.record_versions("a/", true);
        answers.record_versions("a/", false);
        assert!(!answers.has_no_versions("a/"));
        answers.expect_versions();
        answers.record_versions("a/", true);
        assert!(!answers.has_no_versions("a/"));
    }
}
