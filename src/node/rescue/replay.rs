//! Applies log entries to a database in order, whether or not they are committed.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use super::scratch::Scratch;
use crate::command::{Changes, Command, Pages, Work};
use crate::db::apply::Task;
use crate::db::drafting::{PagesTask, Written};
use crate::db::fault::{Fault, FaultKind};
use crate::db::state_machine::StateMachine;
use crate::node::directory::{StartError, sentence, skipped};
use crate::raft::{EntryKind, Index};
use crate::storage::bodies::Bodies;
use crate::storage::{Entry, Log, durable};

const READ_BYTES: usize = 4 << 20;

const DIFFERS: &str = "the entry was made from a different database";

/// Why an entry was not applied.
enum Trouble {
    /// The entry can never be applied.
    Entry(String),
    /// SQLite or the disk failed.
    Fault(Fault),
}

impl From<Fault> for Trouble {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entry(text) => f.write_str(text),
            Self::Fault(fault) => fault.fmt(f),
        }
    }
}

pub(super) struct Replay<'a> {
    machine: &'a mut StateMachine,
    scratch: &'a Scratch,
    /// The node's original bodies, which are only read. `None` if the directory is missing.
    bodies: Option<Bodies>,
    skipped: BTreeSet<Index>,
}

impl<'a> Replay<'a> {
    /// Prepares a replay. Fails if `skip.json` is invalid.
    pub(super) fn new(
        directory: &Path,
        scratch: &'a Scratch,
        machine: &'a mut StateMachine,
    ) -> Result<Self, StartError> {
        let folder = directory.join("bodies");
        // `Bodies::open` would create a missing directory.
        let bodies = if folder.is_dir() { Some(Bodies::open(&folder)) } else { None };
        let bodies = bodies.transpose().map_err(sentence)?;
        let skipped = skipped::read(&directory.join("raft")).map_err(StartError)?;
        Ok(Self { machine, scratch, bodies, skipped })
    }

    /// Applies entries until one fails, and returns the reason for that failure. Returns `Err` if
    /// the problem is the output disk rather than an entry.
    pub(super) fn run(&mut self, log: &Log) -> Result<Option<String>, StartError> {
        let mut next = self.machine.applied().index + 1;
        while next <= log.last().index {
            for entry in log.entries(next, READ_BYTES).map_err(sentence)? {
                match self.apply(&entry) {
                    Ok(()) => next = entry.id.index + 1,
                    Err(Trouble::Fault(fault))
                        if fault.kind == FaultKind::DiskFull || fault.needs_restart =>
                    {
                        return Err(sentence(fault));
                    }
                    Err(trouble) => {
                        let text = format!("Entry {next} cannot be applied: {trouble}");
                        return Ok(Some(text));
                    }
                }
            }
        }
        Ok(None)
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), Trouble> {
        let id = entry.id;
        if entry.kind == EntryKind::Membership {
            let text = String::from_utf8_lossy(&entry.body).into_owned();
            self.machine.set_membership(text);
        }
        if entry.kind != EntryKind::Command {
            self.machine.skip(id, None);
            return Ok(());
        }
        let command =
            Command::decode(&entry.body).map_err(|error| Trouble::Entry(error.to_string()))?;
        let stamp = command.stamp;
        if skipped::names(&self.skipped, id.index, &command.work) {
            self.machine.skip(id, Some(stamp));
            return Ok(());
        }
        match &command.work {
            Work::Read => self.machine.skip(id, Some(stamp)),
            Work::Batch(batch) => {
                self.machine.apply(&[Task { id, stamp, batch }])?;
            }
            Work::Load { only_if_empty: true, .. } if !self.machine.is_empty()? => {
                self.machine.skip(id, Some(stamp));
            }
            Work::Load { sha256, .. } => {
                // Copy the body, because it becomes the database and gets modified.
                let copy = self.scratch.beside(sha256);
                let body = self.body(sha256)?;
                fs::copy(&body, &copy)
                    .map_err(|error| Fault::unwritable(&durable::at(&copy, &error)))?;
                // An invalid database file changes nothing, as on every node.
                let replaced = self.machine.replace(id, stamp, &copy);
                fs::remove_file(&copy).ok();
                drop(replaced?);
            }
            Work::Script { sha256 } => {
                let body = self.body(sha256)?;
                self.machine.run_script(id, stamp, &body)?;
            }
            Work::Begin { changed, pages } => {
                let begun = self.machine.begin_pages(id, stamp, (*changed, *pages))?;
                check(begun)?;
            }
            Work::Pages(pages) => {
                let mut changes = self.changes_of(entry, pages)?;
                let task = PagesTask { id, stamp, pages, changes: changes.as_mut() };
                for written in self.machine.write_pages(&mut [task])? {
                    check(written)?;
                }
            }
        }
        Ok(())
    }

    fn changes_of<'e>(
        &self,
        entry: &'e Entry,
        pages: &Pages,
    ) -> Result<Box<dyn BufRead + 'e>, Trouble> {
        Ok(match &pages.changes {
            Changes::Here(range) => Box::new(&entry.body[range.clone()]),
            Changes::InBody(sha256) => {
                let file =
                    File::open(self.body(sha256)?).map_err(|error| Fault::unreadable(&error))?;
                Box::new(BufReader::new(file))
            }
        })
    }

    /// Verifies a body's hash and returns its path.
    fn body(&self, sha256: &str) -> Result<PathBuf, Trouble> {
        let bodies = self.bodies.as_ref();
        let is_whole = bodies.is_some_and(|bodies| bodies.is_whole(sha256).unwrap_or(false));
        let path = bodies.filter(|_| is_whole).and_then(|bodies| bodies.path_of(sha256));
        path.ok_or_else(|| {
            Trouble::Entry(format!("the file bodies/{sha256} that it needs is missing or damaged"))
        })
    }
}

fn check(written: Written) -> Result<(), Trouble> {
    match written {
        Written::Done | Written::Void => Ok(()),
        Written::Differs => Err(Trouble::Entry(DIFFERS.to_owned())),
    }
}
