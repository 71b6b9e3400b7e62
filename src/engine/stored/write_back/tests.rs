//! Tests of the write-back cache that interleave entries with slices of checkpoints, old reads,
//! failed writes and crashes. Plain SQLite runs the same statements as the reference.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use rusqlite::{Connection, OpenFlags, ffi};

use super::*;
use crate::chance::Random;
use crate::engine::cache::PageSlots;
use crate::engine::export::snapshot::{self, Limits, Snapshot};
use crate::engine::run::vfs;
use crate::engine::state_machine::{Options, PagesTask, StateMachine, Written};
use crate::engine::write::apply::Task;
use crate::engine::write::drafting::Drafter;
use crate::replication::command::{Batch, Changes, Pages, Stamp, Statement};

const SCHEMA: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, a, b); CREATE INDEX ta ON t(a);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1500)
    INSERT INTO t SELECT i, i * 7919 % 1000, printf('%.900c', 'x') FROM n";

/// Statement templates, of which the last two change the schema. `?` becomes a random number.
const STATEMENTS: &[&str] = &[
    "UPDATE t SET a = a + 1 WHERE id % 11 = ? % 11",
    "UPDATE t SET b = printf('%.*c', ? * 9, 'y') WHERE id = ?",
    "INSERT INTO t(a, b) VALUES(?, zeroblob(? * 20))",
    "DELETE FROM t WHERE id = ?",
    "CREATE TABLE IF NOT EXISTS t?(a)",
    "VACUUM",
];

/// A checksum of all rows, once through the table and once through the index.
type Content = (i64, i64);

fn content(connection: &Connection) -> Content {
    let sql = "SELECT (SELECT sum(id * (a + length(b) + length(replace(b, 'y', '')))) FROM t),
                      (SELECT sum(id * a) FROM t INDEXED BY ta WHERE a >= 0)";
    connection.query_row(sql, [], |row| row.try_into()).unwrap()
}

fn connect_to_files(machine: &StateMachine) -> Connection {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY;
    Connection::open_with_flags(machine.stored().marked().database(), flags).unwrap()
}

struct World {
    machine: StateMachine,
    drafter: Drafter,
    plain: Connection,
    /// Each entry with its changes, and the content after it.
    log: BTreeMap<u64, (Pages, Vec<u8>, Content)>,
}

impl World {
    fn new(dir: &Path, memory_bytes: usize) -> Self {
        let mut machine = open(dir, memory_bytes);
        let sum = machine.sum_pages().unwrap();
        machine.begin_pages(EntryId { term: 1, index: 1 }, Stamp::default(), (0, sum)).unwrap();
        let plain = Connection::open_in_memory().unwrap();
        let mut world = Self { machine, drafter: Drafter::default(), plain, log: BTreeMap::new() };
        world.run(SCHEMA);
        world.machine.checkpoint(Duration::ZERO).unwrap();
        world
    }

    fn run(&mut self, sql: &str) {
        self.plain.execute_batch(sql).unwrap();
        let batch = Batch { statements: vec![Statement::plain(sql)], ..Batch::default() };
        let task = Task { id: EntryId::default(), stamp: Stamp::default(), batch: &batch };
        let drafted = self.drafter.draft(self.machine.draft_base(), &[task]).unwrap();
        let ((from, to), changes) = (drafted.checksums, Changes::Here(0..0));
        let pages =
            Pages { event_bytes: None, from, to, foreign_keys: false, has_changes: true, changes };
        let entry = (pages, drafted.all_changes().unwrap(), content(&self.plain));
        self.log.insert(self.machine.applied().index + 1, entry);
        self.apply_log();
    }

    fn apply_log(&mut self) {
        for (index, (pages, changes, _)) in self.log.range(self.machine.applied().index + 1..) {
            let (id, changes) = (EntryId { term: 1, index: *index }, &mut changes.as_slice());
            let task = PagesTask { id, stamp: Stamp::default(), pages, changes };
            assert_eq!(
                self.machine.write_pages(&mut [task], &mut self.drafter),
                Ok(vec![Written::Done])
            );
        }
    }

    fn flush(&mut self) -> Result<(), Fault> {
        let applied = self.machine.applied_state().clone();
        self.machine.stored_mut().flush(&applied)
    }

    /// Drops everything in memory, reopens the database, and asserts that its files are intact.
    fn crash(self, dir: &Path, memory_bytes: usize, seed: u64) -> Self {
        let Self { machine, drafter, plain, log } = self;
        drop((drafter, machine));
        let machine = open(dir, memory_bytes);
        let world = Self { machine, drafter: Drafter::default(), plain, log };
        assert_eq!(content(&connect_to_files(&world.machine)), world.expected(), "seed {seed}");
        world
    }

