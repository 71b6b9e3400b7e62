//! The detached bodies that entries in the log name: a restart may need them again.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use crate::db::fault::Fault;
use crate::node::bodies::Claims;
use crate::node::flaw::{Flaw, planted};
use crate::node::messages::Task;
use crate::os;
use crate::raft::Index;
use crate::storage::durable;

/// Time between two questions for a body that is not here any more.
const WANT_EVERY: Duration = Duration::from_secs(5);

/// The writer's view of the bodies.
pub(super) struct NamedBodies {
    claims: Arc<Claims>,
    /// By the index of the entry that names each; a claim each.
    named: VecDeque<(Index, String)>,
    /// Has others asked for bodies that are not here any more.
    tasks: Sender<Task>,
    wanted_at: Option<Instant>,
}

/// A file that is to become the database.
pub(super) enum UsedUp {
    /// A body, which no other entry needs.
    Body(PathBuf),
    /// A copy of one.
    Copy(PathBuf),
}

impl UsedUp {
    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Body(path) | Self::Copy(path) => path,
        }
    }
}

impl NamedBodies {
    /// `named` are those that entries of the log name, which `claims` knows of.
    pub(super) fn new(
        claims: Arc<Claims>,
        named: Vec<(Index, String)>,
        tasks: Sender<Task>,
    ) -> Self {
        Self { claims, named: named.into(), tasks, wanted_at: None }
    }

    /// All bodies of this node.
    pub(super) fn claims(&self) -> &Arc<Claims> {
        &self.claims
    }

    /// Claims a body for an entry that is to be written; false: it is not held.
    pub(super) fn claim(&self, sha256: &str) -> bool {
        self.claims.claim(sha256)
    }

    /// That entry was not written.
    pub(super) fn release(&self, sha256: &str) {
        self.claims.release(sha256);
    }

    /// Entries that are now in the log name these, which are claimed for them.
    pub(super) fn name(&mut self, named: Vec<(Index, String)>) {
        self.named.extend(named);
    }

    /// Entries up to `last` have left the log.
    pub(super) fn forget_up_to(&mut self, last: Index) {
        while let Some((_, sha256)) = self.named.pop_front_if(|(index, _)| *index <= last) {
            self.claims.release(&sha256);
        }
    }

    /// Entries from `first` on have left the log.
    pub(super) fn forget_from(&mut self, first: Index) {
        while let Some((_, sha256)) = self.named.pop_back_if(|(index, _)| *index >= first) {
            self.claims.release(&sha256);
        }
    }

    /// Lets go of bodies that other nodes have handed over, and whose entry has not come.
    pub(super) fn end_visits(&self) {
        self.claims.end_visits();
    }

    /// Where a body is; every node that holds an entry holds its body.
    /// One that is not what it was is asked for again.
    pub(super) fn path(&mut self, sha256: &str) -> Result<PathBuf, Fault> {
        let path = self.claims.path_to_use(sha256);
        if let Some(path) = path.map_err(|error| Fault::unreadable(&error))? {
            return Ok(path);
        }
        if self.wanted_at.is_none_or(|at| os::since(at) >= WANT_EVERY) {
            self.wanted_at = Some(os::now());
            // When too much else is to be done, it is asked for again.
            self.tasks.try_send(Task::FetchBody(sha256.to_owned())).ok();
        }
        Err(Fault::missing_file(sha256))
    }

    /// The same for a file that is to become the database by entry `index`. Where a later entry
    /// needs the body too, it is a copy.
    pub(super) fn use_up(&mut self, sha256: &str, index: Index) -> Result<UsedUp, Fault> {
        let path = self.path(sha256)?;
        if !self.named.iter().any(|(later, name)| *later > index && name == sha256) {
            return Ok(UsedUp::Body(path));
        }
        Claims::copy(&path).map(UsedUp::Copy).map_err(|error| Fault::unwritable(&error))
    }

    /// That file has become the database, or never will.
    pub(super) fn end_use(&self, sha256: &str, used: &UsedUp, has_become: bool) {
        let removed = match used {
            UsedUp::Copy(copy) => durable::remove(copy),
            UsedUp::Body(_) if has_become && !planted(Flaw::UsedFileStaysBody) => {
                self.claims.used_up(sha256)
            }
            UsedUp::Body(_) => Ok(()),
        };
        if let Err(error) = removed {
            os::die_of_disk(&format!("a file that has become the database stays a body: {error}"));
        }
    }
}
