//! Decides where a historical state (the database at an earlier point in time) comes from: the
//! cluster, or an archive that this client reads itself.
//!
//! An archive is the copy of the Raft log at a backup target. The source depends on what the user
//! specifies:
//!
//! * No archive: the cluster. The client reads the cluster's targets itself only for `latest`, or
//!   if the cluster refuses and the client may find more there.
//! * `--from` or `--timeline`: that archive.
//! * Only `QUORLITE_ARCHIVE`: the node's undo log if the cluster writes that archive and has the
//!   state, and otherwise the archive.

use std::path::Path;

use super::on_node::NodeState;
use super::predecessors::Predecessors;
use super::search::ArchiveOptions;
use super::state::{BuiltFile, StateInArchive};
use super::targets::ARCHIVE_VARIABLE;
use crate::client::failure::{Failure, Status};
use crate::client::history::warn_of_shared_entry;
use crate::client::input::inspect;
use crate::client::input::local::{LocalDatabase, OnBrokenIndex};
use crate::client::point_in_time::live_cluster;
use crate::client::session::Session;
use crate::recovery::restore::{ArchiveAnswer, Moment, Point, RestorePurpose};

/// A historical state that has been located, by its source.
pub(in crate::client) enum FoundState {
    Node(NodeState),
    Archive(Box<StateInArchive>),
}

impl FoundState {
    /// Resolves `moment` to a log entry, and prints which entry that is.
    pub(in crate::client) fn locate(
        origin: &ArchiveOptions,
        moment: Moment,
        session: &mut Session,
    ) -> Result<Self, Failure> {
        // Users request `latest` after losing the cluster, when the node's own latest state is
        // empty.
        if origin.is_given() || moment == Moment::Latest {
            return Self::in_archive(origin, moment, session);
        }
        if !ArchiveOptions::is_in_environment() {
            return match NodeState::find(moment, None, session) {
                Ok(state) => Ok(Self::announced(state, moment, session)),
                Err(failure) if failure.status == Status::Usage => {
                    Self::after_refusal(failure, origin, moment, session)
                }
                Err(failure) => Err(failure),
            };
        }
        let archive = origin.open(moment, session).map_err(|mut failure| {
            let page = live_cluster::page("db/archive?index=1&no_archive", &mut session.client);
            let oldest = page.ok().and_then(|page: ArchiveAnswer| page.local_oldest);
            if oldest.is_some_and(|oldest| oldest.reaches(moment)) {
                failure.text += &format!(". To use the node's undo log, unset {ARCHIVE_VARIABLE}");
            }
            failure
        })?;
        if live_cluster::archive_page(1, &mut session.client)
            .is_ok_and(|page| live_cluster::writes_timeline(&page, &archive))
            && let Ok(state) = NodeState::find(moment, Some(archive.timeline()), session)
        {
            return Ok(Self::announced(state, moment, session));
        }
        Ok(Self::Archive(Box::new(origin.locate_in(archive, moment, session)?)))
    }

    /// Falls back to the cluster's targets after the cluster has refused a state, if this client
    /// can find more there: with its own decryption key, or in the timeline of an earlier cluster.
    /// Otherwise returns `refusal`.
    fn after_refusal(
        mut refusal: Failure,
        origin: &ArchiveOptions,
        moment: Moment,
        session: &mut Session,
    ) -> Result<Self, Failure> {
        if origin.open_with_own_key(session).is_some() {
            return Self::in_archive(origin, moment, session);
        }
        if let Moment::At(time) = moment
            && let Some(predecessors) = Predecessors::find(session)
        {
            if predecessors.covers(time) {
                return Self::in_archive(origin, moment, session);
            }
            refusal.text.extend(predecessors.request_for_archive().map(|text| format!("\n{text}")));
        }
        Err(refusal)
    }

    /// Like `locate`, but always reads the archive.
    pub(in crate::client) fn in_archive(
        origin: &ArchiveOptions,
        moment: Moment,
        session: &mut Session,
    ) -> Result<Self, Failure> {
        let archive = origin.open(moment, session)?;
        Ok(Self::Archive(Box::new(origin.locate_in(archive, moment, session)?)))
    }

    /// Wraps a state from the cluster and prints its entry. For `--before`, also warns if the
    /// excluded entry holds several requests.
    fn announced(state: NodeState, moment: Moment, session: &mut Session) -> Self {
        session.terminal.remark(format_args!("the state after {}", state.point));
        if let Moment::Before(entry) = moment {
            warn_of_shared_entry(&live_cluster::changes_of(entry, &mut session.client));
        }
        Self::Node(state)
    }

    pub(in crate::client) fn point(&self) -> Point {
        match self {
            Self::Node(state) => state.point,
            Self::Archive(state) => state.point,
        }
    }

    /// Provides the state as a local file, which must only be read.
    pub(in crate::client) fn open(&self, session: &mut Session) -> Result<LocalDatabase, Failure> {
        match self {
            Self::Node(state) => state.download(&inspect::temp_file_dir(), session),
            Self::Archive(state) => LocalDatabase::historical(state),
        }
    }

    /// Creates a verified database file in a temporary directory inside `dir`.
    pub(in crate::client) fn build(
        self,
        dir: &Path,
        purpose: RestorePurpose,
        on_broken_index: OnBrokenIndex,
        session: &mut Session,
    ) -> Result<BuiltFile, Failure> {
        match self {
            Self::Node(state) => {
                state.build(dir, purpose, on_broken_index, session).map(|(path, temp_dir)| {
                    BuiltFile { path, temp_dir, protected: None, sha256: None }
                })
            }
            Self::Archive(state) => state.build(dir, purpose, on_broken_index),
        }
    }
}