    fn expected(&self) -> Content {
        self.log[&self.machine.applied().index].2
    }

    /// Does the next slice, waiting for the background thread if necessary.
    fn slice(&mut self) {
        let is_in_background = matches!(
            self.machine.stored().write_back.run,
            Some((
                WriteBackPhase::Sending(..)
                    | WriteBackPhase::Marking(_)
                    | WriteBackPhase::Syncing(_),
                _
            ))
        );
        self.machine.stored_mut().take_step((!is_in_background).then_some(SliceBudget::default()));
    }
}

fn open(dir: &Path, memory_bytes: usize) -> StateMachine {
    let backup_limits =
        Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
    let options = Options { directory: dir.to_owned(), readers_max: 0, backup_limits };
    let mut machine = StateMachine::open(&options).unwrap();
    machine.stored_mut().base.slots =
        Arc::new(PageSlots::new(dir, machine.stored().base.page_bytes(), memory_bytes));
    machine.stored_mut().allow_cache(8 << 20);
    machine
}

/// A snapshot, with the bytes and content that it had when it was pinned.
struct Pinned {
    snapshot: Snapshot,
    bytes: Vec<u8>,
    content: Content,
}

impl Pinned {
    fn new(world: &mut World) -> Self {
        let connection = snapshot::connect(&world.machine.stored().marked().database()).unwrap();
        let snapshot = world.machine.snapshot_source().take_snapshot(connection).unwrap();
        snapshot.read(|_| Ok(())).unwrap();
        Self { bytes: bytes_of(&snapshot), snapshot, content: world.expected() }
    }

    fn assert_unchanged(&self) {
        let differs_at = bytes_of(&self.snapshot).iter().zip(&self.bytes).position(|(a, b)| a != b);
        assert_eq!(differs_at, None);
        assert_eq!(self.snapshot.read(|read| Ok(content(read))).unwrap(), self.content);
    }
}

fn bytes_of(snapshot: &Snapshot) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(snapshot.bytes()).unwrap()];
    snapshot.read_pages(1, &mut bytes).unwrap();
    bytes
}

fn run_scenario(seed: u64, seen: &mut BTreeMap<&'static str, u32>) {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Random::new(seed));
    // Of 8 MiB, only 1 MiB is for pages. Other tests in this process share the same global count.
    let memory_bytes = if seed.is_multiple_of(2) { 8 << 20 } else { 64 << 20 };
    let mut world = World::new(dir.path(), memory_bytes);
    let mut reader = world.machine.readers().connect();
    let mut old_reads: Vec<(Connection, Content)> = Vec::new();
    for step in 0..500 {
        let mut see = |what, occurred: bool| *seen.entry(what).or_default() += u32::from(occurred);
        if step % 125 == 0 {
            pacing::IS_SLOW.set(step % 250 > 0);
        }
        world.machine.stored_mut().write_back.pace.costs.seek = Duration::from_millis(10);
        match random.below(100) {
            0..30 => {
                let kinds = if random.chance(60) { 6 } else { 4 };
                let sql = STATEMENTS[usize::try_from(random.below(kinds)).unwrap()];
                world.run(&sql.replace('?', &random.between(1, 1500).to_string()));
                see("entry amid a checkpoint", world.machine.stored().is_writing_back());
                see("page in the file", world.machine.stored().spilled_bytes() > 0);
            }
            30..82 => world.slice(),
            82..90 if !world.machine.stored().is_writing_back() => {
                let goal = random_goal(&mut random);
                world.machine.begin_write_back(goal).unwrap();
            }
            90 | 91 => {
                let is_direct = random.chance(300) && world.flush().is_ok();
                let machine = &world.machine;
                let read =
                    if is_direct { connect_to_files(machine) } else { machine.readers().connect() };
                read.execute_batch("PRAGMA cache_size=0; BEGIN; SELECT 1 FROM t LIMIT 1").unwrap();
                old_reads.push((read, world.expected()));
            }
            92..96 => {
                let is_concurrent = !old_reads.is_empty() && !world.machine.stored().is_whole();
                see("old read beside a checkpoint", is_concurrent);
                world.machine.stored_mut().finish_write_back().unwrap();
                for (read, expected) in old_reads.drain(..) {
                    assert_eq!(content(&read), expected, "seed {seed}, step {step}");
                }
            }
            96..98 => {
                vfs::fail_after(random.below(20), ffi::SQLITE_FULL);
                world.slice();
                vfs::fail_after(u64::MAX, ffi::SQLITE_FULL);
                see(
                    "failed flush",
                    matches!(world.machine.stored().write_back.ended, Some(Err(_))),
                );
            }
            98 => {
                see("crash amid a checkpoint", world.machine.stored().is_writing_back());
                old_reads.clear();
                drop(reader);
                world = world.crash(dir.path(), memory_bytes, seed);
                world.apply_log();
                reader = world.machine.readers().connect();
            }
            _ => {}
        }
        if let Some(Ok(checkpoint)) = world.machine.stored_mut().take_written_back() {
            see(if checkpoint.complete { "whole checkpoint" } else { "partial checkpoint" }, true);
        }
        assert_eq!(content(&reader), world.expected(), "seed {seed}, step {step}");
    }
    drop(old_reads);
    assert_main_file_is_complete(&mut world, seed);
}

