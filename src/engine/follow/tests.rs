//! Compares captures with the file itself, while plain SQLite commits in the middle of their passes.

use std::fs;
use std::path::{Path, PathBuf};

use rusqlite::Connection;
use tempfile::TempDir;

use super::capture::PageSink;
use super::error::FollowError;
use super::freelist::free_leaves;
use super::hints::ChangeHints;
use super::view::{FileView, normalise};
use super::watcher::FileWatcher;
use crate::common::os;
use crate::common::util::stop::Stop;
use crate::engine::run::random::mix;
use crate::engine::state_pages::StatePages;

const PAGE_BYTES: usize = 512;

struct Application {
    path: PathBuf,
    journal: PathBuf,
    random: u64,
    cache_pages: u32,
}

/// Keeps the captured pages, and lets the application commit as soon as the first ones arrive.
struct Image {
    application: Application,
    bytes: Vec<u8>,
    /// The file when the last pass began.
    expected: Vec<u8>,
    interruptions: u32,
    pages_read: usize,
    passes: u32,
}

impl Application {
    fn pick(&mut self, limit: u64) -> u64 {
        self.random = mix(self.random);
        self.random % limit
    }

    /// Waits until the watcher has opened the journal too.
    fn await_catch(&self) {
        let began = os::now();
        while descriptors_of(&self.journal) < 2 {
            assert!(os::since(began).as_secs() < 180, "the journal was never opened");
            std::thread::yield_now();
        }
    }

    /// Runs one transaction like a short-lived program, whose journal lives until it is caught.
    fn write(&mut self) {
        let (first, count, bytes) = (self.pick(3000), 1 + self.pick(12), self.pick(1500));
        let rows = format!("WHERE id BETWEEN {first} AND {first} + {count}");
        let sql = match self.pick(4) {
            0 => format!("DELETE FROM t {rows}"),
            1 => format!("INSERT INTO t(v) SELECT randomblob({bytes}) FROM t {rows}"),
            _ => format!("UPDATE t SET v = randomblob({bytes}) {rows}"),
        };
        let sync = ["OFF", "FULL"][usize::from(self.pick(2) == 0)];
        let connection = Connection::open(&self.path).unwrap();
        let cache = self.cache_pages;
        let begin = format!("PRAGMA cache_size = {cache}; PRAGMA synchronous = {sync}; BEGIN");
        connection.execute_batch(&format!("{begin}; UPDATE n SET n = n + 1")).unwrap();
        self.await_catch();
        connection.execute_batch(&sql).unwrap();
        // Without syncs, the journal of a rollback looks like that of a commit, which needs a scan.
        let is_rollback = sync == "FULL" && self.pick(3) == 0;
        connection.execute_batch(if is_rollback { "ROLLBACK" } else { "COMMIT" }).unwrap();
    }
}

fn descriptors_of(path: &Path) -> usize {
    let descriptors = fs::read_dir("/proc/self/fd").unwrap().flatten();
    descriptors.filter(|entry| fs::read_link(entry.path()).is_ok_and(|link| link == path)).count()
}

impl PageSink for Image {
    fn begin(&mut self, view: &FileView) -> Result<(), FollowError> {
        self.expected = fs::read(&self.application.path)?;
        normalise(&mut self.expected, view.pages);
        self.bytes.resize(view.pages as usize * PAGE_BYTES, 0);
        self.passes += 1;
        Ok(())
    }

    fn put(&mut self, first: u32, pages: &[u8], _: &ChangeHints) -> Result<(), FollowError> {
        self.bytes[(first as usize - 1) * PAGE_BYTES..][..pages.len()].copy_from_slice(pages);
        self.pages_read += pages.len() / PAGE_BYTES;
        (0..std::mem::take(&mut self.interruptions)).for_each(|_| self.application.write());
        Ok(())
    }
}

impl StatePages for Vec<u8> {
    fn page_bytes(&self) -> u32 {
        PAGE_BYTES.try_into().unwrap()
    }

    fn pages(&self) -> u32 {
        (self.len() / PAGE_BYTES).try_into().unwrap()
    }

    fn read(&self, number: u32, into: &mut [u8]) -> std::io::Result<()> {
        into.copy_from_slice(&self[(number as usize - 1) * PAGE_BYTES..][..PAGE_BYTES]);
        Ok(())
    }
}

