//! Makes each call in `calls.txt` on a node that has data, users and settings, and compares the
//! node's whole state before and after. The state is divided into parts (each table, the schema,
//! the users, each of the user's files, and so on), and exactly the parts that the call's line
//! lists must change.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::promises::terminal::{enter, output, shell};
use crate::support::hrana::Stream;
use crate::support::server::{Options, START_MAX, Server};
use crate::support::{database, eventually};

const CALLS: &str = include_str!("calls.txt");

const SET_UP: &str = "set -e; mkdir work nas usb; cd work
    quorlite execute 'CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, v);
        CREATE TABLE other(v); INSERT INTO other VALUES(1)'
    quorlite backup old.db
    echo text >app.db
    printf 'id,v\\n5000,x\\n' >rows.csv
    echo 'INSERT INTO t(v) VALUES(2);' >insert.sql
    quorlite users perms '*' all
    quorlite users add admin --perms all
    quorlite settings set past-keep 48h
    quorlite backups add --force \"file://$HOME/nas?same_disk=true\"";

/// Returns each call in a section of `calls.txt`, with the parts of the state that it should
/// change.
fn section(name: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let (_, rest) = CALLS.split_once(&format!("[{name}]\n")).unwrap();
    let lines = rest.lines().take_while(|line| !line.is_empty());
    lines.map(|line| line.split_once(" => ").unwrap_or((line, "")))
}

/// The entry points that have a call in `calls.txt`.
pub(in crate::promises) fn entry_points() -> impl Iterator<Item = String> {
    let lines = CALLS.lines().filter(|line| !line.starts_with(['#', '[']));
    let names = lines.map(|line| line.split([' ', '?']).take(2).collect::<Vec<_>>().join(" "));
    names.flat_map(|name| [name.replace("script .", "sqlite3 ."), name])
}

struct NodeInUse {
    server: Server,
    /// The user's working directory.
    work: PathBuf,
}

impl NodeInUse {
    fn start() -> Self {
        let server = Options::default().flags(&["-fk", "-node-id=1"]).start();
        enter(&server, SET_UP).expect();
        Self { work: server.temp_dir().join("work"), server }
    }

    /// Returns each part of the state by its name, as a set of lines that describe it.
    fn state(&self) -> BTreeMap<String, BTreeSet<String>> {
        let mut state = BTreeMap::<_, BTreeSet<_>>::new();
        let mut add = |part: &str, line: String| {
            state.entry(part.to_owned()).or_default().insert(line);
        };
        let copy = self.server.temp_dir().join("state.db");
        fs::write(&copy, self.server.get("/db/backup").body).unwrap();
        for line in database::contents(&copy) {
            let line = line.replace("sqlite_sequence: ", "t: ");
            add(line.split_once(": ").map_or("schema", |(table, _)| table), line.clone());
        }
        add("foreign-keys", self.server.value("PRAGMA foreign_keys").to_string());
        for path in ["/users", "/settings", "/backups/targets"] {
            let reply = self.server.get(path);
            assert_eq!(reply.status(), 200, "{path}: {}", reply.text());
            let mut settings = reply.json();
            // The disk is no setting. It is measured, a moment after each change of the targets.
            let targets = settings.get_mut("targets").and_then(Value::as_array_mut);
            for target in targets.into_iter().flatten() {
                target.as_object_mut().unwrap().remove("disk");
            }
            add(path.rsplit('/').next().unwrap(), settings.to_string());
        }
        for (id, node) in self.server.get("/nodes?nonvoters").json().as_object().unwrap() {
            add("members", format!("{id} {}", node["voter"]));
        }
        for file in fs::read_dir(&self.work).unwrap().map(Result::unwrap) {
            let name = file.file_name().into_string().unwrap();
            let stem = name.trim_start_matches('.').split('.').next().unwrap();
            let checksum = crc32c::crc32c(&fs::read(file.path()).unwrap_or_default());
            add(&format!("./{stem}"), format!("{name} {checksum}"));
        }
        state
    }