fn random_goal(random: &mut Random) -> WriteBackGoal {
    if random.chance(700) { WriteBackGoal::Checkpoint } else { WriteBackGoal::Flush }
}

fn assert_main_file_is_complete(world: &mut World, seed: u64) {
    assert!(world.machine.checkpoint(Duration::ZERO).unwrap().complete, "seed {seed}");
    let main = format!("file:{}?immutable=1", world.machine.stored().marked().database().display());
    let main = Connection::open(main).unwrap();
    let verdict: String = main.query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap();
    assert_eq!((verdict.as_str(), content(&main)), ("ok", world.expected()), "seed {seed}");
}

#[test]
fn reads_and_files_agree_with_plain_sqlite_in_many_seeds() {
    let mut seen = BTreeMap::new();
    for seed in 1..=10 {
        run_scenario(seed, &mut seen);
        // Odd and even seeds have caches of different sizes.
        if seed >= 2 && has_all_events(&seen) {
            return;
        }
    }
    panic!("an event is missing: {seen:?}");
}

fn has_all_events(seen: &BTreeMap<&str, u32>) -> bool {
    seen.len() == 7 && seen.values().all(|count| *count > 0)
}

#[test]
#[ignore = "long: scripts/check --release runs it"]
fn reads_and_files_agree_with_plain_sqlite_in_more_seeds() {
    let mut seen = BTreeMap::new();
    (1..=10).for_each(|seed| run_scenario(seed, &mut seen));
    assert!(has_all_events(&seen), "{seen:?}");
}

#[test]
fn pages_survive_when_borrowed_memory_is_reclaimed() {
    let (dir, spare) =
        (tempfile::tempdir().unwrap(), crate::common::memory::SpareMemory::new(1 << 20));
    let mut world = World::new(dir.path(), 64 << 20);
    // Of 8 MiB, only 1 MiB is for pages, so further pages go to borrowed memory and then to the
    // file.
    let slots = PageSlots::new(dir.path(), world.machine.stored().base.page_bytes(), 8 << 20);
    world.machine.stored_mut().base.slots = Arc::new(slots.borrowing_from(&spare));
    world.run("UPDATE t SET a = a + 1, b = replace(b, 'x', 'y')");
    let (old_read, old_content) = (world.machine.readers().connect(), world.expected());
    old_read.execute_batch("PRAGMA cache_size=0; BEGIN; SELECT 1 FROM t LIMIT 1").unwrap();
    world.run("UPDATE t SET a = a + 2, b = replace(b, 'y', 'z') WHERE id % 8 = 0");
    assert!(spare.lent_bytes() > 0);
    spare.claim(1 << 20).unwrap();
    assert_eq!((spare.lent_bytes(), content(&old_read)), (0, old_content));
    world.run("UPDATE t SET a = a + 3, b = b || 'x' WHERE id % 3 = 0");
    assert_eq!(content(&world.machine.readers().connect()), world.expected());
    drop(old_read);
    assert_main_file_is_complete(&mut world, 0);
}

#[test]
fn a_page_that_many_entries_change_is_written_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path(), 64 << 20);
    (0..50).for_each(|_| world.run("UPDATE t SET b = printf('%.900c', 'x') || id WHERE id = 1"));
    (0..50).for_each(|_| world.run("UPDATE t SET a = a + 1 WHERE id = 1"));
    let done = world.machine.checkpoint(Duration::ZERO).unwrap();
    assert!(done.complete && (1..10).contains(&done.frames), "{done:?}");
}

