//! Tests of the undo log. Most compare each historical state with a copy of the database that was
//! taken at the time.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::error::{UndoError, UndoPoint};
use super::page_index::{PageIndex, PageRef};
use super::reader::UndoReader;
use super::retention::UndoLimits;
use super::times::TimeSearch;
use super::{format, packing, segment, state};
use crate::chance::{Random, to_usize};
use crate::engine::export::{pages, snapshot};
use crate::engine::state_machine::{Options, PagesTask, StateMachine, Written};
use crate::engine::state_pages::StatePages;
use crate::engine::write::apply::Task;
use crate::engine::write::drafting::Drafter;
use crate::replication::command::{Batch, Changes, Pages, Stamp, Statement};
use crate::replication::raft::EntryId;

const LIMITS: UndoLimits =
    UndoLimits { keep: Duration::MAX, bytes_max: 8 << 20, free_bytes_min: 0, forgotten: 0 };

/// Statement templates, in which `?` becomes a random number.
const STATEMENTS: &[&str] = &[
    "INSERT INTO t(a, b) VALUES(?, randomblob(? * 9))",
    "INSERT INTO t(a, b) SELECT ? * value % 997, randomblob(60) FROM generate_series(1, 90)",
    "UPDATE t SET a = a + 1 WHERE id % 11 = ? % 11",
    "DELETE FROM t WHERE id % 3 = ? % 3",
    "DELETE FROM t WHERE 0",
    "CREATE TABLE IF NOT EXISTS t?(a)",
    "REPLACE INTO t VALUES(0, 0, randomblob(? % 2 * 250000))",
    "VACUUM",
];

struct UndoFixture {
    machine: StateMachine,
    drafter: Drafter,
    /// The entries since the last load.
    log: BTreeMap<u64, (Pages, Vec<u8>)>,
    states: BTreeMap<u64, Vec<u8>>,
    dir: PathBuf,
}

fn open(dir: &Path) -> StateMachine {
    let backup_limits =
        snapshot::Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
    let options = Options { directory: dir.join("db"), readers_max: 0, backup_limits };
    let mut machine = StateMachine::open(&options).unwrap();
    machine.stored_mut().allow_cache(8 << 20);
    machine.open_undo_log(dir.join("past"));
    machine.set_undo_limits(LIMITS);
    machine
}

fn bytes_of(state: &dyn StatePages) -> std::io::Result<Vec<u8>> {
    let mut bytes = vec![0; (state.pages() * state.page_bytes()) as usize];
    let mut pages = bytes.chunks_mut(state.page_bytes() as usize).zip(1..);
    pages.try_for_each(|(page, number)| state.read(number, page)).map(|()| bytes)
}

impl UndoFixture {
    fn new(dir: &Path) -> Self {
        let (log, states) = Default::default();
        let mut fixture = Self {
            machine: open(dir),
            drafter: Drafter::default(),
            log,
            states,
            dir: dir.to_owned(),
        };
        let sum = fixture.machine.sum_pages().unwrap();
        fixture.machine.begin_pages(fixture.next(), Stamp::default(), (0, sum)).unwrap();
        fixture.machine.checkpoint(Duration::ZERO).unwrap();
        fixture.remember();
        fixture.run("CREATE TABLE t(id INTEGER PRIMARY KEY, a, b); CREATE INDEX ta ON t(a)");
        fixture
    }

    fn next(&self) -> EntryId {
        EntryId { term: 1, index: self.machine.applied().index + 1 }
    }

    fn take_snapshot(&mut self) -> snapshot::Snapshot {
        let connection = snapshot::connect(&self.machine.readers().path()).unwrap();
        self.machine.snapshot_source().take_snapshot(connection).unwrap()
    }

    fn undo_reader(&mut self) -> UndoReader {
        UndoReader::new(self.take_snapshot(), &self.machine.undo_recorder().log).unwrap()
    }

    fn remember(&mut self) {
        let mut backup =
            pages::Pages::uniform(self.take_snapshot(), pages::Journal::Wal, 0).unwrap();
        backup.read_to_end(self.states.entry(self.machine.applied().index).or_default()).unwrap();
    }

