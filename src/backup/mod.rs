//! Automatic backups on a schedule, and automatic restore at the first start.
//!
//! A *copy* is one stored backup, and a *target* is where copies go. The `backup` thread takes
//! copies only on the leader. Scheduling and retention are pure code. The module `places` does the
//! I/O, and `archive` keeps the log between the copies.
//!
//! | file | purpose |
//! |---|---|
//! | `config` | the configuration file of `-auto-backup` |
//! | `timetable`, `schedule` | when the next backup is due |
//! | `thread`, `run`, `listing` | the thread; the steps of one backup; catalogue updates |
//! | `stage` | copying, verifying and compressing |
//! | `origin` | the database that is copied |
//! | `catalogue`, `keep` | the list of copies and their states; which ones stay |
//! | `retention`, `watch` | removing old copies; noticing that the newest one is gone |
//! | `target`, `keeper` | a place with its catalogue; the catalogue that the nodes keep |
//! | `restore` | loading a copy into a new cluster |
//! | `board`, `error` | status and metrics; why a backup fails |
//! | `released` | the interfaces of earlier releases |

mod board;
mod catalogue;
mod config;
mod error;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod keep;
mod keeper;
mod listing;
mod origin;
mod released;
mod restore;
mod retention;
mod run;
mod schedule;
mod stage;
mod target;
mod thread;
mod timetable;
mod watch;

#[cfg(test)]
#[path = "../../tests/years/mod.rs"]
mod years;

use std::io;
use std::path::Path;
use std::sync::Arc;

use serde_json::{Value, json};

pub use board::{Board, Gauges};
pub use keeper::Keeper;
#[doc(hidden)]
pub use released::{Source, Target, open_source, open_target};
pub use restore::{Installing, Restore};
#[doc(hidden)]
pub use target::{Context, Found};
pub use thread::Thread;

pub use crate::archive::Peers;
#[doc(hidden)]
pub use crate::archive::{Archive, ArchiveError, Moment, Point, Step, local_time, parse_time};
#[doc(hidden)]
pub use crate::places::{Copy, Seen};
pub use crate::stop::Stop;

use crate::archive;
use crate::node::Handle;
use config::Plan;
use run::Runner;

/// Automatic backups that are configured but not started.
pub struct Configured {
    plan: Plan,
    target: target::Target,
    context: Context,
    board: Board,
}

impl Configured {
    /// Reads the configuration. `folder` is the data directory.
    pub fn read(path: &Path, folder: &Path) -> Result<Self, String> {
        let context = Context { folder: folder.to_owned(), stop: Stop::default() };
        let (plan, target) = config::read(path, &context).map_err(|error| error.to_string())?;
        let board = Board::new(target.describe(), plan.rhythm(), plan.log.clone());
        Ok(Self { plan, target, context, board })
    }

    /// The status that the backup thread will update.
    pub fn board(&self) -> Board {
        self.board.clone()
    }

    pub(crate) const fn has_archive(&self) -> bool {
        self.plan.log.is_some()
    }

    /// The memory that an upload holds at once.
    pub(crate) fn part_bytes(&self) -> u64 {
        self.target.place.part_bytes()
    }

    /// Makes the node keep its whole log until the archive knows which part it needs.
    pub fn keep_log(&self, node: &Handle) {
        if self.has_archive() {
            node.keep_log_after(0);
        }
    }

    /// Probes the target and starts the backup thread. Fails only if the thread cannot be spawned.
    pub fn start(mut self, node: Handle, peers: Arc<dyn Peers>) -> io::Result<Thread> {
        self.target.attach(Arc::clone(&peers));
        if let Err(why) = self.target.place.probe() {
            log::warn!("automatic backups have nowhere to go yet: {why}");
            self.board.failed(&why);
        }
        let archiving = archive::start(&self.board.archive, &self.context.folder, &node, peers)?;
        let runner = Runner::new(self.plan, self.target, Box::new(node), self.context, self.board);
        thread::start(runner, archiving)
    }
}

/// Tells a node that has just started whether an archive needs its log.
pub(crate) fn prepare_log(backups: Option<&Configured>, node: &Handle) {
    node.recover_unarchived(backups.is_some_and(Configured::has_archive));
    if let Some(backups) = backups {
        backups.keep_log(node);
    }
}

/// Handles a peer's request: exchanges catalogues and reports the last verified backup's age.
pub fn answer(board: Option<&Board>, keeper: &Keeper, question: &Value) -> Value {
    let mut answer = keeper.answer(question);
    if let Some(board) = board {
        if question["look"] == true {
            board.check_newest();
        }
        board.archive(|log| log.tell_follower(&mut answer));
    }
    answer["configured"] = json!(board.is_some());
    answer["alarm"] = json!(board.and_then(Board::alarm));
    answer["archived"] = json!(board.and_then(|board| board.archive(|log| Some(log.archived))));
    let age = board.and_then(Board::verified_age);
    answer["verified_age_ms"] = json!(age.map(|age| u64::try_from(age.as_millis()).ok()));
    answer
}
