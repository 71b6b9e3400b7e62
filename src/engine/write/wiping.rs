//! Overwrites the unused space of the database with zeros, for `quorlite history --forget`.
//!
//! SQLite leaves deleted values in free pages, between the cells of a page, and after the end of a
//! record's last overflow page. The leader clears those bytes in the draft, so the result is an
//! ordinary log entry. Unlike `VACUUM`, this changes no row id and needs no copy of the database.
//!
//! A page that is reached twice indicates corruption, in which a free page may hold live rows.
//! Nothing is changed then.

use std::io;
use std::sync::Mutex;

use rusqlite::Connection;

use super::apply::DraftRequest;
use super::draft::{Draft, PagedFile as _};
use super::drafting::{DraftBase, Drafted, Drafter, PauseHook};
use crate::common::memory::MemoryJob;
use crate::common::os;
use crate::engine::btree_page::{BtreeError, BtreePage, RESERVED_AT, number_at};
use crate::engine::run::connection::writer_bytes;
use crate::engine::run::fault::Fault;
use crate::engine::run::meanwhile;

/// The header's offset of the first trunk page of the free list (SQLite: fileformat2.html, 1.3).
const FREE_LIST_AT: usize = 32;

/// Runs `request`, which only labels the entry in the history, and clears the unused space.
pub(crate) fn draft_wipe(
    drafter: &mut Drafter,
    base: DraftBase<'_>,
    request: DraftRequest<'_>,
    is_cancelled: &dyn Fn() -> bool,
    pause: PauseHook<'_>,
) -> Result<Drafted, Fault> {
    let job = MemoryJob::for_writer(writer_bytes(), 1);
    let drafted = drafter.draft_alone(base, job, pause, |applier, draft| {
        let committed = applier.apply_next(&[request], &mut [true])?;
        let roots = applier.as_trusted(roots).map_err(|error| Fault::from_sqlite(&error))?;
        wipe(draft, roots, is_cancelled).map_err(|error| match error {
            BtreeError::Read(error) => Fault::unreadable(&error),
            BtreeError::Unusual => Fault::damaged("its pages are malformed"),
        })?;
        Ok(committed)
    });
    // SQLite's page cache still has the old bytes, and would write them back.
    drafter.discard();
    drafted
}

fn roots(connection: &Connection) -> rusqlite::Result<Vec<u32>> {
    let sql = "SELECT 1 UNION ALL SELECT rootpage FROM main.sqlite_schema WHERE rootpage > 0";
    connection.prepare(sql)?.query_map([], |row| row.get(0))?.collect()
}

fn wipe(
    draft: &Mutex<Draft>,
    roots: Vec<u32>,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<(), BtreeError> {
    let file = os::lock(draft);
    let mut first = vec![0; file.page_length()];
    file.read_page(1, &mut first).map_err(BtreeError::Read)?;
    let pages = usize::try_from(file.length() / first.len() as u64).unwrap_or(0);
    drop(file);
    let usable = first.len() - usize::from(first[RESERVED_AT]);
    let mut wiper = Wiper { draft, usable, is_seen: vec![false; pages], is_cancelled };
    wiper.trees(roots)?;
    wiper.free_list(number_at(&first, FREE_LIST_AT)?)
}

struct Wiper<'w> {
    draft: &'w Mutex<Draft>,
    /// The size of a page without its reserved bytes.
    usable: usize,
    is_seen: Vec<bool>,
    is_cancelled: &'w dyn Fn() -> bool,
}

impl Wiper<'_> {
    /// Lets `edit` change the usable part of a page, and writes the page if it has.
    fn edit<T>(
        &mut self,
        number: u32,
        edit: impl FnOnce(&mut [u8]) -> Result<T, BtreeError>,
    ) -> Result<T, BtreeError> {
        let seen = (number as usize).checked_sub(1).and_then(|at| self.is_seen.get_mut(at));
        if seen.is_none_or(|seen| std::mem::replace(seen, true)) {
            return Err(BtreeError::Unusual);
        }
        meanwhile::run();
        if (self.is_cancelled)() {
            return Err(BtreeError::Read(io::ErrorKind::Interrupted.into()));
        }
        let mut draft = os::lock(self.draft);
        let mut old = vec![0; draft.page_length()];
        draft.read_page(number, &mut old).map_err(BtreeError::Read)?;
        let mut new = old.clone();
        let result = edit(&mut new[..self.usable])?;
        if new != old {
            draft.write_page(number, &new).map_err(BtreeError::Read)?;
        }
        Ok(result)
    }

    fn trees(&mut self, mut waiting: Vec<u32>) -> Result<(), BtreeError> {
        while let Some(number) = waiting.pop() {
            let page = self.edit(number, |bytes| {
                let page = BtreePage::new(number, bytes.to_vec())?;
                bytes.copy_from_slice(&page.wiped()?);
                Ok(page)
            })?;
            waiting.extend(page.children()?);
            for cell in page.cells()? {
                self.overflow(cell.first_overflow, cell.overflow_bytes)?;
            }
        }
        Ok(())
    }

    /// Each overflow page begins with the number of the next one.
    fn overflow(&mut self, mut number: u32, mut left: usize) -> Result<(), BtreeError> {
        while left > 0 {
            let used = left.min(self.usable - 4);
            number = self.edit(number, |bytes| {
                bytes[4 + used..].fill(0);
                number_at(bytes, 0)
            })?;
            left -= used;
        }
        Ok(())
    }

    /// A trunk page holds the number of the next trunk, a count, and that many free pages.
    fn free_list(&mut self, mut trunk: u32) -> Result<(), BtreeError> {
        while trunk != 0 {
            let leaves: Vec<u32>;
            (trunk, leaves) = self.edit(trunk, |bytes| {
                let end = (number_at(bytes, 4)? as usize).saturating_add(2).saturating_mul(4);
                bytes.get_mut(end..).ok_or(BtreeError::Unusual)?.fill(0);
                let leaves = bytes[8..end].as_chunks().0.iter().copied().map(u32::from_be_bytes);
                Ok((number_at(bytes, 0)?, leaves.collect()))
            })?;
            for leaf in leaves {
                self.edit(leaf, |bytes| {
                    bytes.fill(0);
                    Ok(())
                })?;
            }
        }
        Ok(())
    }
}