    fn run(&mut self, sql: &str) {
        let batch = Batch { statements: vec![Statement::plain(sql)], ..Batch::default() };
        let stamp = Stamp { seed: self.next().index, ..Stamp::default() };
        let task = Task { id: self.next(), stamp, batch: &batch };
        let drafted = self.drafter.draft(self.machine.draft_base(), &[task]).unwrap();
        let ((from, to), has_changes) = (drafted.checksums, drafted.has_changes);
        let changes = Changes::Here(0..0);
        let pages =
            Pages { event_bytes: None, from, to, foreign_keys: false, has_changes, changes };
        self.log.insert(self.next().index, (pages, drafted.all_changes().unwrap()));
        self.apply_log();
        self.remember();
    }

    fn run_any(&mut self, random: &mut Random, statements: &[&str]) {
        self.run(&random.pick(statements).unwrap().replace('?', &random.below(999).to_string()));
    }

    fn apply_log(&mut self) {
        while self.log.contains_key(&self.next().index) {
            let left = self.log.range(self.next().index..);
            let mut left: Vec<_> =
                left.map(|(at, entry)| (*at, &entry.0, entry.1.as_slice())).collect();
            let mut tasks = Vec::new();
            for (index, pages, changes) in &mut left {
                let id = EntryId { term: 1, index: *index };
                tasks.push(PagesTask { id, stamp: Stamp::default(), pages, changes });
            }
            assert_eq!(
                self.machine.write_pages(&mut tasks, &mut self.drafter).unwrap()[0],
                Written::Done
            );
        }
    }

    /// Simulates a crash: drops everything in memory, reopens the database and replays the log.
    fn restart(self) -> Self {
        let Self { machine, drafter, log, states, dir } = self;
        drop((drafter, machine));
        let mut fixture =
            Self { machine: open(&dir), drafter: Drafter::default(), log, states, dir };
        fixture.apply_log();
        fixture
    }

    /// Counts the states that the undo log provides, and asserts that they are exact and are the
    /// newest ones.
    fn exact_states(&mut self) -> usize {
        let reader = self.undo_reader();
        let is_available = |(entry, expected): &(&u64, &Vec<u8>)| {
            let Ok(state) = reader.state(**entry) else { return false };
            assert!(bytes_of(&*state).unwrap() == **expected, "entry {entry}");
            true
        };
        let count = self.states.iter().filter(is_available).count();
        assert_eq!(self.undo_reader().oldest().entry + count as u64, self.next().index);
        count
    }
}

#[test]
fn each_state_is_exact_through_crashes_loads_and_new_page_sizes() {
    for seed in 0..2 {
        let (dir, mut random) = (tempfile::tempdir().unwrap(), Random::new(seed));
        let mut fixture = UndoFixture::new(dir.path());
        for _ in 0..70 {
            match random.below(20) {
                0 | 1 => fixture = fixture.restart(),
                2 => drop(fixture.machine.checkpoint(Duration::ZERO).unwrap()),
                3 => fixture.run(&format!("PRAGMA page_size={}; VACUUM", 512 << random.below(6))),
                4 => {
                    let (file, id) = (dir.path().join("load"), fixture.next());
                    fs::write(&file, &fixture.states[&(2 + random.below(id.index - 2))]).unwrap();
                    fixture
                        .machine
                        .replace(id, Stamp::default(), &file, &mut fixture.drafter)
                        .unwrap()
                        .unwrap();
                    fs::remove_file(file).unwrap();
                    fixture.remember();
                }
                _ => fixture.run_any(&mut random, STATEMENTS),
            }
        }
        assert_eq!(fixture.exact_states(), fixture.states.len(), "seed {seed}");
        for step in
            fixture.undo_reader().walk(1, fixture.next().index - 1).unwrap().map(Result::unwrap)
        {
            let [old, new] = [&step.before, &step.after].map(|state| bytes_of(&**state).unwrap());
            let (entry, size) = (step.entry.id.index, step.after.page_bytes() as usize);
            assert!(
                old == fixture.states[&(entry - 1)] && new == fixture.states[&entry],
                "{entry}"
            );
            let Some(pages) = step.pages else { continue };
            for (at, number) in (0..old.len().max(new.len()) / size).zip(1..) {
                let is_same = old.chunks(size).nth(at) == new.chunks(size).nth(at);
                assert!(is_same || pages.contains(&number), "page {number} of entry {entry}");
            }
        }
    }
}

