//! Runs the commands in the manual's guides that are outside `console` blocks. The tests in
//! `manual` replay those blocks.
//!
//! Other guides have their own tests: `tests/cluster/three_hosts.rs` runs the guide to a three-node
//! cluster, `tests/server/moving.rs` runs "Compatibility", and `tests/applications/test_python.py`
//! runs the programs of "Applications".

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::{Value, json};

use super::manual::run;
use super::program::quorlite_alone;
use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::cluster::logs::recover_lost_writes;
use crate::support::server::{Options, Server};
use crate::support::{corrupt, eventually};

const IDS: &str = "SELECT group_concat(id ORDER BY id) FROM t";

/// Returns the contents of the page's code blocks that are tagged with `language`.
pub(crate) fn blocks(page: &str, language: &str) -> Vec<&'static str> {
    let blocks = quorlite::manual::find(page).unwrap().text.split("\n```").skip(1).step_by(2);
    blocks.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// Runs commands that must all succeed, and returns their output.
pub(crate) fn succeed(server: &Server, typed: &str) -> String {
    let printed = run(server, &format!("set -e\n{typed}\necho the end"));
    printed.strip_suffix("the end\n").unwrap_or_else(|| panic!("{typed}\n{printed}")).to_owned()
}

/// Creates a symlink `data` to the server's data directory, because the guides use that name.
pub(crate) fn link_data_dir(server: &Server) {
    symlink(server.directory(), server.temp_dir().join("data")).unwrap();
}

/// Starts the server with the flags of `typed`, a command `quorlited FLAGS data`, but on free
/// ports.
pub(crate) fn start_as(server: &mut Server, typed: &str) {
    let words: Vec<&str> = typed.split(' ').collect();
    let ["quorlited", flags @ .., "data"] = words.as_slice() else { panic!("{typed}") };
    server.change_flags(flags);
    server.start();
}

#[test]
fn the_first_command_starts_a_node() {
    let typed = blocks("start", "sh").into_iter().find(|block| block.starts_with("quorlited "));
    let typed = typed.expect("the page starts a node");
    start_as(&mut Options::default().build(), typed);
}

/// A node that archives its log. After the backup `good.db`, row 2 was deleted by mistake and row 9
/// was added.
struct Incident {
    server: Server,
    /// The guide's `export` line, which sets the location of the archive.
    export: String,
    /// A point in time before the mistake.
    moment: String,
}

impl Incident {
    fn new() -> Self {
        let mut server = Options::default().build();
        let config = server.temp_dir().join("backup.json").display().to_string();
        let sub = json!({"dir": server.temp_dir().join("target"), "name": "db.gz"});
        let fields =
            json!({"type": "file", "sub": sub, "interval": "24h", "timestamp": true, "log": "1s"});
        fs::write(&config, fields.to_string()).unwrap();
        server.change_flags(&["-auto-backup", &config]);
        server.start();
        server.execute(&[
            "CREATE TABLE t(id INTEGER PRIMARY KEY, v)",
            "CREATE INDEX i ON t(v)",
            "INSERT INTO t VALUES (1, 'c'), (2, 'b'), (3, 'a')",
            "CREATE TABLE quiet AS SELECT 'nee' || 'dle'",
        ]);
        succeed(&server, "quorlite backups now; quorlite backup good.db");
        let moment = succeed(&server, "date -u +%FT%T.%NZ; sleep 0.01").trim().to_owned();
        server.execute(&["DELETE FROM t WHERE id = 2"]);
        succeed(&server, "QUORLITE_CALLER=me quorlite execute 'INSERT INTO t VALUES (9, ?)' later");
        succeed(&server, "quorlite backups now");
        // `tests/cluster/three_hosts.rs` runs the later blocks, which describe a total loss.
        let first = blocks("disaster", "sh")[0];
        let first = first.replace("/etc/quorlite/backup.json", &config);
        assert!(succeed(&server, &first).contains("DELETE FROM t"), "the statement is found");
        Self { server, export: first.lines().next().unwrap().to_owned(), moment }
    }

    fn entry_with(&self, text: &str) -> String {
        let history = succeed(&self.server, &format!("quorlite -q history --json --grep '{text}'"));
        serde_json::from_str::<Value>(history.lines().next().unwrap()).unwrap()["entry"].to_string()
    }

