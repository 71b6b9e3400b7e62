//! The pages that a series of transactions has written, and what they held before the first one.

use std::collections::BTreeMap;

use super::page_set::PageSet;

/// Further originals are not kept. A pass that would have needed them is repeated.
const ORIGINAL_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct WrittenPages {
    pub(super) pages: PageSet,
    /// The content of some of those pages before the first transaction, from rollback journals.
    pub(super) originals: BTreeMap<u32, Vec<u8>>,
    /// The smallest size that the database had between the transactions. Shrinking and growing
    /// changes the pages beyond it without writing them.
    pub(super) smallest: Option<u32>,
}

impl WrittenPages {
    /// Adds a page that held `original` before the present transaction.
    pub(super) fn add_journaled(&mut self, page: u32, original: &[u8]) {
        if !self.pages.contains(page)
            && self.smallest.is_none_or(|smallest| page <= smallest)
            && self.originals.len() * original.len() < ORIGINAL_BYTES_MAX
        {
            self.originals.insert(page, original.to_vec());
        }
        self.pages.extend([page]);
    }

    pub(super) fn add_size(&mut self, pages: u32) {
        self.smallest = Some(self.smallest.map_or(pages, |smallest| smallest.min(pages)));
    }

    /// Adds the transactions that have followed.
    pub(super) fn append(&mut self, later: &Self) {
        later.originals.iter().for_each(|(page, original)| self.add_journaled(*page, original));
        self.pages.add_all(&later.pages);
        later.smallest.into_iter().for_each(|pages| self.add_size(pages));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_content_before_the_first_change_is_an_original() {
        let (mut first, mut second) = (WrittenPages::default(), WrittenPages::default());
        first.add_journaled(1, b"old");
        first.pages.extend([2]);
        first.add_size(5);
        [1, 2, 3, 6].into_iter().for_each(|page| second.add_journaled(page, b"new"));
        first.append(&second);
        let expected = [(1, b"old".to_vec()), (3, b"new".to_vec())];
        assert_eq!(first.originals, BTreeMap::from(expected));
        assert_eq!(Vec::from_iter(first.pages.iter()), [1, 2, 3, 6]);
    }
}
