//! Rebuilds the database without damaged pages that hold no rows, such as those of an index, if no
//! node can supply them.
//!
//! No log entry can free such a page, because an entry's checksum covers the old bytes of the pages
//! that it changes. The leader therefore copies all rows into a new file and *loads* it, which
//! replaces the database on every node. It accepts no writes meanwhile. The load is proposed only
//! directly after the last entry that the new file reflects, so it cannot undo a write.
//!
//! The statistics of `ANALYZE` count as an index. So does the index of a full-text table, unless
//! the table has the option `content`. On a single node, writes and backups first wait up to 5
//! seconds for the rebuild.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::common::os::{self, fs};
use crate::engine::files::remains::DatabaseRemains;
use crate::engine::replay::Unapplied;
use crate::engine::salvage::{self, DamagedSnapshot, SalvageError};
use crate::engine::state_pages::StatePages;
use crate::engine::temporary_vfs;
use crate::node::handle::Handle;
use crate::node::handle::backups::SnapshotError;
use crate::node::requests::{LoadError, ProposeError};
use crate::node::salvage::{RemainsReplay, ReplayStart};

/// The temporary directory for a rebuild, inside the data directory.
pub(super) const TEMP_DIR: &str = "rebuilding";

/// How long to wait for another node to become the leader or to supply the pages, which costs much
/// less than a rebuild.
const PEERS_WAIT: Duration = Duration::from_secs(10);

/// Delay after a failed attempt. It is long because each attempt blocks writes.
const RETRY_AFTER: Duration = Duration::from_mins(5);

/// The free space needed, as a multiple of the database's size. A rebuild makes three files (a copy
/// of the pages, the new file, and the body of the load entry), of which two exist at a time.
const FREE_SPACE_FACTOR: u64 = 2;

#[derive(Debug, thiserror::Error)]
enum RebuildError {
    #[error("they hold rows")]
    RowsLost,
    /// The new file would not have all the data. The text describes the first loss.
    #[error("{0}")]
    NotExact(String),
    #[error("that needs {0} free bytes on the disk")]
    NoSpace(u64),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Files(#[from] io::Error),
    #[error(transparent)]
    Salvage(#[from] SalvageError),
    #[error(transparent)]
    Entry(#[from] Unapplied),
    #[error("{0}")]
    NotLoaded(String),
    #[error("another entry or another leader came first")]
    Overtaken,
}

impl From<LoadError> for RebuildError {
    fn from(error: LoadError) -> Self {
        use ProposeError::{LogHasGrown, NotLeader, NotReady, Stopped};
        match error {
            LoadError::Propose(NotLeader | NotReady(_) | LogHasGrown | Stopped)
            | LoadError::Overtaken => Self::Overtaken,
            LoadError::Propose(error) => Self::NotLoaded(error.to_string()),
            LoadError::Upload(message)
            | LoadError::BadFile(message)
            | LoadError::NoSpace(message)
            | LoadError::Failed(message) => Self::NotLoaded(message),
        }
    }
}

/// Tracks the attempts to rebuild the database for the current damage.
#[derive(Default)]
pub(super) struct RebuildAttempts {
    /// The earliest time for the next attempt.
    not_before: Option<Instant>,
    /// The number of healed pages (restored from a peer or a backup) when a rebuild last found rows
    /// to be lost. Another attempt is pointless until one more page has been healed.
    healed_at_row_loss: Option<u64>,
}

impl RebuildAttempts {
    /// Whether a rebuild should be attempted now. The first call that finds one possible starts the
    /// wait for the peers.
    pub(super) fn is_due(&mut self, node: &Handle) -> bool {
        let wait =
            if node.raft().cluster().members.len() > 1 { PEERS_WAIT } else { Duration::ZERO };
        node.health().may_rebuild()
            && self.healed_at_row_loss != Some(node.repairs().pages_healed())
            && *self.not_before.get_or_insert(Instant::now() + wait) <= Instant::now()
    }

    pub(super) fn run(&mut self, node: &Handle) {
        let (temp_dir, state) = (node.folder().join(TEMP_DIR), &node.channels().shared.rebuild);
        if !node.channels().shared.consensus.is_leading() || state.get().awaits_backups {
            return;
        }
        let (pages, healed) =
            (node.repairs().unhealed_pages().len(), node.repairs().pages_healed());
        let rebuilt = rebuild(node, &temp_dir);
        state.edit().is_running = false;
        fs::remove_dir_all(&temp_dir).ok();
        let Err(error) = rebuilt else {
            return log::warn!(
                "the database is rebuilt without {pages} damaged pages, and no row is lost; check \
                 the hardware"
            );
        };
        log::error!("the database cannot be rebuilt without its damaged pages: {error}");
        match error {
            RebuildError::RowsLost | RebuildError::NotExact(_) => {
                self.healed_at_row_loss = Some(healed);
            }
            RebuildError::Overtaken => return,
            _ => self.not_before = Some(Instant::now() + RETRY_AFTER),
        }
        state.edit().has_failed = true;
    }
}

fn rebuild(node: &Handle, temp_dir: &Path) -> Result<(), RebuildError> {
    let (shared, log) = (&node.channels().shared, node.entries().log());
    let take_snapshot = || node.backups().pin().map(DamagedSnapshot);
    let state: Arc<dyn StatePages> = Arc::new(take_snapshot()?);
    if !salvage::has_all_rows(&state)? {
        return Err(RebuildError::RowsLost);
    }
    let needed = FREE_SPACE_FACTOR * u64::from(state.pages()) * u64::from(state.page_bytes());
    drop(state);
    if node.disk().space().reclaim(node.folder(), needed, os::SpaceNeed::Write)? < needed {
        return Err(RebuildError::NoSpace(needed));
    }
    shared.rebuild.edit().is_running = true;
    fs::create_dir_all(temp_dir)?;
    let state = take_snapshot()?;
    let applied = state.0.at().index;
    let mut remains =
        DatabaseRemains::from_state(&state, state.0.applied_state().clone(), temp_dir)?;
    drop(state);
    // Replay the remaining log entries on the copy, because the writer thread cannot apply an entry
    // that changes a lost page.
    let last = log.last();
    let body_of = |sha256: &str| {
        let path = node.loads().uploads().body_refs.path_to_use(sha256).ok().flatten();
        path.ok_or_else(|| format!("the file bodies/{sha256} is missing or damaged"))
    };
    RemainsReplay::new(&mut remains, &body_of, ReplayStart::Exact, applied).run(log, last.index)?;
    let (path, shared) = (temp_dir.join("database"), Arc::clone(shared));
    let file = temporary_vfs::create(&path)?;
    let state: Arc<dyn StatePages> = Arc::new(remains);
    let losses = salvage::copy_rows(&state, &path, Box::new(move || !shared.is_stopping()))?;
    drop(state);
    if let Some(loss) = losses.into_iter().next() {
        return Err(RebuildError::NotExact(loss));
    }
    Ok(node.loads().load_after(node.request(), last, file.reader())?)
}
