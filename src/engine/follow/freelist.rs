//! Reads the list of free pages (SQLite: fileformat2.html, section 1.5).
//!
//! The list is a chain of *trunks*, each of which names *leaves*. The content of a leaf means
//! nothing, so SQLite overwrites it without journaling it, and a rollback does not restore it.

use std::io;

use super::page_set::PageSet;
use crate::engine::files::header::word;
use crate::engine::state_pages::StatePages;

/// The header offset of the first trunk's number.
pub(super) const FIRST_TRUNK_AT: usize = 32;

/// Returns the leaves that `page` names, if it can be a trunk in a database of this many pages.
pub(super) fn trunk_leaves(page: &[u8], pages: u32) -> Option<impl Iterator<Item = u32>> {
    let numbers = page.as_chunks().0[2..].get(..word(page, 4) as usize)?;
    let leaves = numbers.iter().map(|number| u32::from_be_bytes(*number));
    let is_trunk = word(page, 0) <= pages && leaves.clone().all(|leaf| (2..=pages).contains(&leaf));
    is_trunk.then_some(leaves)
}

/// Collects the leaves from the trunk `first` on, for as long as `read` returns the trunks.
pub(super) fn leaves_from(
    first: u32,
    pages: u32,
    mut read: impl FnMut(u32) -> io::Result<Option<Vec<u8>>>,
) -> io::Result<PageSet> {
    let (mut leaves, mut seen, mut number) = (PageSet::default(), PageSet::default(), first);
    while (2..=pages).contains(&number) && !seen.contains(number) {
        let Some(trunk) = read(number)? else { break };
        let Some(named) = trunk_leaves(&trunk, pages) else { break };
        leaves.extend(named);
        seen.extend([number]);
        number = word(&trunk, 0);
    }
    Ok(leaves)
}

/// Returns all free leaves of a database.
pub(crate) fn free_leaves(state: &dyn StatePages) -> io::Result<PageSet> {
    let read = |number| {
        let mut page = vec![0; state.page_bytes() as usize];
        state.read(number, &mut page).map(|()| page)
    };
    leaves_from(word(&read(1)?, FIRST_TRUNK_AT), state.pages(), |number| read(number).map(Some))
}
