//! Tests that a virtual database behaves like the file that it was made from. Other tests also use
//! `MemoryState` from here.

use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use std::{fs, io};

use rusqlite::Connection;

use super::{TempCopy, VirtualDatabase, pages_at, relate};
use crate::common::util::streams;
use crate::engine::check::{inventory, load, rehearse};
use crate::engine::export::pages::{Journal, Pages};
use crate::engine::export::{copy, snapshot};
use crate::engine::run::fault::{Fault, FaultKind, PageCorruption};
use crate::engine::state_pages::StatePages;
use crate::replication::raft::EntryId;

/// An in-memory copy of the pages of a file.
pub(crate) struct MemoryState {
    pages: Vec<Vec<u8>>,
    pub(crate) reads: AtomicU32,
    /// The page that cannot be read, or 0.
    lost: AtomicU32,
}

impl MemoryState {
    pub(crate) fn from_file(path: &Path) -> Arc<Self> {
        let page_bytes = inventory::form(path).unwrap().page_bytes as usize;
        let pages = fs::read(path).unwrap().chunks(page_bytes).map(Vec::from).collect();
        Arc::new(Self { pages, reads: 0.into(), lost: 0.into() })
    }

    pub(crate) fn shared(self: &Arc<Self>) -> Arc<dyn StatePages> {
        Arc::<Self>::clone(self)
    }

    pub(crate) fn changed(&self, other: &Self) -> impl Iterator<Item = u32> {
        let pairs = self.pages.iter().zip(&other.pages).zip(1..);
        pairs.filter_map(|((page, other), number)| (page != other).then_some(number))
    }

    pub(crate) fn related(states: [&Arc<Self>; 2]) -> [VirtualDatabase; 2] {
        let both = states.map(|state| VirtualDatabase::read_only(state.shared()));
        relate(both.each_ref().map(VirtualDatabase::path), states[0].changed(states[1]));
        both
    }
}

impl StatePages for MemoryState {
    fn page_bytes(&self) -> u32 {
        self.pages[0].len().try_into().unwrap()
    }

    fn pages(&self) -> u32 {
        self.pages.len().try_into().unwrap()
    }

    fn read(&self, number: u32, into: &mut [u8]) -> io::Result<()> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        if number == self.lost.load(Ordering::Relaxed) {
            return Err(PageCorruption::Unknown("the segment".into()).into());
        }
        into.copy_from_slice(&self.pages[number as usize - 1]);
        Ok(())
    }
}

fn sample(file: &Path) -> Arc<MemoryState> {
    let sql = "PRAGMA synchronous=OFF; PRAGMA auto_vacuum=FULL; PRAGMA journal_mode=WAL;
        CREATE TABLE t(a); INSERT INTO t VALUES(1), (randomblob(50000))";
    Connection::open(file).unwrap().execute_batch(sql).unwrap();
    MemoryState::from_file(file)
}

fn exported(path: &Path) -> io::Result<Vec<u8>> {
    let limits = snapshot::Limits { wal_bytes_max: 0, age_max: Duration::MAX, free_bytes_min: 0 };
    let snapshots = snapshot::OpenSnapshots::new(limits);
    let snapshot = snapshot::connect(path).unwrap().pin(EntryId::default(), &snapshots).unwrap();
    let mut bytes = Vec::new();
    io::copy(&mut Pages::new(snapshot, Journal::Wal)?, &mut bytes)?;
    Ok(bytes)
}

#[test]
fn a_virtual_database_reads_like_its_file_and_only_a_copy_is_writable() {
    let dir = tempfile::tempdir().unwrap();
    let [file, other] = ["file", "other"].map(|name| dir.path().join(name));
    let database = VirtualDatabase::read_only(sample(&file));
    let path = database.path();
    assert_eq!(inventory::form(path).unwrap(), inventory::form(&file).unwrap());
    assert_eq!(inventory::elements(path).unwrap(), inventory::elements(&file).unwrap());
    assert!(Connection::open(path).unwrap().execute_batch("DELETE FROM t").is_err());

    let temp_copy = TempCopy::new(path, &other).unwrap();
    for sql in ["DELETE FROM t WHERE a <> 1", "INSERT INTO t VALUES(2), (zeroblob(6000000))"] {
        rehearse::rehearse_on_copy(&mut sql.as_bytes(), temp_copy.path()).unwrap();
    }
    copy::vacuum_into(temp_copy.path(), &other, || true).unwrap();
    for changed in [temp_copy.path(), &other] {
        let sql = "SELECT group_concat(iif(typeof(a) = 'blob', length(a), a)) FROM t";
        let rows: String =
            load::open_untrusted(changed).unwrap().query_row(sql, [], |row| row.get(0)).unwrap();
        assert_eq!(rows, "1,2,6000000");
    }
    assert_eq!(exported(path).unwrap(), fs::read(&file).unwrap());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);

    let (open, path) = (load::open_untrusted(path).unwrap(), path.to_owned());
    drop((database, temp_copy));
    assert_eq!(open.query_row("SELECT count(*) FROM t", [], |row| row.get(0)), Ok(2));
    assert!(pages_at(&path).is_none() && Connection::open(&path).is_err());
}

#[test]
fn an_unreadable_page_is_an_io_error_with_its_reason() {
    let dir = tempfile::tempdir().unwrap();
    let state = sample(&dir.path().join("file"));
    state.lost.store(state.pages(), Ordering::Relaxed);
    let database = VirtualDatabase::read_only(state);
    let connection = load::open_untrusted(database.path()).unwrap();
    assert!(database.failure().is_none());
    let error = connection.execute_batch("SELECT max(hex(a)) FROM t").unwrap_err();
    let others = [database.failure().unwrap(), exported(database.path()).unwrap_err()];
    for fault in others.iter().map(Fault::unreadable).chain([Fault::from_sqlite(&error)]) {
        assert_eq!(fault.kind, FaultKind::InputOutput);
        assert!(fault.message.contains("the segment"), "{fault}");
    }
}

#[test]
fn an_incomplete_rollback_fails_a_dry_run_as_damage() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    let sql = "PRAGMA synchronous=OFF; CREATE TABLE t AS SELECT zeroblob(20000000) a";
    Connection::open(&file).unwrap().execute_batch(sql).unwrap();
    let database = VirtualDatabase::writable(MemoryState::from_file(&file), dir.path());
    // The padding keeps the script reader from reading ahead to the step that truncates the files.
    let update = format!("UPDATE t SET a = randomblob(20000000);{}", " ".repeat(1 << 20));
    let cut_spilled_files = streams::from_fn(|_: &mut [u8]| {
        for link in fs::read_dir("/proc/self/fd")?.flatten().map(|entry| entry.path()) {
            if fs::read_link(&link).is_ok_and(|to| to.starts_with(dir.path())) {
                fs::File::options().write(true).open(link)?.set_len(1 << 20)?;
            }
        }
        Ok(0)
    });
    let mut script = update.as_bytes().chain(cut_spilled_files).chain(&b"nonsense;"[..]);
    let error = rehearse::rehearse_on_copy(&mut script, database.path()).unwrap_err();
    assert!(error.to_string().contains("damaged a temporary file"), "{error}");
}
