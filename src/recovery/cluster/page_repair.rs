//! Repairs corrupt database pages from the backups, if no peer has supplied them.
//!
//! The `healing` thread downloads the newest backup of each target, since most pages have not
//! changed since then. For the other pages it rebuilds the current state from the archive (the Raft
//! log stored between backups). The node accepts a page only if it has the expected checksum, so no
//! write is lost, unlike in a restore.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::common::disk::durable;
use crate::common::os::fs::{self, File};
use crate::common::os::{self, SpaceSource};
use crate::common::util::stop::Stop;
use crate::node::Handle;
use crate::recovery::backup::BackupHandle;
use crate::recovery::restore::{
    ArchiveError, ArchiveSet, BackupCandidates, Downloads, Moment, TargetLocation, TimelineOptions,
};

/// The directory for temporary files, within the data directory.
const TEMP_DIR: &str = "healing";

/// How often the thread checks the node for damage.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// How long to wait for the peers to repair the node first, which needs no download.
const PEERS_WAIT: Duration = Duration::from_mins(1);

/// The pause before the same pages are tried again, in case the target was unavailable.
const RETRY_AFTER: Duration = Duration::from_mins(15);

/// A rebuild holds the backup and the database made from it. The node's own writes need space too.
const FREE_SPACE_FACTOR: u64 = 3;

/// The page size in a database's header (SQLite: fileformat2.html, section 1.3.2).
const PAGE_SIZE_AT: u64 = 16;

/// Offers the node a page, by number and content. Returns whether the node accepted it.
pub(crate) type OfferPage<'o> = &'o mut dyn FnMut(u32, &[u8]) -> bool;

/// Ends the `healing` thread when it is dropped.
pub(super) struct BackupRepairThread(Stop);

impl Drop for BackupRepairThread {
    fn drop(&mut self) {
        self.0.set();
    }
}

/// Offers the `wanted` pages from a database file, and removes the accepted ones from the list.
pub(crate) fn offer_file(
    path: &Path,
    wanted: &mut Vec<u32>,
    offer: OfferPage<'_>,
) -> io::Result<()> {
    let (file, mut size) = (File::open(path)?, [0; 2]);
    file.read_exact_at(&mut size, PAGE_SIZE_AT)?;
    // The largest size is stored as 1.
    let page_bytes = u32::from_be_bytes([0, size[1], size[0], 0]);
    let mut bytes = vec![0; page_bytes.min(1 << 16) as usize];
    wanted.retain(|page| {
        let at = u64::from(page.saturating_sub(1)) * u64::from(page_bytes);
        file.read_exact_at(&mut bytes, at).is_err() || !offer(*page, &bytes)
    });
    Ok(())
}

/// Offers the `wanted` pages from each target's newest backup, and then from each archive's state
/// as of the node's last `entry`. Temporary files go into `temp_dir`. Returns the errors of the
/// targets that could not be read.
pub(crate) fn offer_targets(
    (locations, entry): (&[TargetLocation], u64),
    (temp_dir, stop): (&Path, &Stop),
    space: &SpaceSource,
    wanted: &mut Vec<u32>,
    offer: OfferPage<'_>,
) -> Vec<ArchiveError> {
    let local = |error: io::Error| ArchiveError::Local(durable::at(temp_dir, &error).to_string());
    let dir = temp_dir.join("state");
    let build = |location: &TargetLocation, from_log| -> Result<PathBuf, ArchiveError> {
        fs::create_dir_all(&dir).map_err(local)?;
        // Any timeline (history of the data) will do, because the checksums show whether a page is
        // right.
        let (locations, options) = (
            std::slice::from_ref(location),
            TimelineOptions { accepts_any: true, ..TimelineOptions::default() },
        );
        if from_log {
            // `&mut drop` discards warnings and progress reports.
            let mut archive = ArchiveSet::open(locations, options, stop, &mut drop)?
                .pick(Moment::Latest, &mut drop)?;
            archive.space = space.clone();
            let (end, _) = archive.locate_confirmed(Moment::Latest, |_, _| false)?;
            return archive.build(entry.min(end.entry), &dir, &mut drop);
        }
        let file = dir.join("copy");
        let mut candidates = BackupCandidates::from_locations(locations, options, stop)?;
        candidates.space = space.clone();
        candidates.fetch(&file)?;
        Ok(file)
    };
    let archives = locations.iter().filter(|location| !location.has_no_log);
    // The second value is `from_log`: all backups are tried before any archive.
    let sources =
        locations.iter().map(|target| (target, false)).chain(archives.map(|target| (target, true)));
    let mut failures = Vec::new();
    for (location, from_log) in sources {
        if !wanted.is_empty() {
            let built = build(location, from_log);
            let offered = built.and_then(|file| offer_file(&file, wanted, offer).map_err(local));
            failures.extend(offered.err());
            fs::remove_dir_all(&dir).ok();
        }
    }
    failures
}

