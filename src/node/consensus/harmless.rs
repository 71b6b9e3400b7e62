//! Tracks the entries that a linearizable read need not wait for.
//!
//! The writer applies nothing during a long statement. Strong reads and changes of the membership
//! are committed meanwhile, but leave the database as it is.

use std::ops::Range;

use crate::raft::Index;

/// The log's last run of entries that cannot change the database.
#[derive(Default)]
pub(super) struct Harmless(Range<Index>);

impl Harmless {
    /// Must see every entry that is appended to the log, also one that replaces another.
    pub(super) fn note(&mut self, index: Index, is_harmless: bool) {
        if !is_harmless {
            self.0.end = self.0.end.min(index);
        } else if self.0.end == index && !self.0.is_empty() {
            self.0.end += 1;
        } else {
            self.0 = index..index + 1;
        }
    }

    /// An entry after which the database is the same as after the entry at `index`.
    pub(super) fn before(&self, index: Index) -> Index {
        if self.0.contains(&index) { self.0.start - 1 } else { index }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chance::Random;

    #[test]
    fn a_read_skips_the_harmless_entries_before_its_index() {
        let mut harmless = Harmless::default();
        for (index, is_harmless) in [(1, false), (2, true), (3, true), (4, false)] {
            harmless.note(index, is_harmless);
        }
        assert_eq!([1, 2, 3, 4].map(|index| harmless.before(index)), [1, 1, 1, 4]);
    }

    #[test]
    fn no_write_is_skipped_however_the_log_is_truncated() {
        let (mut harmless, mut random, mut log) = (Harmless::default(), Random::new(1), Vec::new());
        for _ in 0..2000 {
            if random.below(4) == 0 {
                log.truncate(log.len().saturating_sub(usize::try_from(random.below(8)).unwrap()));
            }
            let (index, is_harmless) = (log.len() as u64 + 1, random.below(3) > 0);
            log.push((index, is_harmless));
            harmless.note(index, is_harmless);
            let mut last_write = 0;
            for &(index, is_harmless) in &log {
                last_write = if is_harmless { last_write } else { index };
                assert!((last_write..=index).contains(&harmless.before(index)));
            }
        }
    }
}
