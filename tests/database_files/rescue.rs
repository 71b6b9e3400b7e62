//! Tests `rescue`, which combines a stopped node's database and Raft log into one SQLite file. The
//! logs have entries of all kinds, including some that cannot be applied.
//!
//! The logs are built by hand so that they can include legacy and uncommitted entries. The tests of
//! the client rescue real nodes.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use quorlite::node::{Rescued, rescue};
use quorlite::replication::command::{Batch, Command, Stamp, Statement, Work};
use quorlite::replication::raft::{EntryId, EntryKind, HardState};
use quorlite::replication::storage::bodies::Bodies;
use quorlite::replication::storage::{Entry, Log, Options};
use rusqlite::Connection;
use tempfile::TempDir;

use crate::database_files::support::temp_dir;

/// A hand-built data directory with no applied entries.
struct Directory {
    home: TempDir,
    log: Log,
}

impl Directory {
    fn new() -> Self {
        let home = temp_dir();
        let options = Options { segment_bytes: 4 << 10, ..Options::default() };
        let (mut log, _) = Log::open(&home.path().join("node/raft"), options).expect("it opens");
        log.set_hard_state(&HardState { term: 1, vote: None });
        Self { home, log }
    }

    fn path(&self) -> PathBuf {
        self.home.path().join("node")
    }

    fn file(&self) -> PathBuf {
        self.home.path().join("all.db")
    }

    fn append(&mut self, kind: EntryKind, body: &[u8]) {
        let id = EntryId { term: 1, index: self.log.last().index + 1 };
        self.log.append(&Entry { id, kind, body: body.into() });
        self.log.sync().expect("the disk works");
    }

    fn append_work(&mut self, work: Work) {
        self.append_request(work, "");
    }

    /// Appends a command that carries the raw request text.
    fn append_request(&mut self, work: Work, request: &str) {
        let stamp = Stamp { unix_milliseconds: 1, ..Stamp::default() };
        self.append(EntryKind::Command, &Command { stamp, work }.encode(request.as_bytes()));
    }

    fn append_sql(&mut self, sql: &str) {
        let statements = vec![Statement::plain(sql)];
        let batch = Batch { statements, ..Batch::default() };
        self.append_request(Work::Batch(batch), &serde_json::json!([sql]).to_string());
    }

    /// Stores a detached body (the payload of an entry that is kept outside the log), and returns
    /// its SHA-256.
    fn store_body(&self, bytes: &[u8]) -> String {
        let bodies = Bodies::open(&self.path().join("bodies")).expect("it opens");
        let mut staging = bodies.stage().expect("a file can be made");
        staging.write_all(bytes).expect("it can be written");
        staging.finish().expect("it can be synced").sha256
    }

    fn rescue(&self) -> Result<Rescued, String> {
        rescue(&self.path(), &self.file()).map_err(|error| error.to_string())
    }

    fn rows(&self) -> Vec<i64> {
        let file = Connection::open(self.file()).expect("it is a database");
        let mut rows = file.prepare("SELECT a FROM t ORDER BY a").expect("the table is there");
        let rows = rows.query_map([], |row| row.get(0)).expect("it can be read");
        rows.map(|row| row.expect("a number")).collect()
    }

    /// Every file of the data directory, with its bytes.
    fn files(&self) -> Vec<(PathBuf, Vec<u8>)> {
        files(&self.path())
    }

    /// Lists the parent of the data directory.
    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.home.path()).expect("it is there");
        let name =
            |entry: std::io::Result<fs::DirEntry>| entry.expect("it can be read").file_name();
        let mut names: Vec<String> =
            entries.map(|entry| name(entry).to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }
}

fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut contents = Vec::new();
    for entry in fs::read_dir(dir).expect("it is there") {
        let path = entry.expect("it can be read").path();
        if path.is_dir() {
            contents.extend(files(&path));
        } else {
            let bytes = fs::read(&path).expect("it can be read");
            contents.push((path, bytes));
        }
    }
    contents.sort();
    contents
}