/// Starts the thread that repairs `node` from the current targets of `backups`.
pub(super) fn start_page_repair(
    node: Handle,
    backups: BackupHandle,
) -> io::Result<BackupRepairThread> {
    let (stop, temp_dir) = (Stop::default(), node.folder().join(TEMP_DIR));
    let thread = BackupRepairThread(stop.clone());
    os::spawn("healing", move || {
        os::lower_priority();
        fs::remove_dir_all(&temp_dir).ok();
        // `tried` holds the pages that the last attempt did not find, and when it ended.
        let (mut tried, mut intact_at) = (None::<(Vec<u32>, Instant)>, Instant::now());
        while !stop.is_set() {
            node.repairs().expect_pages_from_backups(tried.is_none() && backups.has_targets());
            std::thread::sleep(POLL_EVERY);
            let status = node.repairs().scrub_status();
            if status.damage.is_none() || !backups.has_targets() {
                (tried, intact_at) = (None, Instant::now());
                continue;
            }
            let wanted = node.repairs().unhealed_pages();
            let is_due =
                tried.as_ref().is_none_or(|(old, at)| *old != wanted || at.elapsed() > RETRY_AFTER);
            let awaits_peers =
                node.raft().cluster().members.len() > 1 && intact_at.elapsed() < PEERS_WAIT;
            // Wait for a running scrub (check of all pages), which may find more pages for the same
            // download.
            if is_due && !wanted.is_empty() && !awaits_peers && status.running.is_none() {
                tried = Some((
                    repair_pages(&node, &backups, (&temp_dir, &stop), wanted),
                    Instant::now(),
                ));
                fs::remove_dir_all(&temp_dir).ok();
            }
        }
    })?;
    Ok(thread)
}

/// Returns the pages that are still wanted.
fn repair_pages(
    node: &Handle,
    backups: &BackupHandle,
    workspace: (&Path, &Stop),
    mut wanted: Vec<u32>,
) -> Vec<u32> {
    let needed = os::folder_bytes(&node.folder().join("db")).saturating_mul(FREE_SPACE_FACTOR);
    let space = node.disk().space();
    let free = space.reclaim(node.folder(), needed, os::SpaceNeed::Write);
    let failures = if free.is_ok_and(|free| free < needed) {
        vec![ArchiveError::Local(format!("that needs {needed} free bytes on the disk"))]
    } else {
        let mut locations: Vec<_> =
            backups.targets().iter().map(|target| target.plan.location()).collect();
        TargetLocation::cache_all(&mut locations, &Downloads::new(node.folder()));
        let mut offer = |page, bytes: &[u8]| node.readers().offer_page(page, bytes, "a backup");
        offer_targets(
            (&locations, node.raft().progress().1),
            workspace,
            space,
            &mut wanted,
            &mut offer,
        )
    };
    if !wanted.is_empty() {
        let failures = failures
            .into_iter()
            .map(|error| error.with_space_advice(space, node.folder(), os::MOVE_DATA));
        let reasons: String =
            failures.flat_map(|reasons| ["; ".to_owned(), reasons.to_string()]).collect();
        log::error!(
            "the backups have not supplied {} damaged pages{reasons}; quorlite repair --from FILE takes \
             them from another backup, or on another machine",
            wanted.len()
        );
    }
    wanted
}
