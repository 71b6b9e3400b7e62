//! Repairs ("heals") a page that fails its checksum, on the thread whose read found the damage.
//!
//! The page is read again, then looked for in memory, and finally requested from a `PageSource`,
//! such as the other nodes. It is requested by number and checksum, and every answer is verified,
//! so it does not matter who supplies it. If no source has the page, only the reads of that page
//! fail.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::checksum::{self, PageId};
use super::page_sums::{PageLocation, PageSums};
use super::wal;
use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs::File;
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::engine::run::fault::PageCorruption;

/// After a failed repair, reads of the page fail immediately for this long, so that they do not
/// queue up.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The maximum number of unrepaired pages to track. A file with more is replaced as a whole.
const UNHEALED_MAX: usize = 10_000;

/// Passes candidates for a page to the callback, each with a description of its origin, until the
/// callback accepts one by returning true.
pub(crate) type PageSource =
    Arc<dyn Fn(PageId, &mut dyn FnMut(Vec<u8>, &str) -> bool) + Send + Sync>;

/// A node's source of intact pages, and its repair statistics. It is shared by successive database
/// files.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Healer({} healed)", self.healed())]
pub(crate) struct Healer(Arc<HealerState>);

#[derive(Default)]
struct HealerState {
    source: Mutex<Option<PageSource>>,
    healed: AtomicU64,
    has_new_damage: AtomicBool,
}

/// The corrupt pages of one database.
#[derive(Debug, Default)]
pub(super) struct CorruptPages {
    /// The pages that could not be repaired, each with the time of the last attempt.
    unhealed: BTreeMap<PageLocation, (PageId, Instant)>,
    /// The main file. It stays open, because closing it would drop SQLite's POSIX locks.
    main: Option<Arc<File>>,
}

impl Healer {
    pub(crate) fn set_source(&self, source: Option<PageSource>) {
        *os::lock(&self.0.source) = source;
    }

    /// The number of pages repaired since startup.
    pub(crate) fn healed(&self) -> u64 {
        self.0.healed.load(Ordering::Relaxed)
    }

    /// Whether a read has found new damage since the last call, repaired or not.
    pub(in crate::engine) fn take_new_damage(&self) -> bool {
        self.0.has_new_damage.load(Ordering::Relaxed)
            && self.0.has_new_damage.swap(false, Ordering::Relaxed)
    }
}

impl PageSums {
    /// Repairs the page at `location`, which does not match `id`, and copies the correct content
    /// into `bytes`.
    pub(super) fn heal(
        &self,
        location: PageLocation,
        id: PageId,
        bytes: &mut [u8],
    ) -> io::Result<()> {
        if self.is_unverified() {
            // The checksum itself may be wrong, in which case a repair would destroy an intact
            // page.
            return Err(
                PageCorruption::Page { page: id.page, file: self.database().to_owned() }.into()
            );
        }
        let (file, path) = self.file_of(location)?;
        // Read again, because another thread may have repaired the page, or the error may have been
        // transient.
        self.read(&file, location, bytes)?;
        if checksum::sum(bytes) == id.sum {
            return Ok(());
        }
        let damage = PageCorruption::Page { page: id.page, file: path };
        let tried = os::lock(&self.0.corrupt_pages).unhealed.get(&location).copied();
        let tried = tried.filter(|(known, _)| *known == id).map(|(_, at)| at);
        if self.at(location)? != Some(id) || tried.is_some_and(|at| os::since(at) < RETRY_AFTER) {
            return Err(damage.into());
        }
        if let Some((good, origin)) = self.find(id) {
            bytes.copy_from_slice(&good);
            self.put(location, id, &good, &origin);
            return Ok(());
        }
        let unhealed = &mut os::lock(&self.0.corrupt_pages).unhealed;
        if unhealed.len() < UNHEALED_MAX || tried.is_some() {
            unhealed.insert(location, (id, os::now()));
            if tried.is_none() {
                log::error!("{damage}");
                self.healer().0.has_new_damage.store(true, Ordering::Relaxed);
            }
        }
        Err(damage.into())
    }

    /// The pages that could not be repaired and are still damaged on disk.
    pub(in crate::engine) fn unhealed(&self) -> Vec<PageId> {
        let mut unhealed = os::lock(&self.0.corrupt_pages).unhealed.clone();
        let mut bytes = vec![0; self.page_bytes() as usize];
        unhealed.retain(|&location, &mut (id, _)| {
            let read =
                self.file_of(location).and_then(|(file, _)| self.read(&file, location, &mut bytes));
            let is_resolved = (read.is_ok() && checksum::sum(&bytes) == id.sum)
                || self.at(location).is_ok_and(|current| current != Some(id));
            if is_resolved {
                os::lock(&self.0.corrupt_pages).unhealed.remove(&location);
            }
            !is_resolved
        });
        unhealed.into_values().map(|(id, _)| id).collect()
    }

