//! Finds the checksums of a database before SQLite opens it, and proves them by the mark's seal.
//!
//! The saved ones count if they give the seal. Otherwise the main file is read, and its pages count
//! if they give it. So one damaged file never hides or causes damage in the other.

use std::fs::File;
use std::io;
use std::path::Path;

use super::healing::Healer;
use super::mark::{Mark, State};
use super::page_sums::{Known, Sums, Written};
use super::seal::{self, PageId, Seal};
use super::spare;
use super::sums_table::{self, NAME, Table};
use super::wal::{self, Frames};
use crate::db::run::connection::PAGE_BYTES;
use crate::flaw::{Flaw, planted};
use crate::storage::durable;

/// A database as its mark describes it.
#[derive(Clone, Debug)]
pub(super) struct Proven {
    pub(super) sums: Sums,
    pub(super) seal: Seal,
    /// The pages of the marked frames, which the main file may lack, and the database's size.
    pub(super) marked: Frames,
}

/// Returns the checksums for `mark`. Without a seal, as in an older release's mark or for a new
/// file, what the disk holds is all that can be known.
pub(super) fn prove(folder: &Path, mark: &Mark, sealed: Option<Seal>, healer: Healer) -> Proven {
    let (database, sealed) = (mark.path(folder), sealed.filter(|_| !planted(Flaw::SumsFromDisk)));
    // Up to 0.3.0, a checkpoint by another program left a wrong seal for sound pages.
    let is_older = !folder.join(spare::NAME).exists() && Table::open(&folder.join(NAME)).is_none();
    let (wal, frames) = match mark.state {
        // Recovery has read these frames. If that fails now, the seal will not match.
        State::Draining { frames, .. } => read_wal(&database, frames).unwrap_or_default(),
        State::Whole(_) => Default::default(),
    };
    let marked_for = |table: &Table| match mark.state {
        State::Draining { .. } => frames.clone(),
        State::Whole(stamp) => {
            let pages = stamp.bytes.div_ceil(table.page_bytes().into());
            Frames { pages: Vec::new(), database_pages: pages.try_into().unwrap_or(u32::MAX) }
        }
    };
    let seal_of = |table: &Table| table.seal(&marked_for(table)).ok();
    let is_proven = |table: &Table| sealed.is_some() && seal_of(table) == sealed;
    let saved = sealed.and_then(|_| Table::open(&folder.join(NAME))).filter(is_proven);
    let mut is_unread = false;
    let mut main = saved.unwrap_or_else(|| {
        let temporary = durable::Temporary::new(durable::temporary_path(&folder.join(NAME)));
        let make = |file| -> io::Result<Table> {
            let mut table = read_main(&database, file)?;
            if !is_proven(&table) && Mark::read(folder).is_ok_and(|stored| stored == *mark) {
                add_version_1(&mut table, folder)?;
            }
            Ok(table)
        };
        let save = || -> io::Result<Table> {
            let mut options = File::options();
            let file = options.read(true).write(true).create(true).truncate(true).open(&*temporary);
            let mut table = make(Some(file?))?;
            // Checksums that the seal does not prove must not replace the saved ones.
            if sealed.is_none() || is_older || is_proven(&table) {
                table.save()?;
                durable::sync_file(&temporary)?;
                durable::rename(&temporary, &folder.join(NAME))?;
            }
            Ok(table)
        };
        // A node must start on a full disk.
        save().or_else(|_| make(None)).unwrap_or_else(|error| {
            is_unread = true;
            log::error!("{}", durable::at(&database, &error));
            Table::new(None, PAGE_BYTES)
        })
    });
    let (marked, found) = (marked_for(&main), seal_of(&main));
    if is_older && sealed.is_some_and(|sealed| found != Some(sealed)) {
        log::warn!(
            "{} lacks the checksum that an older release has left for it, and is taken as it is: \
             run quorlite scrub",
            database.display()
        );
    }
    let sealed = sealed.filter(|_| !is_older);
    let is_unproven = is_unread || sealed.is_some_and(|sealed| found != Some(sealed));
    let is_unproven = is_unproven || main.cut(marked.database_pages).is_err();
    let sums = Sums::new(&database, Known { main, wal }, is_unproven, healer);
    // A seal that has failed stays, so that every later start finds the damage too.
    Proven { sums, seal: sealed.or(found).unwrap_or(Seal(0)), marked }
}

fn read_main(database: &Path, mut file: Option<File>) -> io::Result<Table> {
    let mut table = None;
    seal::read_pages(database, |number, page| {
        let page_bytes = u32::try_from(page.len()).expect("a page has 65,536 bytes at most");
        let table = table.get_or_insert_with(|| Table::new(file.take(), page_bytes));
        if number == 1 {
            table.set_first(page);
        }
        table.set(number, seal::sum(page))
    })?;
    Ok(table.unwrap_or_else(|| Table::new(file, PAGE_BYTES)))
}

/// An older release has taken its checksums before any damage that the file has now.
fn add_version_1(table: &mut Table, folder: &Path) -> io::Result<()> {
    let mut known = (1..).zip(sums_table::of_version_1(folder).unwrap_or_default());
    known.try_for_each(|(page, sum)| sum.map_or(Ok(()), |sum| table.set(page, sum)))
}

fn read_wal(database: &Path, frames: u32) -> io::Result<(Written, Frames)> {
    let path = wal::path_of(database);
    let header = wal::header(&path)?.ok_or(io::ErrorKind::InvalidData)?;
    let mut written = Written { salts: header.salt_bytes(), ..Written::default() };
    let frames = wal::read_frames(&path, &header, 0..frames, |_, id: PageId, bytes| {
        written.frames.push(id);
        if id.page == 1 {
            bytes.clone_into(&mut written.first);
        }
        true
    })?;
    Ok((written, frames))
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Sums {
        /// The checksums of a file without a WAL, which need not exist.
        pub(in crate::db) fn of_file(database: &Path) -> Self {
            let main = read_main(database, None).unwrap_or_else(|_| Table::new(None, PAGE_BYTES));
            Self::new(database, Known { main, wal: Written::default() }, false, Healer::default())
        }
    }
}
