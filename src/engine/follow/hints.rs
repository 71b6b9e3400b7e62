//! Remembers which parts of a page have changed, so that a log entry need not hold the whole page.
//!
//! No copy of the old pages is kept. However, when a page appears in the WAL, its previous version
//! is usually still in the database file or in an earlier frame. The watcher compares the two, and
//! records which of the page's 64 *lines* differ. Those reads are not validated, so a hint carries
//! the checksums of both versions, and applies only to a change between exactly these checksums.

use std::collections::BTreeMap;

use super::sums::PageSum;

/// The number of lines in a page, one for each bit of a `u64`.
pub(super) const LINES: usize = 64;

/// The value of a set of lines that means the whole page.
pub(super) const ALL_LINES: u64 = u64::MAX;

/// This many hints need about 1 MB. Further pages are stored whole.
const HINTS_MAX: usize = 16 << 10;

struct Hint {
    before: PageSum,
    after: PageSum,
    lines: u64,
}

#[derive(Default)]
pub(crate) struct ChangeHints(BTreeMap<u32, Hint>);

impl ChangeHints {
    pub(super) fn record(&mut self, page: u32, old: &[u8], new: &[u8]) {
        let (before, after, line_bytes) =
            (PageSum::from_page(old), PageSum::from_page(new), old.len() / LINES);
        let pairs = old.chunks(line_bytes).zip(new.chunks(line_bytes)).enumerate();
        let lines = pairs.map(|(line, (old, new))| u64::from(old != new) << line).sum();
        let has_room = self.0.len() < HINTS_MAX;
        match self.0.get_mut(&page) {
            Some(hint) if hint.after == before => {
                (hint.after, hint.lines) = (after, hint.lines | lines);
            }
            _ if has_room => drop(self.0.insert(page, Hint { before, after, lines })),
            _ => {}
        }
    }

    /// Returns a set of lines outside of which the two versions of the page are equal.
    pub(super) fn lines(&self, page: u32, before: PageSum, after: PageSum) -> u64 {
        let hint = self.0.get(&page).filter(|hint| (hint.before, hint.after) == (before, after));
        hint.map_or(ALL_LINES, |hint| hint.lines)
    }
}
