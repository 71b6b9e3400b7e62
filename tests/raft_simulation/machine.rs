//! The replicated state machine of the Raft simulation, which stands in for the database: a map of
//! registers, and a digest of all applied entries.

use std::collections::BTreeMap;

use super::super::configuration::Configuration;
use super::super::history::{LeadershipId, Leaderships, NO_ID};
use super::super::message::Content;
use super::super::types::{EntryId, Term};
use super::ancestry::Serial;
use super::linear::{Answer, Call};
use super::random::chain;

/// A client's write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Command {
    /// The id of the client's call.
    pub(super) call_id: u64,
    pub(super) key: u64,
    pub(super) call: Call,
    /// The detached body (a large payload that is sent separately from the entry) that the command
    /// refers to, if any.
    pub(super) body: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) term: Term,
    pub(super) content: Content,
    pub(super) command: Option<Command>,
    /// In a no-op entry, the random id of the leadership that the entry begins.
    pub(super) leadership: LeadershipId,
    /// Identifies the entry for the checks in `ancestry`.
    pub(super) serial: Serial,
}

impl Entry {
    pub(super) fn new(term: Term, content: Content, command: Option<Command>) -> Self {
        Self { term, content, command, leadership: NO_ID, serial: 0 }
    }

    pub(super) fn hash(&self, before: u64) -> u64 {
        let mut hash = chain(before, self.term);
        match &self.content {
            Content::Noop => hash = chain(hash, 1),
            Content::Command => hash = chain(hash, 2),
            Content::Configuration(configuration) => {
                hash = chain(hash, 3);
                for id in configuration.members().flat_map(|id| id.bytes()) {
                    hash = chain(hash, u64::from(id));
                }
                hash = chain(hash, configuration.voters().len() as u64);
            }
        }
        self.command.as_ref().map_or(hash, |command| chain(hash, command.call_id))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Machine {
    pub(super) registers: BTreeMap<u64, u64>,
    pub(super) applied: EntryId,
    pub(super) digest: u64,
    /// The configuration at the applied index.
    pub(super) configuration: Configuration,
    pub(super) history: Leaderships,
    /// The serial number of the applied entry.
    pub(super) serial: Serial,
}

impl Machine {
    pub(super) fn apply(&mut self, id: EntryId, entry: &Entry) -> Answer {
        self.applied = id;
        self.serial = entry.serial;
        self.history.push(entry.term, entry.leadership);
        self.digest = entry.hash(chain(self.digest, id.index));
        if let Content::Configuration(configuration) = &entry.content {
            self.configuration = configuration.clone();
        }
        let Some(command) = &entry.command else { return Answer::Done };
        let answer = match command.call {
            Call::Read => Answer::Done,
            Call::Write(value) => {
                self.registers.insert(command.key, value);
                Answer::Done
            }
            Call::Cas(from, to) if self.registers.get(&command.key) == Some(&from) => {
                self.registers.insert(command.key, to);
                Answer::Done
            }
            Call::Cas(..) => Answer::Mismatch,
        };
        let value = self.registers.get(&command.key).copied().unwrap_or_default();
        self.digest = chain(self.digest, value);
        answer
    }
}