fn set_up(settings: &str, suffix: &str, cache_pages: u32) -> (TempDir, FileWatcher, Image) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().canonicalize().unwrap().join("app.db");
    let create = format!(
        "PRAGMA page_size = {PAGE_BYTES}; {settings}; CREATE TABLE n AS SELECT 0 AS n;
         CREATE TABLE t(id INTEGER PRIMARY KEY, v); CREATE INDEX i ON t(length(v));
         WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 3000)
         INSERT INTO t SELECT i, randomblob(i % 900) FROM s"
    );
    Connection::open(&path).unwrap().execute_batch(&create).unwrap();
    let (watcher, journal) = (
        FileWatcher::new(&path, std::sync::Arc::new(|| ())),
        path.with_file_name(format!("app.db{suffix}")),
    );
    let application = Application { path, journal, random: 1, cache_pages };
    let (bytes, expected) = (Vec::new(), Vec::new());
    let image = Image { application, bytes, expected, interruptions: 0, pages_read: 0, passes: 0 };
    (dir, watcher, image)
}

/// Returns how many of the interrupted captures have needed only one pass.
fn follow(settings: &str, suffix: &str, cache_pages: u32) -> u32 {
    let (_dir, mut watcher, mut image) = set_up(settings, suffix, cache_pages);
    let mut repaired = 0;
    for round in 0..60 {
        let interruptions = round % 3;
        (image.interruptions, image.pages_read, image.passes) = (interruptions, 0, 0);
        let captured = watcher.capture(&mut image, false, &Stop::default()).unwrap();
        watcher.accept_capture();
        let free = free_leaves(&image.expected).unwrap();
        let pairs = image.bytes.chunks(PAGE_BYTES).zip(image.expected.chunks(PAGE_BYTES));
        for (page, (found, expected)) in (1..).zip(pairs) {
            let is_excused = interruptions > 0 && free.contains(page);
            assert!(found == expected || is_excused, "{settings}: page {page} in round {round}");
        }
        if round > 0 {
            assert!(captured.followed.is_some(), "{settings}: round {round} has lost track");
            assert!(image.pages_read < captured.view.pages as usize / 2, "{}", image.pages_read);
        }
        repaired += u32::from(interruptions > 0 && image.interruptions == 0 && image.passes == 1);
        image.interruptions = 0;
        (0..3).for_each(|_| image.application.write());
    }
    repaired
}

#[test]
fn rollback_journals_give_a_committed_state_without_a_scan_or_a_pause() {
    // With `auto_vacuum`, a spill may be truncated although the database grows, which needs a scan.
    for (vacuum, cache_pages) in [("NONE", 2), ("FULL", 500)] {
        let repaired = follow(&format!("PRAGMA auto_vacuum = {vacuum}"), "-journal", cache_pages);
        assert!(repaired >= 20, "{vacuum}: only {repaired} of 40 passes have survived a commit");
    }
}

/// Under `locking_mode=EXCLUSIVE`, a transaction overwrites the journal of the one before.
#[test]
fn a_journal_that_has_served_two_transactions_is_not_trusted() {
    let spill = "PRAGMA cache_size = 2; BEGIN; UPDATE t SET v = zeroblob(400) WHERE id < 50";
    let (small, large) = ("UPDATE n SET n = n + 1", "UPDATE t SET v = 1 WHERE id > 2000");
    let rollback = format!("BEGIN; {small}; ROLLBACK");
    for sync in ["FULL", "OFF"] {
        for (first, second) in [(large, small), (large, &*rollback), (small, large)] {
            for is_after_rollback in [false, true] {
                let (_dir, mut watcher, mut image) = set_up("", "-journal", 500);
                watcher.capture(&mut image, false, &Stop::default()).unwrap();
                let connection = Connection::open(&image.application.path).unwrap();
                let run = |sql: &str| connection.execute_batch(sql).unwrap();
                run(&format!("PRAGMA synchronous = {sync}"));
                if is_after_rollback {
                    run(&format!("{spill}; PRAGMA user_version = 1"));
                    image.application.await_catch();
                    run("ROLLBACK; PRAGMA cache_size = 2000");
                }
                run(&format!("PRAGMA locking_mode = EXCLUSIVE; {first}"));
                image.application.await_catch();
                assert!(watcher.sees_writes());
                run(&format!("PRAGMA locking_mode = NORMAL; {second}"));
                watcher.capture(&mut image, false, &Stop::default()).unwrap();
                assert!(image.bytes == image.expected, "{sync} {is_after_rollback}: {second}");
            }
        }
    }
}

#[test]
fn the_wals_of_short_connections_give_a_committed_state_without_a_scan() {
    follow("PRAGMA journal_mode = WAL", "-wal", 2);
}