#[test]
fn the_copy_takes_several_slices_and_skips_no_page() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path(), 64 << 20);
    world.run("UPDATE t SET b = replace(b, 'x', 'y')");
    let expected = world.expected();
    world.machine.begin_write_back(WriteBackGoal::Checkpoint).unwrap();
    let mut slices = 0;
    while let Some((stage, _)) = &world.machine.stored().write_back.run {
        slices += u32::from(matches!(
            stage,
            WriteBackPhase::Copying(_) | WriteBackPhase::CopyingInBackground(_)
        ));
        world.slice();
        world.run("UPDATE t SET a = a + 1 WHERE id = 7");
    }
    assert!(slices > 2 && world.machine.stored().is_whole(), "{slices} slices");
    let main = format!("file:{}?immutable=1", world.machine.stored().marked().database().display());
    assert_eq!(content(&Connection::open(main).unwrap()), expected);
}

#[test]
fn short_bursts_leave_the_same_file_and_hide_no_damage() {
    use std::os::unix::fs::FileExt as _;
    let files = [false, true].map(|is_slow| {
        let dir = tempfile::tempdir().unwrap();
        let mut world = World::new(dir.path(), 64 << 20);
        world.run("UPDATE t SET b = replace(b, 'x', 'y') WHERE id % 20 = 0");
        let version = world.machine.stored().base.cache.version();
        let bad = (50..).find(|page| version.newer.get(*page).is_none()).unwrap();
        version.stored.main().write_all_at(b"bad", u64::from(bad) * 4096 - 9).unwrap();
        drop(version);
        pacing::IS_SLOW.set(is_slow);
        world.machine.stored_mut().write_back.pace.costs.seek = Duration::from_millis(10);
        world.machine.begin_write_back(WriteBackGoal::Checkpoint).unwrap();
        world.machine.stored_mut().finish_write_back().unwrap();
        assert!(world.machine.stored().is_whole());
        let version = world.machine.stored().base.cache.version();
        assert!(version.read(bad, 0, &mut [0; 4096]).is_err());
        let mut bytes = vec![0; version.pages as usize * 4096];
        version.stored.main().read_exact_at(&mut bytes, 0).unwrap();
        bytes
    });
    assert!(files[0] == files[1]);
}

#[test]
#[cfg(target_os = "linux")]
fn a_flush_on_a_slow_device_leaves_its_reads_to_another_thread() {
    let read_bytes = || -> Option<u64> {
        let counts = std::fs::read_to_string("/proc/thread-self/io").ok()?;
        counts.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok())
    };
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path(), 64 << 20);
    pacing::IS_SLOW.set(true);
    // The thread may also read the program's code from disk, so one round without a read is enough.
    let writer_did_not_read = (0..10).any(|_| {
        world.machine.checkpoint(Duration::ZERO).unwrap();
        world.run("UPDATE t SET a = a + 1");
        let stored = world.machine.stored().base.cache.version().stored;
        for file in [stored.main(), stored.wal()] {
            rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        }
        drop(stored);
        world.machine.begin_write_back(WriteBackGoal::Flush).unwrap();
        let before = read_bytes();
        while let Some(pause) = world.machine.stored_mut().write_back_some() {
            std::thread::sleep(pause);
        }
        read_bytes() == before
    });
    assert!(writer_did_not_read);
    assert_eq!(content(&connect_to_files(&world.machine)), world.expected());
}

#[test]
fn frames_are_copied_in_the_background_only_without_an_older_reader() {
    for has_reader in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut world = World::new(dir.path(), 64 << 20);
        world.run("UPDATE t SET b = replace(b, 'x', 'y')");
        world.flush().unwrap();
        let (before, reader) = (world.expected(), connect_to_files(&world.machine));
        if has_reader {
            reader.execute_batch("BEGIN; SELECT count(*) FROM sqlite_schema").unwrap();
        }
        world.run("UPDATE t SET b = replace(b, 'y', 'z') WHERE id > 1000");
        world.machine.begin_write_back(WriteBackGoal::Checkpoint).unwrap();
        let mut was_in_background = false;
        while let Some((stage, _)) = &world.machine.stored().write_back.run {
            was_in_background |= matches!(stage, WriteBackPhase::CopyingInBackground(_));
            world.slice();
        }
        assert_eq!([was_in_background, world.machine.stored().is_whole()], [!has_reader; 2]);
        assert_eq!(content(&reader), if has_reader { before } else { world.expected() });
    }
}

#[test]
fn a_snapshot_sees_cached_pages_and_releases_them_at_the_next_flush() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path(), 64 << 20);
    let pins = ["UPDATE t SET a = 5", "UPDATE t SET a = 600000"].map(|sql| {
        world.run(sql);
        Pinned::new(&mut world)
    });
    assert_ne!(content(&connect_to_files(&world.machine)), world.expected());
    world.run("UPDATE t SET a = 7");
    assert!(!world.machine.checkpoint(Duration::ZERO).unwrap().complete);
    assert_eq!(
        Arc::strong_count(&world.machine.stored().base.slots),
        1,
        "each page holds the slots"
    );
    pins.into_iter().for_each(|pinned| pinned.assert_unchanged());

    world.run("UPDATE t SET a = 8");
    let latest = Pinned::new(&mut world);
    assert_main_file_is_complete(&mut world, 0);
    latest.assert_unchanged();
}

