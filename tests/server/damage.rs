//! Corrupts a stopped node's files. The node must either start with all acknowledged data, or
//! refuse to start and report which file is damaged and what to do.
//!
//! These are quick tests.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustix::process::Signal;
use serde_json::Value;

use crate::support::programs::client_program;
use crate::support::server::{Options, Server, run};
use crate::support::{Random, corrupt};

/// Bytes flipped in an ordinary test run, one at a time.
const FLIPS: u64 = 400;

/// Maximum size of the last log record. Damage there looks like a torn write, because no later
/// record shows that the last one was synced.
const LAST_RECORD_BYTES: usize = 160;

const ROWS: i64 = 60;

/// A copy of a stopped node's files, restored before each corruption.
struct Image {
    server: Server,
    files: BTreeMap<PathBuf, (Vec<u8>, SystemTime)>,
    /// Digest of the acknowledged data.
    digest: Value,
}

impl Image {
    /// Creates a node that checkpoints halfway through its writes.
    fn new(is_killed: bool) -> Self {
        let flags = ["-raft-snap", "100000", "-raft-snap-wal-size", "0"];
        let mut server = Options::default().flags(&flags).start();
        server.execute(&["CREATE TABLE t (id INTEGER, b)"]);
        for id in 0..ROWS {
            server.execute(&[&format!("INSERT INTO t VALUES({id}, hex(zeroblob({id})))")]);
            if id == ROWS / 2 {
                server.post_bytes("/snapshot?trailing_logs=5", b"");
            }
        }
        // This load creates a body file that recovery needs after a kill.
        let text = "INSERT INTO t VALUES(60, 'by a script');";
        assert_eq!(server.post_bytes("/db/load", text.as_bytes()).status(), 200, "a load");
        for id in ROWS + 1..ROWS + 8 {
            server.execute(&[&format!("INSERT INTO t VALUES({id}, 'after it')")]);
        }
        let digest = server.get("/db/digest").json()["digest"].clone();
        if is_killed {
            server.kill9();
        } else {
            server.terminate(Signal::TERM);
        }
        let mut files = BTreeMap::new();
        for path in all_files_in(server.directory()) {
            let bytes = std::fs::read(&path).expect("it can be read");
            let time = std::fs::metadata(&path).and_then(|metadata| metadata.modified());
            files.insert(path, (bytes, time.expect("the system keeps times")));
        }
        Self { server, files, digest }
    }

    /// Restores all files, but replaces `path` with `change`, or omits it for `None`.
    fn damage(&self, path: &Path, change: Option<&[u8]>) {
        for other in all_files_in(self.server.directory()) {
            std::fs::remove_file(other).expect("it can be removed");
        }
        for (other, (bytes, time)) in &self.files {
            std::fs::write(other, bytes).expect("it can be written");
            let file = OpenOptions::new().write(true).open(other).expect("it is there");
            file.set_modified(*time).expect("it is one's own");
        }
        match change {
            Some(bytes) => std::fs::write(path, bytes).expect("it can be written"),
            None => std::fs::remove_file(path).expect("it is there"),
        }
    }

    /// Starts the node and returns its error if it refuses. Otherwise checks the data and kills it.
    fn start(&mut self, what: &str) -> Option<String> {
        let before = self.server.log().len();
        let is_up = self.server.start_or_stall();
        let output = self.server.log()[before..].to_owned();
        assert!(!output.contains("panicked"), "{what}: {output}");
        if is_up {
            let digest = self.server.get("/db/digest").json()["digest"].clone();
            assert_eq!(digest, self.digest, "{what}: {output}");
        }
        self.server.kill9();
        (!is_up).then_some(output)
    }
}

/// Lists all files of a data directory except the lock.
fn all_files_in(directory: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(directory).expect("the folder is there") {
        let path = entry.expect("it can be read").path();
        if path.is_dir() {
            paths.extend(all_files_in(&path));
        } else if !path.ends_with("lock") {
            paths.push(path);
        }
    }
    paths.sort();
    paths
}

