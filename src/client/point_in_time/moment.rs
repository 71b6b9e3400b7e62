//! `--at`, `--before` and `--newest-copy`: the state that `query` or `restore` is to use.

use std::path::{Path, PathBuf};

use super::files::{folder_of_new, scratch_in};
use super::found::FoundState;
use super::on_node::NodeState;
use super::search::ArchiveOptions;
use super::state::PastState;
use super::targets::config_file;
use crate::client::failure::{Failure, Status};
use crate::client::inspect;
use crate::client::interrupt::TempPath;
use crate::client::session::Session;
use crate::client::terminal::show_logged_warnings;
use crate::db::lineage::Lineage;
use crate::os;
use crate::restore::{self, ArchiveError, BackupCandidates, FetchedBackup, Moment, PinName};
use crate::storage::copies;
use crate::util::stop::Stop;

/// The options that name a moment.
#[derive(Debug, clap::Args)]
pub(in crate::client) struct PastStateOptions {
    #[command(flatten)]
    pub(in crate::client) origin: ArchiveOptions,
    /// The state at a time: '2026-12-18 10:42', '1 hour ago', or latest for the end of an archive
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    at: Option<Moment>,
    /// The state just before an entry of the history
    #[arg(long, value_name = "ENTRY", conflicts_with = "at")]
    before: Option<u64>,
}

impl PastStateOptions {
    /// Fetches a pinned backup, or else the newest valid backup of all targets, into a temporary
    /// folder, beside `output` if there is one. Returns the file, where it was, and that folder.
    pub(in crate::client) fn full_backup(
        &self,
        pin: Option<&PinName>,
        output: Option<&Path>,
        session: &mut Session,
    ) -> Result<(PathBuf, FetchedBackup, TempPath), Failure> {
        let locations = self.origin.locations(session)?;
        let folder = output.map(folder_of_new).transpose()?.unwrap_or_else(inspect::scratch_folder);
        let (path, scratch) = scratch_in(&folder)?;
        let file = path.join("copy.db");
        show_logged_warnings();
        let (options, stop) = (self.origin.timeline_options(), Stop::default());
        let (kind, fetched) = if let Some(pin) = pin {
            ("pinned", restore::fetch_pin(&locations, pin, &file, &stop))
        } else {
            let newest = BackupCandidates::of(&locations, options, &stop)?.fetch(&file);
            ("newest undamaged", newest.map_err(ArchiveError::from))
        };
        let way = if output.is_some() { "choose another disk with -o" } else { os::SET_TMPDIR };
        let fetched = fetched.map_err(|error| error.in_folder(&folder, way))?;
        let time = fetched.taken_at.map(|time| format!(", taken {}", restore::local_time(time)));
        let (place, time) = (&fetched.place, time.unwrap_or_default());
        session.terminal.remark(format_args!("the {kind} backup is {place}{time}"));
        let failed =
            |error| Failure::local(format!("cannot write in {}", folder.display()), &error);
        copies::make_private(&file).map_err(failed)?;
        if let Some(output) = output {
            let output = std::path::absolute(output).map_err(failed)?;
            copies::rename_new(&file, &output).map_err(failed)?;
        }
        Ok((file, fetched, scratch))
    }

    /// What a database descends from that is restored from `state`.
    pub(in crate::client) fn lineage(
        &self,
        state: &FoundState,
        session: &mut Session,
    ) -> Result<Lineage, Failure> {
        let (timeline, is_named) = match state {
            FoundState::Archive(state) => (state.archive.timeline(), state.is_named),
            FoundState::Node(NodeState { timeline: Some(name), .. }) => (name.as_str(), false),
            FoundState::Node(state) => return Ok(state.sources.clone()),
        };
        let (locations, entry) = (self.origin.locations(session)?, state.point().entry);
        show_logged_warnings();
        Ok(restore::ancestry(&locations, timeline, entry, is_named, &Stop::default()))
    }

    /// Adds to a refusal where the user can see what there is.
    pub(in crate::client) fn with_listing_hint(&self, failure: Failure) -> Failure {
        let is_refusal =
            [Status::Usage, Status::BadFile, Status::Refused].contains(&failure.status);
        if !is_refusal {
            return failure;
        }
        let Some(file) = config_file(self.origin.from.as_deref()) else { return failure };
        // A log of cron shows one line for one failure.
        let gap = if failure.text.contains('\n') { "\n" } else { ". " };
        Failure::new(failure.status, format!("{failure}{gap}{}", restore::backups_hint(&file)))
    }

    /// Finds a state of the cluster in its archive, if this client can read that.
    pub(in crate::client) fn archived(
        &self,
        state: &NodeState,
        session: &mut Session,
    ) -> Option<PastState> {
        state.timeline.as_ref()?;
        self.origin.find(state.moment(), session).ok().map(|(state, _)| state)
    }

    /// Finds the moment; `None` if the options ask for none. `--from` alone means the end of the log.
    pub(in crate::client) fn locate(
        &self,
        is_offline: bool,
        session: &mut Session,
    ) -> Result<Option<FoundState>, Failure> {
        let usual = self.origin.from.as_ref().map(|_| Moment::Latest);
        match self.at.or(self.before.map(Moment::Before)).or(usual) {
            Some(moment) if is_offline => {
                FoundState::in_archive(&self.origin, moment, session).map(Some)
            }
            Some(moment) => FoundState::locate(&self.origin, moment, session).map(Some),
            None if self.origin.is_given() => Err(Failure::usage(
                "name a moment: --at TIME, --at latest or --before ENTRY. Without an archive, use restore --newest-copy",
            )),
            None => Ok(None),
        }
    }
}
