//! Runs a case on a node, and judges the result of the repair by plain SQLite.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::mpsc;

use rusqlite::Connection;
use rusqlite::backup::Progress;
use rusqlite::hooks::Action;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::case::{Case, Repair, Request, Statement, apply};
use super::state::{Rows, State};
use crate::client::program::{RunOutput, quorlite};
use crate::promises::terminal::enter;
use crate::support::database;
use crate::support::server::Server;

const CONFLICTS_REMAIN: i32 = 14;

/// A node that runs one case after another.
pub(super) struct Node {
    server: Server,
    enforces_foreign_keys: bool,
}

/// A case whose writes have run on the node.
pub(super) struct Trial<'t> {
    server: &'t Server,
    case: &'t Case,
    directory: TempDir,
    entry: String,
    before_mistake: State,
    before_repair: State,
    /// The replay of the acknowledged later writes without the mistake.
    replay: State,
    /// False if one of those writes fails without the mistake, so that no result is the right one.
    replay_is_truth: bool,
    pub(super) has_run_all_writes: bool,
    /// The table and row id of each row that was updated in place.
    updated_rows: BTreeSet<(String, i64)>,
}

pub(super) enum Outcome {
    Repaired,
    /// The commands that the refusal suggests.
    Refused(Vec<String>),
}

pub(super) struct Failure {
    pub(super) kind: &'static str,
    details: String,
}

impl Node {
    pub(super) fn start() -> Self {
        Self { server: Server::fresh(), enforces_foreign_keys: false }
    }

    /// Replaces the node's database and sends the writes. Returns `None` if the setup fails, or if
    /// the mistake fails or changes nothing.
    pub(super) fn prepare<'t>(&'t mut self, case: &'t Case) -> Option<Trial<'t>> {
        let (replay, mut twin) = (in_memory(case)?, in_memory(case)?);
        let before_mistake = State::read(&replay, &case.invariants);
        let (sender, updates) = mpsc::channel();
        let record = move |action, _: &str, table: &str, row| {
            if action == Action::SQLITE_UPDATE {
                sender.send((table.to_owned(), row)).ok();
            }
        };
        twin.update_hook(Some(record)).unwrap();
        if !apply(&twin, &case.mistake)
            || State::read(&twin, &[]).differences(&before_mistake).is_empty()
        {
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let backup = directory.path().join("backup.db");
        replay.backup("main", &backup, None::<fn(Progress)>).unwrap();
        self.load(&std::fs::read(backup).unwrap(), case.enforces_foreign_keys);

        let (entry, _) = self.send(&case.mistake).expect("plain SQLite has accepted the mistake");
        let (mut replay_is_truth, mut has_run_all_writes) = (true, true);
        for request in &case.later {
            has_run_all_writes &= apply(&twin, request);
            if let Some((_, acknowledged)) = self.send(request) {
                replay_is_truth &= apply(&replay, &acknowledged);
            }
        }
        let before_repair = State::read(&download(&self.server, &directory), &case.invariants);
        let differences = before_repair.differences(&State::read(&twin, &[]));
        assert!(differences.is_empty(), "the node differs from SQLite: {differences:#?}\n{case}");
        Some(Trial {
            server: &self.server,
            case,
            directory,
            entry,
            before_mistake,
            before_repair,
            replay: State::read(&replay, &case.invariants),
            replay_is_truth,
            has_run_all_writes,
            updated_rows: updates.try_iter().collect(),
        })
    }

    fn load(&mut self, file: &[u8], enforces_foreign_keys: bool) {
        if self.enforces_foreign_keys != enforces_foreign_keys {
            let value = enforces_foreign_keys.to_string();
            quorlite(&self.server, &["settings", "set", "fk", &value]).run().expect();
            self.enforces_foreign_keys = enforces_foreign_keys;
        }
        let headers = [("Content-Type", "application/octet-stream")];
        let reply = self.server.request("POST", "/db/load", &headers, file);
        assert_eq!(reply.status(), 200, "{}", reply.text());
    }

    /// Returns the entry and the request with the ids that the node has chosen, unless it fails.
    fn send(&self, request: &[Statement]) -> Option<(String, Request)> {
        let body = request.iter().map(|statement| {
            let sql = json!(statement.with_id("NULL").sql);
            [sql].into_iter().chain(statement.parameters.clone()).collect::<Value>()
        });
        let transaction = if request.len() > 1 { "&transaction" } else { "" };
        let target = format!("/db/execute?raft_index{transaction}");
        let reply = self.server.post(&target, &body.collect());
        if !reply.is_success() {
            return None;
        }
        let reply = reply.json();
        let acknowledged = request.iter().enumerate().map(|(at, statement)| {
            statement.with_id(&reply["results"][at]["last_insert_id"].to_string())
        });
        Some((reply["raft_index"].to_string(), acknowledged.collect()))
    }
}

fn in_memory(case: &Case) -> Option<Connection> {
    let database = Connection::open_in_memory().unwrap();
    case.set_up(&database).ok().map(|()| database)
}

fn download(server: &Server, directory: &TempDir) -> Connection {
    let reply = server.get("/db/backup?fmt=delete");
    assert_eq!(reply.status(), 200, "{}", reply.text());
    let path = directory.path().join("node.db");
    std::fs::write(&path, &reply.body).unwrap();
    database::open(&path)
}

impl Trial<'_> {
    /// Returns a copy of the node's database.
    pub(super) fn database(&self) -> Connection {
        download(self.server, &self.directory)
    }