/// Asserts that the output identifies the damaged file or its directory, and suggests a remedy.
fn assert_explains(output: &str, path: &Path, what: &str) {
    let file_name = path.file_name().expect("it is a file").to_string_lossy();
    let is_clear = output.contains(&*file_name)
        || output.contains(&*path.to_string_lossy())
        || output.contains(&*path.parent().expect("it is in a folder").to_string_lossy());
    let is_helpful =
        ["restore", "start with an empty", "join"].iter().any(|word| output.contains(word));
    assert!(is_clear && is_helpful, "{what}: {output}");
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_flipped_byte_in_log_or_metadata_is_detected_or_harmless() {
    let mut random = Random(9);
    for is_killed in [true, false] {
        let mut image = Image::new(is_killed);
        let paths: Vec<PathBuf> = image.files.keys().cloned().collect();
        let names: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
        for needed in ["identity", "mark", ".log", "sums"] {
            let is_there = names.iter().any(|name| name.ends_with(needed));
            assert!(is_there, "no {needed} among {names:?}");
        }
        let mut noticed = 0;
        for turn in 0..FLIPS / 2 {
            let path = &paths[usize::try_from(turn).expect("small") % paths.len()];
            // Startup does not detect damaged pages in the main file. A scrub does.
            let name = path.to_string_lossy();
            if name.ends_with(".sqlite") || name.ends_with("-shm") {
                continue;
            }
            let mut bytes = image.files[path].0.clone();
            let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1);
            let is_log = name.ends_with(".log");
            let used = if is_log { used.saturating_sub(LAST_RECORD_BYTES) } else { used };
            if used == 0 {
                continue;
            }
            let at = usize::try_from(random.below(used as u64)).expect("in memory");
            bytes[at] ^= 1 << random.below(8);
            let what = format!("byte {at} of {name}");
            image.damage(path, Some(&bytes));
            let before = image.server.log().len();
            if let Some(output) = image.start(&what) {
                assert_explains(&output, path, &what);
            }
            noticed += usize::from(image.server.log()[before..].contains("damaged"));
        }
        assert!(noticed > 10, "only {noticed} flips were noticed");
    }
}

#[test]
fn a_missing_file_is_recreated_or_reported() {
    for is_killed in [true, false] {
        let mut image = Image::new(is_killed);
        let paths: Vec<PathBuf> = image.files.keys().cloned().collect();
        for path in paths {
            let name = path.to_string_lossy().into_owned();
            // A missing body is fetched again.
            let is_in_db_or_raft = name.contains("/db/") || name.contains("/raft/");
            let is_kept = name.ends_with("-shm") || name.ends_with("-wal");
            if !is_in_db_or_raft || is_kept {
                continue;
            }
            image.damage(&path, None);
            // After an orderly stop, the database has every write.
            if !is_killed && (name.ends_with(".log") || name.contains("/stopped-")) {
                assert_eq!(image.start(&name), None);
                continue;
            }
            if name.contains("/member-")
                || ["sums", "mark", "mark.spare", "watermark"]
                    .iter()
                    .any(|other| name.ends_with(other))
            {
                assert_eq!(image.start(&name), None);
                assert!(path.exists(), "{name} is there again");
                continue;
            }
            let output = image.start(&name).unwrap_or_else(|| panic!("it starts without {name}"));
            assert_explains(&output, &path, &name);
            // Start again to check that the failed start changed nothing.
            assert!(image.start(&name).is_some(), "it starts without {name}");
        }
    }
}

#[test]
fn a_database_without_its_log_does_not_start_as_a_new_node() {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE t (id INTEGER)"]);
    server.kill9();
    std::fs::remove_dir_all(server.directory().join("raft")).expect("it is there");
    for _ in 0..2 {
        assert!(!server.start_or_exit(), "it starts without its log");
        server.await_line("holds no log");
    }
}