    /// Runs a command of the page `disaster`, with values for its placeholders.
    fn run_fix(&self, command: &str, entry: &str) -> String {
        let typed = command.replace("10:42", &self.moment).replace("ENTRY", entry);
        let typed = typed.replace("FILE", "good.db").replace("NAME", "t");
        succeed(&self.server, &format!("{}\nQUORLITE_CALLER=me quorlite {typed}", self.export))
    }

    fn corrupt_a_page(&mut self) {
        self.server.change_flags(&["-scrub-rate", "0"]);
        self.server.restart();
        self.server.post_bytes("/snapshot", b"");
        self.server.kill9();
        assert_eq!(corrupt::flip_text(&corrupt::database_in(self.server.directory()), "needle"), 1);
        self.server.start();
        self.server.post_bytes("/scrub?wait", b"");
        assert!(!self.server.is_ready(), "the node knows of the damage");
    }

    fn break_the_index_of_the_backup(&self) {
        let file = rusqlite::Connection::open(self.server.temp_dir().join("good.db")).unwrap();
        let change = "UPDATE sqlite_schema SET sql = 'CREATE INDEX i ON t(-id)' WHERE name = 'i'";
        file.execute_batch(&format!("PRAGMA writable_schema=ON; {change}")).unwrap();
        drop(file);
        succeed(&self.server, "rm good.db.json; quorlite restore good.db && exit; [ $? = 7 ]");
    }
}

/// Causes the incident that the guide describes as `what`, runs `command`, and checks which rows
/// exist afterwards.
fn rescue(what: &str, command: &str) {
    let mut incident = Incident::new();
    let mut entry = incident.entry_with("DELETE FROM t");
    // The backup target is in the temporary directory of the lost server, so that server must
    // outlive the command.
    let mut lost = None;
    let expected = match what {
        "your last write was wrong" => "1,3",
        "a statement was wrong" | "rows were deleted long ago" => "1,2,3,9",
        "a table went wrong long ago" => "1,2,3",
        "all data is wrong since 10:42" | "all data went wrong long ago" => "1,2,3",
        "the wrong file was restored" => {
            incident.run_fix("restore FILE", &entry);
            "1,3,9"
        }
        "a revert was wrong" => {
            incident.run_fix("revert ENTRY", &entry);
            entry = incident.entry_with("revert of entry");
            "1,3,9"
        }
        "you do not know what changed" => "1,3,9",
        "every disk is lost" | "the same, with no archived log" => {
            incident.server.kill9();
            lost = Some(std::mem::replace(&mut incident.server, Server::fresh()));
            "1,3,9"
        }
        "a single node has a bad page" => {
            incident.corrupt_a_page();
            "1,3,9"
        }
        "a backup has a corrupt index" => {
            incident.break_the_index_of_the_backup();
            "1,2,3"
        }
        _ => panic!("no test lets this happen: {what}"),
    };
    let printed = incident.run_fix(command, &entry);
    assert!(!command.starts_with("diff") || printed.contains("1 row removed: 2"), "{printed}");
    assert_eq!(incident.server.value(IDS), expected, "{what}: {printed}");
    assert_eq!(incident.server.value("SELECT * FROM quiet"), "needle", "{what}");
    drop(lost);
}

fn lose_one_of_two(command: &str) {
    let mut cluster = Cluster::start(Plan { nodes: 2, ..Plan::default() }).unwrap();
    cluster.kill9(1);
    let address = cluster.node(2).http.to_string();
    eventually("the other box takes over", CONVERGE_MAX, || {
        let ran = quorlite_alone(cluster.temp_dir(), &["-H", &address, command, "-y"]).run();
        assert!(ran.status == Some(0) || ran.stderr.contains("a majority"), "{ran:?}");
        (ran.status == Some(0)).then_some(())
    });
    let write = || cluster.try_write(2, "CREATE TABLE IF NOT EXISTS t(v)").then_some(());
    eventually("it accepts a write", CONVERGE_MAX, write);
}

#[test]
fn each_incident_is_fixed_by_its_command() {
    let page = quorlite::manual::find("disaster").unwrap().text;
    let tables = page.split("\n\n").filter(|part| part.starts_with("| What happened"));
    let rows: Vec<&str> = tables.flat_map(|table| table.lines().skip(2)).collect();
    assert!(rows.len() > 10, "the tables are read: {rows:?}");
    for row in rows {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        for command in cells[2].split('`').skip(1).step_by(2) {
            match cells[1] {
                "one of two nodes is lost" => lose_one_of_two(command),
                "a node reports `lost_writes`" => recover_lost_writes(false, command),
                what => rescue(what, command),
            }
        }
    }
}