    /// Whether a page that could not be repaired is in the WAL.
    pub(in crate::engine) fn has_bad_frame(&self) -> bool {
        os::lock(&self.0.corrupt_pages)
            .unhealed
            .keys()
            .any(|location| matches!(location, PageLocation::Frame(_)))
    }

    /// Offers a page from the operator or from a backup. Returns true if it matches an unrepaired
    /// page, which it then replaces.
    pub(in crate::engine) fn offer(&self, page: u32, bytes: &[u8], origin: &str) -> bool {
        let id = PageId { page, sum: checksum::sum(bytes) };
        let is_unhealed =
            os::lock(&self.0.corrupt_pages).unhealed.values().any(|(damaged, _)| *damaged == id);
        let is_wanted = is_unhealed && bytes.len() == self.page_bytes() as usize;
        if is_wanted {
            for location in self.locations_of(id) {
                self.put(location, id, bytes, origin);
            }
        }
        is_wanted
    }

    /// Looks for an intact copy of a page, and returns it with a description of its origin.
    fn find(&self, id: PageId) -> Option<(Vec<u8>, String)> {
        let is_match = |bytes: &[u8]| {
            bytes.len() == self.page_bytes() as usize && checksum::sum(bytes) == id.sum
        };
        if id.page == 1 {
            let known = self.known();
            if let Some(local) =
                [known.main.page_one(), &known.wal.page_one].into_iter().find(|page| is_match(page))
            {
                return Some((local.to_vec(), "its spare copy".to_owned()));
            }
        }
        let mut local = vec![0; self.page_bytes() as usize];
        if self.resident().read(id.page, &mut local).is_some() && is_match(&local) {
            return Some((local, "its copy in memory".to_owned()));
        }
        let source = os::lock(&self.healer().0.source).clone()?;
        let mut accepted = None;
        source(id, &mut |bytes, origin| {
            let is_accepted = is_match(&bytes) || planted(InjectedBug::RepairsUnchecked);
            accepted = is_accepted.then(|| (bytes, origin.to_owned()));
            is_accepted
        });
        accepted
    }

    /// Overwrites a damaged page with an intact copy. If the write fails, the next read repairs the
    /// page again.
    fn put(&self, location: PageLocation, id: PageId, good: &[u8], origin: &str) {
        debug_assert_eq!(good.len(), self.page_bytes() as usize, "healing writes exactly one page");
        let write = || -> io::Result<PathBuf> {
            let (file, path) = self.file_of(location)?;
            // A checkpoint changes a page's checksum before it writes the page. Checking under this
            // lock therefore ensures that the old page cannot overwrite a newer one.
            let known = self.known();
            if known.at(location)? == Some(id) {
                let modified = file.metadata()?.modified()?;
                file.write_all_at(good, self.offset(location))?;
                // Keep the modification time that is in the checkpoint record. If it differed, the
                // next start would read the whole file.
                file.set_modified(modified).ok();
            }
            Ok(path)
        };
        match write() {
            Ok(path) => log::warn!(
                "page {} of {} was damaged, and is healed from {origin}",
                id.page,
                path.display()
            ),
            Err(error) => log::error!("page {} is damaged and cannot be written: {error}", id.page),
        }
        os::lock(&self.0.corrupt_pages).unhealed.remove(&location);
        self.healer().0.healed.fetch_add(1, Ordering::Relaxed);
        self.healer().0.has_new_damage.store(true, Ordering::Relaxed);
    }

    /// Opens the file that holds `location` for writing, and returns it with its path. The main
    /// file is kept open afterwards.
    fn file_of(&self, location: PageLocation) -> io::Result<(Arc<File>, PathBuf)> {
        let open = |path: &PathBuf| {
            let file = File::options().read(true).write(true).open(path);
            file.map(Arc::new).map_err(|error| durable::at(path, &error))
        };
        if let PageLocation::Frame(_) = location {
            let path = wal::path_of(self.database());
            return Ok((open(&path)?, path));
        }
        let (main, path) = (&mut os::lock(&self.0.corrupt_pages).main, self.database().to_owned());
        let file = main.take().map_or_else(|| open(&path), Ok)?;
        Ok((Arc::clone(main.insert(file)), path))
    }
}