#[test]
fn damage_loses_only_older_states_and_a_copied_segment_restores_them() {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Random::new(7));
    let mut fixture = UndoFixture::new(dir.path());
    let small = UndoLimits { bytes_max: 128 << 10, ..LIMITS };
    fixture.machine.set_undo_limits(small);
    (0..25).for_each(|_| fixture.run_any(&mut random, &STATEMENTS[..5]));
    fixture.machine.checkpoint(Duration::ZERO).unwrap();
    let lender = dir.path().join("lender");
    fs::rename(dir.path().join("past"), &lender).unwrap();
    let lender = super::segment_list::UndoLog::open(lender, fixture.machine.undo_recorder().head);
    assert_eq!(fixture.exact_states(), 1);
    for round in 0..60 {
        let log = std::sync::Arc::clone(&fixture.machine.undo_recorder().log);
        while let Some(UndoPoint { entry: up_to @ 2.., .. }) = log.oldest() {
            let mut lent = Vec::new();
            while let slice @ [_, ..] = &*lender.lend(up_to, lent.len() as u64, 3000).unwrap() {
                lent.extend(slice);
            }
            assert!(log.adopt(&mut &lent[..lent.len() - 1]).is_err(), "it is cut");
            log.adopt(&mut lent.as_slice()).unwrap();
        }
        let segments = log.lock().segments.clone();
        let (victim, other) = (random.pick(&segments).unwrap(), random.pick(&segments).unwrap());
        let (mut bytes, at) =
            (fs::read(&victim.path).unwrap(), to_usize(random.below(victim.bytes)));
        match round % 5 {
            0 => bytes.truncate(at),
            1 => bytes = fs::read(&other.path).unwrap(),
            _ => bytes[at] ^= 1 << random.below(8),
        }
        fs::write(&victim.path, bytes).unwrap();
        if round % 2 == 0 {
            fixture = fixture.restart();
        }
        let later = fixture.next().index - victim.span.end.id.index;
        assert!(fixture.exact_states() as u64 >= later, "round {round}");
    }
}

#[test]
fn a_read_survives_expiry_but_not_forget_and_four_large_changes_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = UndoFixture::new(dir.path());
    let small = UndoLimits { bytes_max: 64 << 10, ..LIMITS };
    fixture.machine.set_undo_limits(small);
    let overwrite = "REPLACE INTO t VALUES(0, 0, randomblob(300000))";
    [overwrite, overwrite, "INSERT INTO t(a) VALUES(1)"]
        .into_iter()
        .for_each(|sql| fixture.run(sql));
    assert_eq!(fixture.exact_states(), 5);
    let expiring = fixture.undo_reader().state(3).unwrap();
    (0..3).for_each(|_| fixture.run(overwrite));
    assert_eq!(fixture.exact_states(), 8);
    fixture.run(overwrite);
    assert!(matches!(fixture.undo_reader().state(3), Err(UndoError::TooOld { .. })));
    assert!(bytes_of(&*expiring).unwrap() == fixture.states[&3]);
    let forgotten = fixture.undo_reader().state(5).unwrap();
    fixture.machine.set_undo_limits(UndoLimits { forgotten: 9, ..small });
    assert!(bytes_of(&*forgotten).is_err());
    assert_eq!(crate::common::os::folder_bytes(&dir.path().join("past")), 0);
}

#[test]
fn only_a_doubtful_clock_delays_expiry() {
    let limits = UndoLimits { keep: Duration::from_hours(7 * 24), ..LIMITS };
    let hours = |days: i64, witness: i64, has_stepped| {
        limits.clock_trial(0, days * 86_400_000, witness * 86_400_000, has_stepped).as_secs() / 3600
    };
    assert_eq!([8, 20, 30, 400].map(|days| hours(days, 0, false)), [0, 0, 1, 168]);
    assert_eq!([8, 400].map(|days| hours(days, 0, true)), [1, 168]);
    assert_eq!([60, 400].map(|days| hours(days, 30, true)), [0, 168]);
}