#[test]
fn entries_of_all_kinds_are_applied_and_nothing_else_changes() {
    let mut directory = Directory::new();
    directory.append_sql("CREATE TABLE old(a)");
    let loaded = directory.home.path().join("loaded");
    let source = Connection::open(&loaded).expect("a database can be made");
    source.execute_batch("CREATE TABLE t(a); INSERT INTO t VALUES(1)").expect("good SQL");
    drop(source);
    let sha256 = directory.store_body(&fs::read(&loaded).expect("it is there"));
    fs::remove_file(&loaded).expect("it can be removed");
    directory.append_work(Work::Load { sha256: sha256.clone(), only_if_empty: true });
    directory.append_work(Work::Load { sha256, only_if_empty: false });
    directory.append(EntryKind::Membership, b"{}");
    directory.append(EntryKind::Noop, b"");
    directory.append_sql("INSERT INTO t VALUES(2)");
    directory.append_work(Work::Read);
    directory.append_sql("INSERT INTO nowhere VALUES(3)");
    let sha256 = directory.store_body(b"INSERT INTO t VALUES(4);\nINSERT INTO t VALUES(5);\n");
    directory.append_work(Work::Script { sha256 });
    let before = directory.files();

    let rescued = directory.rescue().expect("it can be rescued");
    assert!(rescued.is_whole, "{}", rescued.text);
    assert!(rescued.text.contains("as of entry 9 of its log"), "{}", rescued.text);
    assert_eq!(directory.rows(), [1, 2, 4, 5]);
    assert!(directory.files() == before, "the data directory was changed");
    assert_eq!(directory.names(), ["all.db", "node"]);
    assert!(directory.rescue().err().expect("a refusal").contains("exists already"));
}

#[test]
fn entries_before_one_that_cannot_be_applied_are_rescued() {
    let mut directory = Directory::new();
    directory.append_sql("CREATE TABLE t(a)");
    directory.append_sql("INSERT INTO t VALUES(1)");
    let sha256 = "0".repeat(64);
    directory.append_work(Work::Script { sha256 });
    directory.append_sql("INSERT INTO t VALUES(2)");
    let rescued = directory.rescue().expect("a part can be rescued");
    assert!(!rescued.is_whole);
    assert!(rescued.text.contains("Entry 3 cannot be applied"), "{}", rescued.text);
    assert_eq!(directory.rows(), [1]);
}

#[test]
fn entries_before_damage_in_the_log_are_rescued() {
    let mut directory = Directory::new();
    directory.append_sql("CREATE TABLE t(a)");
    for number in 0..200 {
        directory.append_sql(&format!("INSERT INTO t VALUES({number})"));
    }
    let logs = files(&directory.path().join("raft"));
    assert!(logs.len() > 3, "{} segments", logs.len());
    // Flip bits in the bodies of entries, because a flipped bit in a header loses no data.
    let text_in =
        |at: usize| logs[at].1.windows(6).rposition(|window| window == b"INSERT").expect("SQL");
    for (at, offset) in [(2, text_in(2)), (1, text_in(1))] {
        let (path, bytes) = &logs[at];
        let mut bytes = bytes.clone();
        bytes[offset] ^= 1;
        fs::write(path, bytes).expect("it can be written");
        let rescued = directory.rescue().expect("a part can be rescued");
        assert!(!rescued.is_whole);
        let name = path.display().to_string();
        assert!(rescued.text.contains(&name), "{name}: {}", rescued.text);
        let rows = directory.rows();
        assert!((10..190).contains(&rows.len()), "{} rows", rows.len());
        assert!(rows.iter().zip(0..).all(|(row, number)| *row == number), "{rows:?}");
        fs::remove_file(directory.file()).expect("it can be removed");
    }
}

#[test]
fn a_directory_without_node_data_is_refused() {
    let home = temp_dir();
    let file = home.path().join("all.db");
    let refusal = |directory: &Path, file: &Path| {
        rescue(directory, file).err().expect("a refusal").to_string()
    };
    assert!(refusal(&home.path().join("nowhere"), &file).contains("is not a directory"));
    let empty = home.path().join("empty");
    fs::create_dir(&empty).expect("it can be made");
    assert!(refusal(&empty, &file).contains("holds no node's data"));
    assert!(refusal(&empty, &empty.join("all.db")).contains("stays as it is"));
    assert_eq!(fs::read_dir(&empty).expect("it is there").count(), 0);
}