/// Snapshots overlap with each other, with failed flushes and with checkpoints that are cut short.
fn run_snapshot_scenario(seed: u64) {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Random::new(seed));
    let (mut world, mut pins) = (World::new(dir.path(), 64 << 20), Vec::new());
    let shrinking = ["DELETE FROM t WHERE id % 29 = ? % 29", "PRAGMA incremental_vacuum"];
    let statements = [STATEMENTS, &shrinking].concat();
    world.run(&format!("PRAGMA auto_vacuum={}; VACUUM", seed % 3));
    for _ in 0..150 {
        match random.below(100) {
            0..30 => {
                let sql = statements[usize::try_from(random.below(8)).unwrap()];
                world.run(&sql.replace('?', &random.between(1, 1500).to_string()));
            }
            30..42 => pins.push(Pinned::new(&mut world)),
            42..50 => pins.drain(..).for_each(|pinned| pinned.assert_unchanged()),
            50..54 => {
                vfs::fail_after(random.below(900), ffi::SQLITE_FULL);
                world.machine.stored_mut().finish_write_back().unwrap();
                vfs::fail_after(u64::MAX, ffi::SQLITE_FULL);
            }
            54..58 => world.machine.stored_mut().cut_write_back().unwrap(),
            58 | 59 => {
                pins.drain(..).for_each(|pinned| pinned.assert_unchanged());
                world = world.crash(dir.path(), 64 << 20, seed);
                world.apply_log();
            }
            _ if world.machine.stored().is_writing_back() => (0..4).for_each(|_| world.slice()),
            _ => world.machine.begin_write_back(random_goal(&mut random)).unwrap(),
        }
    }
    pins.into_iter().for_each(|pinned| pinned.assert_unchanged());
    assert_main_file_is_complete(&mut world, seed);
}

#[test]
fn snapshots_keep_their_bytes_in_many_seeds() {
    (1..=3).for_each(run_snapshot_scenario);
}

#[test]
#[ignore = "long: scripts/check --release runs it"]
fn snapshots_keep_their_bytes_in_more_seeds() {
    (4..=18).for_each(run_snapshot_scenario);
}

#[test]
fn the_checkpoint_record_is_written_before_frames_are_copied() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path(), 64 << 20);
    for sql in ["UPDATE t SET a = 5", "UPDATE t SET a = 6 WHERE id > 700"] {
        world.run(sql);
        world.machine.stored_mut().cut_write_back().unwrap();
        world.machine.begin_write_back(WriteBackGoal::Checkpoint).unwrap();
        let applied = world.machine.applied();
        world.machine.stored_mut().await_mark(applied);
        assert_eq!(world.machine.stored().checkpointed(), world.machine.applied());
        assert_eq!(world.machine.stored().position().unwrap().copied, 0);
        world.slice();
    }
    world.machine.stored_mut().cut_write_back().unwrap();
    assert_main_file_is_complete(&mut world, 0);
}

#[test]
fn the_cache_is_flushed_although_no_checkpoint_fits() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path(), 64 << 20);
    world.run("INSERT INTO t(a, b) VALUES(1, zeroblob(3000000))");
    assert!(
        world.machine.sizes().wal_file_bytes()
            >= world.machine.sizes().cached_bytes().max(3_000_000)
    );
    let (now, wall_clock) = (os::now(), os::wall_clock());
    os::simulated::set(Some(os::simulated::Machine { now, wall_clock, free_bytes: 0 }));
    let flushed = world.machine.trim_wal();
    os::simulated::set(None);
    assert_eq!((flushed, content(&connect_to_files(&world.machine))), (Ok(()), world.expected()));
}

#[test]
fn a_filling_cache_enlarges_slices_and_slows_writes() {
    let pace = |cached| SliceBudget::new(10, cached, 1000);
    assert_eq!([pace(0), pace(600)], [SliceBudget { pages: 20, pause: Duration::ZERO }; 2]);
    assert_eq!(pace(900), SliceBudget { pages: 100, pause: Duration::from_micros(6400) });
    assert_eq!(pace(1200).pause, PAUSE_MAX);
    assert_eq!(SliceBudget::new(0, 1000, 1000), SliceBudget::default());
}