/// Calls the decoders directly, because checksums would reject nearly all of this input first.
#[test]
fn decoders_do_not_panic_on_corrupt_input() {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Random::new(3));
    let mut fixture = UndoFixture::new(dir.path());
    (0..8).for_each(|_| fixture.run_any(&mut random, &STATEMENTS[..5]));
    let mut fixture = fixture.restart();
    drop(fixture.take_snapshot());
    let view = fixture.machine.undo_recorder().log.view();
    let (file, listed) = (view.segments[0].file().unwrap(), &view.segments[0].listed);
    let (trailer, _) = segment::trailer(file, listed.bytes).unwrap();
    let end = listed.bytes - format::TRAILER_BYTES as u64;
    let entries = zstd::decode_all(&*segment::read(file, trailer.pages.end..end).unwrap()).unwrap();
    for _ in 0..2000 {
        let new = fixture.states[&10].chunks(4096).nth(to_usize(random.below(3))).unwrap();
        let mut mutate = |bytes: &[u8]| {
            let mut bytes = bytes.to_vec();
            let [a, b, c] = [(); 3].map(|()| to_usize(random.below(bytes.len() as u64)));
            bytes.copy_within(
                a..a + to_usize(random.below((c.max(a).max(b) - a.max(b)) as u64 + 1)),
                b,
            );
            bytes[c] = random.next().to_le_bytes()[0];
            bytes
        };
        let (old, mut packed, mut unpacked) = (mutate(new), vec![0; 16], Vec::new());
        packing::pack(&old, new, &mut packed);
        packing::unpack(&packed[16..], new, &mut unpacked).unwrap();
        assert!(unpacked == old);
        assert_eq!(state::undo_page(&mutate(&packed), new, &mut unpacked), None);
        for record in format::take_entries(&mutate(&entries), &trailer).unwrap_or_default() {
            drop(segment::visit_pages(file, &record, &mut |_, _| ()));
        }
    }
}

#[test]
fn the_index_matches_a_plain_list_even_after_spilling_to_disk() {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Random::new(1));
    let (mut index, mut plain) = (PageIndex::new(dir.path().to_owned(), 8 << 10), Vec::new());
    let mut below = |limit: u32| u32::try_from(random.below(limit.into())).unwrap();
    for age in 0..1500 {
        for page in [0, 1 + below(3), 4 + below(9)] {
            index.add(page, PageRef { age, address: plain.len() as u64, length: 9 }).unwrap();
            plain.push((page, age));
        }
        let (page, ages, mut visited) = (below(14), below(age + 1)..below(age + 2), Vec::new());
        let mut take = |at: PageRef| {
            visited.push(plain[to_usize(at.address)]);
            Ok(())
        };
        index.visit(page, ages.clone(), &mut take).unwrap();
        assert!(plain.iter().filter(|item| item.0 == page && ages.contains(&item.1)).eq(&visited));
    }
}

#[test]
fn a_time_resolves_to_one_state_or_is_refused() {
    let locate = |minutes: &[i64], wanted: i64| {
        let point = |(minute, entry)| UndoPoint { entry, time: minute * 60_000 };
        let points: Vec<_> = minutes.iter().copied().zip(0..).map(point).collect();
        let mut search = TimeSearch::new(wanted * 60_000, 6_000_000, points[points.len() - 1]);
        points.windows(2).rev().for_each(|pair| search.take(pair[0], pair[1], None));
        search.finish(points[0]).map_or_else(|error| error.to_string(), |point| point.to_string())
    };
    for (minutes, wanted, expected) in [
        (&[10, 20, 20, 30], 20, "entry 2"),
        (&[10, 20, 20, 30], 31, "entry 3"),
        (&[10, 20, 20, 30], 9, "begins after entry 0"),
        (&[10, 40, 20, 50], 15, "entry 0"),
        (&[10, 40, 20, 50], 30, "occurred twice"),
        (&[40, 20, 25, 50], 30, "occurred twice"),
        (&[10, 40, 20, 50], 45, "begins with --before 2 and ends with --before 3"),
        (&[10, 40, 20, 50], 55, "entry 3 ("),
        (&[10, 40, -90_000, 50], 30, "entry 0 ("),
        (&[10, 40, -90_000, -89_000], 30, "entry 0 ("),
        (&[10, 40, -90_000, 50], 45, "is unclear"),
        (&[10, 9000, 20, 50], 30, "entry 2 ("),
        (&[10, 9000, 20, 50], 15, "in the future"),
    ] {
        let output = locate(minutes, wanted);
        assert!(output.contains(expected), "{wanted} in {minutes:?}: {output}");
    }
}

#[test]
fn prepared_pages_give_the_same_undo_log_as_decoded_entries() {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Random::new(7));
    let mut fixture = UndoFixture::new(dir.path());
    for _ in 0..20 {
        fixture.run_any(&mut random, STATEMENTS);
    }
    assert_eq!(fixture.exact_states(), fixture.states.len(), "as drafted");
    // After a restart there is no draft with prepared pages, so each entry is decoded.
    let mut fixture = fixture.restart();
    assert_eq!(fixture.exact_states(), fixture.states.len(), "as decoded");
}