    /// Runs the repair without options, which must give the right result or change nothing.
    pub(super) fn repair(&self) -> Result<Outcome, Failure> {
        let arguments = self.case.arguments(&self.entry, "backup.db").join(" ");
        let (output, state) = self.run(&format!("quorlite {arguments}"));
        let check = |kind, lines| Failure::if_any(kind, lines, &output);
        if output.status == Some(0) {
            check("a wrong result", self.wrong_rows(&state))?;
            check("an inconsistent result", self.inconsistencies(&state))?;
            return Ok(Outcome::Repaired);
        }
        if output.status != Some(1) {
            return Err(Failure::new("an unexpected status", &[], &output));
        }
        if state != self.before_repair {
            let changes = state.differences(&self.before_repair);
            return Err(Failure::new("a refusal with changes", &changes, &output));
        }
        let is_command =
            |line: &&str| line.starts_with(' ') && line.trim_start().starts_with("quorlite ");
        if !output.stderr.lines().last().is_some_and(|line| is_command(&line)) {
            return Err(Failure::new("a refusal that ends without a command", &[], &output));
        }
        let commands = output.stderr.lines().filter(is_command);
        Ok(Outcome::Refused(commands.map(|line| line.trim().to_owned()).collect()))
    }

    /// Runs a command that a refusal has suggested, which must work and violate no constraint.
    pub(super) fn follow(&self, command: &str) -> Result<(), Failure> {
        let (output, state) = self.run(command);
        let sources = [&self.before_mistake, &self.before_repair, &self.replay];
        let faults = state.inconsistencies(&sources, &self.before_repair);
        Failure::if_any("an inconsistent result of a suggested command", faults, &output)?;
        let status = if command.contains("--conflicts") { CONFLICTS_REMAIN } else { 0 };
        if output.status == Some(status) {
            return Ok(());
        }
        Err(Failure::new("an unexpected status of a suggested command", &[command.into()], &output))
    }

    fn run(&self, command: &str) -> (RunOutput, State) {
        let line = format!("cd '{}' && {command}", self.directory.path().display());
        let output = enter(self.server, &line);
        (output, State::read(&self.database(), &self.case.invariants))
    }

    fn wrong_rows(&self, state: &State) -> Vec<String> {
        let Repair::Restore { tables, only_missing, .. } = &self.case.repair else {
            return if self.replay_is_truth { state.differences(&self.replay) } else { Vec::new() };
        };
        let mut expected = self.before_repair.clone();
        for table in tables {
            let present = expected.tables.remove(table).filter(|_| *only_missing);
            let mut rows = self.before_mistake.tables.get(table).cloned().unwrap_or_default();
            if *only_missing {
                self.omit_updated_rows(table, &mut rows, state);
            }
            rows.extend(present.unwrap_or_default());
            expected.tables.insert(table.clone(), rows);
        }
        // The only change of schema in these cases is a dropped table.
        let is_restored = |table: &String| expected.tables.contains_key(table);
        if self.before_mistake.tables.keys().all(is_restored) {
            expected.definitions.clone_from(&self.before_mistake.definitions);
        }
        // The invariants and the integrity check judge the full-text indexes.
        for index in &state.full_text_tables {
            expected
                .tables
                .extend(state.tables.get(index).map(|rows| (index.clone(), rows.clone())));
        }
        state.differences(&expected)
    }

    /// In a table without a key, the old version of an updated row may or may not count as missing.
    fn omit_updated_rows(&self, table: &str, old_rows: &mut Rows, state: &State) {
        let Some(restored) = state.tables.get(table) else { return };
        let mut allowed = self.updated_rows.iter().filter(|(name, _)| name == table);
        old_rows.retain(|key, row| {
            let has_key = !row.contains("(copy ");
            has_key || restored.contains_key(key) || allowed.next().is_none()
        });
    }

    fn inconsistencies(&self, state: &State) -> Vec<String> {
        let (old, present) = (&self.before_mistake, &self.before_repair);
        if matches!(self.case.repair, Repair::Restore { .. }) {
            let mut lines = state.inconsistencies(&[old, present], present);
            if let [Some(old), Some(present), Some(broken)] =
                [old, present, state].map(|state| state.broken_invariants.as_ref())
            {
                lines.extend(&(broken - old) - present);
            }
            return lines;
        }
        if !self.replay_is_truth {
            return state.inconsistencies(&[old, present, &self.replay], present);
        }
        [present, &self.replay].map(|floor| state.inconsistencies(&[&self.replay], floor)).concat()
    }
}

impl Failure {
    fn new(kind: &'static str, lines: &[String], output: &RunOutput) -> Self {
        let RunOutput { status, stdout, stderr } = output;
        Self {
            kind,
            details: format!("{}\nstatus {status:?}:\n{stdout}{stderr}", lines.join("\n")),
        }
    }

    fn if_any(kind: &'static str, mut lines: Vec<String>, output: &RunOutput) -> Result<(), Self> {
        lines.dedup();
        if lines.is_empty() { Ok(()) } else { Err(Self::new(kind, &lines, output)) }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:\n{}", self.kind, self.details)
    }
}