/// Returns a killed node with 20 rows before its checkpoint and 10 after it. The log holds all of
/// them.
fn killed_after_a_checkpoint() -> Server {
    let mut server = Options::default().flags(&["-raft-snap-int", "1h"]).start();
    server.execute(&["CREATE TABLE t (v)"]);
    for number in 0..30 {
        server.execute(&[&format!("INSERT INTO t VALUES('row {number}.')")]);
        if number == 19 {
            assert_eq!(server.post_bytes("/snapshot", b"").status(), 200, "a checkpoint");
        }
    }
    server.kill9();
    corrupt::lose_wal_states(server.directory());
    server
}

#[test]
fn a_damaged_record_before_the_checkpoint_loses_no_data() {
    let mut server = killed_after_a_checkpoint();
    let path = corrupt::last_segment_in(server.directory());
    assert!(corrupt::flip_text(&path, "row 15.") > 0);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[..512].fill(0);
    std::fs::write(&path, bytes).unwrap();

    let file = server.temp_dir().join("rescued.db");
    let paths = [server.directory(), &file].map(|path| path.to_str().unwrap());
    let (status, _, output) = run(&["rescue", paths[0], paths[1]]);
    assert_eq!(status, Some(0), "{output}");
    let rescued = rusqlite::Connection::open(&file).unwrap();
    assert_eq!(rescued.query_row("SELECT count(*) FROM t", [], |row| row.get(0)), Ok(30));
    for _ in 0..2 {
        server.start();
        assert_eq!(server.value("SELECT count(*) FROM t"), 30);
        server.kill9();
    }
    assert_eq!(server.log().matches("no entry after the checkpoint is lost").count(), 1);
}

#[test]
fn a_single_node_that_lost_an_entry_stops_and_its_advice_rescues_the_rest() {
    let mut server = killed_after_a_checkpoint();
    assert!(corrupt::flip_text(&corrupt::last_segment_in(server.directory()), "row 25.") > 0);
    for _ in 0..2 {
        assert!(!server.start_or_exit(), "it starts without an acknowledged write");
    }
    let (log, file) = (server.log(), server.temp_dir().join("rescued.db"));
    let advice = log.lines().rfind(|line| line.contains("is damaged at byte")).unwrap();
    let advice = advice.replace("rescued.db", file.to_str().unwrap());
    let commands: Vec<Vec<&str>> =
        advice.split('`').skip(1).step_by(2).map(|words| words.split(' ').collect()).collect();
    assert_eq!(run(&commands[0][1..]).0, Some(3), "{advice}");
    assert_eq!(run(&commands[1][1..]).0, Some(0), "{advice}");
    server.start();
    let mut client = std::process::Command::new(client_program());
    client.args(["-H", "127.0.0.1", "-p", &server.http().port().to_string()]);
    let restored = client.args(&commands[2][1..]).output().unwrap();
    assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
    assert_eq!(server.value("SELECT count(*) FROM t"), 25);
}

#[test]
fn a_damaged_page_is_reported_with_the_file_name() {
    let mut server = Server::fresh();
    // Page 1 has a spare copy, so the schema is made long enough to continue in page 3.
    server.execute(&[&format!("CREATE TABLE t (id INTEGER /* {} */)", "x".repeat(8000))]);
    server.restart();
    server.terminate(Signal::TERM);
    let path = server.directory().join("db/database-1.sqlite");
    let before =
        std::fs::metadata(&path).and_then(|metadata| metadata.modified()).expect("it is there");
    let mut bytes = std::fs::read(&path).expect("it is there");
    bytes[100] = 0xff;
    bytes[2 * 4096 + 100] = 0xff;
    std::fs::write(&path, bytes).expect("it can be written");
    let file = OpenOptions::new().write(true).open(&path).expect("it opens");
    file.set_modified(before).expect("it is one's own");
    assert!(!server.start_or_exit(), "it starts on a damaged schema");
    let log = server.log();
    assert!(log.contains("database-1.sqlite: the database file is damaged"), "{log}");
    assert_explains(&log, &path, "a damaged page");
}
