//! Decides who provides a past state: the cluster, or an archive that this client reads.
//!
//! | the user names          | the state comes from                                        |
//! |-------------------------|-------------------------------------------------------------|
//! | no archive              | the cluster; its targets for `latest`, or if it refuses     |
//! | `--from`, `--timeline`  | that archive                                                |
//! | only `QUORLITE_ARCHIVE` | the local past if the cluster writes that archive, else it  |

use std::path::{Path, PathBuf};

use super::on_node::NodeState;
use super::predecessors::Predecessors;
use super::search::ArchiveOptions;
use super::state::PastState;
use super::targets::ARCHIVE_VARIABLE;
use crate::client::failure::{Failure, Status};
use crate::client::history::warn_of_shared_entry;
use crate::client::interrupt::TempPath;
use crate::client::local::{LocalDatabase, OnBrokenIndex};
use crate::client::session::Session;
use crate::client::{inspect, live_cluster};
use crate::restore::{ArchiveAnswer, Moment, Point};

/// A past state, and who has it.
pub(in crate::client) enum FoundState {
    Node(NodeState),
    Archive(Box<PastState>),
}

impl FoundState {
    /// Finds a moment, and says which entry it is.
    pub(in crate::client) fn locate(
        origin: &ArchiveOptions,
        moment: Moment,
        session: &mut Session,
    ) -> Result<Self, Failure> {
        // `latest` is asked for after a loss, when the node's own latest state is an empty one.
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
            if oldest.is_some_and(|it| it.reaches(moment)) {
                failure.text += &format!(". To use the node's own past, unset {ARCHIVE_VARIABLE}");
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

    /// Reads the cluster's targets for a state that the cluster has refused, if this client can
    /// find more there: with its own key, or in the timeline of an earlier cluster.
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
            if predecessors.reach(time) {
                return Self::in_archive(origin, moment, session);
            }
            refusal.text.extend(predecessors.request_for_archive().map(|text| format!("\n{text}")));
        }
        Err(refusal)
    }

    pub(in crate::client) fn in_archive(
        origin: &ArchiveOptions,
        moment: Moment,
        session: &mut Session,
    ) -> Result<Self, Failure> {
        let archive = origin.open(moment, session)?;
        Ok(Self::Archive(Box::new(origin.locate_in(archive, moment, session)?)))
    }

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

    /// Provides the state as a file that is only read.
    pub(in crate::client) fn open(&self, session: &mut Session) -> Result<LocalDatabase, Failure> {
        match self {
            Self::Node(state) => state.download(&inspect::scratch_folder(), session),
            Self::Archive(state) => LocalDatabase::past(state),
        }
    }

    /// Makes a verified file in a temporary folder within `folder`. Returns it and that folder.
    pub(in crate::client) fn build(
        self,
        folder: &Path,
        on_broken_index: OnBrokenIndex,
        session: &mut Session,
    ) -> Result<(PathBuf, TempPath), Failure> {
        match self {
            Self::Node(state) => state.build(folder, on_broken_index, session),
            Self::Archive(state) => state.on_broken_index(on_broken_index).build(folder),
        }
    }
}