    /// Makes the call. Returns the error message if it fails.
    fn call(&self, call: &str) -> Option<String> {
        let (kind, rest) = call.split_once(' ').unwrap();
        let line = match kind {
            "quorlite" | "quorlited" => call.to_owned(),
            "shell" => format!("echo '{rest}' | quorlite --batch"),
            "script" => format!("echo '{rest}' | quorlite script -"),
            "sqlite3" => format!("quorlite sqlite3 app.db '{rest}'"),
            method => {
                let (target, body) = rest.split_once(' ').unwrap_or((rest, ""));
                let file =
                    body.strip_prefix('@').map(|name| fs::read(self.work.join(name)).unwrap());
                let reply = self.server.request(method, target, &[], &file.unwrap_or(body.into()));
                return (reply.status() >= 400).then(|| reply.text());
            }
        };
        let host = self.server.http().to_string();
        let mut command = shell(self.server.temp_dir(), &line);
        command.env("QUORLITE_PLACEHOLDER", self.work.join("app.db"));
        let result = output(command.current_dir(&self.work).env("QUORLITE_HOST", host));
        (result.status != Some(0)).then(|| format!("{result:?}"))
    }

    /// Makes the call. Returns a description of the problem if it fails, or if the parts that it
    /// changes are not exactly those in `aim`.
    fn check_call(&self, call: &str, aim: &str) -> Option<String> {
        let insert = json!(["INSERT INTO t(v) VALUES(random())"]);
        let entry = eventually("a leader takes a write", START_MAX, || {
            let reply = self.server.post("/db/execute?raft_index", &insert);
            serde_json::from_slice::<Value>(&reply.body).ok()?["raft_index"].as_u64()
        });
        let before = self.state();
        let call = call.replace("$ENTRY", &entry.to_string());
        let mut call = call.replace("$HOME", self.server.temp_dir().to_str().unwrap());
        if call.contains("$FINDING") {
            let list = if call.starts_with("DELETE") { "accepted" } else { "notes" };
            let verdict = self.server.get("/doctor").json();
            call = call.replace("$FINDING", verdict[list][0]["id"].as_str().unwrap());
        }
        if call.contains("$LABEL") {
            let list = self.server.get("/backups/targets").json();
            call = call.replace("$LABEL", list["targets"][0]["label"].as_str().unwrap());
        }
        if call.contains("$RESTORE") {
            call =
                call.replace("$RESTORE", &self.server.get("/db/undo").json()["entry"].to_string());
        }
        if call.contains("$WORK") {
            Stream::to(self.server.http()).all(&["BEGIN", "DELETE FROM t"]);
            let list = self.server.get("/ps").json();
            let open = list["work"].as_array().unwrap().iter().find(|work| work["state"] == "idle");
            call = call.replace("$WORK", open.unwrap()["id"].as_str().unwrap());
        }
        if let Some(failure) = self.call(&call) {
            return Some(format!("{call} fails: {failure}"));
        }
        let after = self.state();
        let parts = before.keys().chain(after.keys()).map(String::as_str);
        let changed: BTreeSet<_> =
            parts.filter(|name| before.get(*name) != after.get(*name)).collect();
        (changed != aim.split_whitespace().collect()).then(|| format!("{call} changes {changed:?}"))
    }

    fn check_calls(&self, calls: impl Iterator<Item = (impl AsRef<str>, &'static str)>) {
        let faults: Vec<_> =
            calls.filter_map(|(call, aim)| self.check_call(call.as_ref(), aim)).collect();
        assert!(faults.is_empty(), "{}", faults.join("\n"));
    }
}

#[test]
fn commands() {
    NodeInUse::start().check_calls(section("commands"));
}

#[test]
fn dot_commands_of_the_shell() {
    NodeInUse::start().check_calls(section("shell"));
}

#[test]
fn dot_commands_of_script() {
    NodeInUse::start().check_calls(section("script and sqlite3"));
}

#[test]
fn dot_commands_of_sqlite3() {
    let calls = section("script and sqlite3");
    NodeInUse::start()
        .check_calls(calls.map(|(call, aim)| (call.replace("script .", "sqlite3 ."), aim)));
}

#[test]
fn routes() {
    NodeInUse::start().check_calls(section("routes"));
}

#[test]
fn changes_of_members() {
    let first = NodeInUse::start();
    let join = first.server.raft().to_string();
    let _replicas = ["2", "3", "4", "5"].map(|id| {
        Options::default().flags(&["-node-id", id, "-raft-non-voter", "-join", &join]).start()
    });
    first.check_calls(section("with four replicas"));
}
