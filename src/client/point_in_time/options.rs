//! The options with which `query` and `restore` select a historical state (the database at an
//! earlier point in time): `--at`, `--before`, and the archive to read.
//!
//! This file also fetches a whole backup from the targets (the destinations of scheduled backups)
//! for `restore --newest-copy` and `restore --pin`.

use std::path::{Path, PathBuf};

use super::files::{OutputFile, temp_dir_in};
use super::locate::FoundState;
use super::on_node::NodeState;
use super::search::ArchiveOptions;
use super::state::StateInArchive;
use super::targets::config_file;
use crate::client::failure::{Failure, Status};
use crate::client::input::inspect;
use crate::client::session::Session;
use crate::client::signals::interrupt::TempPath;
use crate::client::terminal::show_logged_warnings;
use crate::common::os::{self, SpaceSource};
use crate::common::util::advice::Advice;
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::Lineage;
use crate::recovery::backup::TargetSpec;
use crate::recovery::restore::{
    self, ArchiveError, BackupCandidates, FetchedBackup, Moment, PinName, RestorePurpose,
};
use crate::replication::storage::copies;

/// The options that name a moment.
#[derive(Debug, Default, clap::Args)]
pub(in crate::client) struct PointInTimeOptions {
    #[command(flatten)]
    pub(in crate::client) origin: ArchiveOptions,
    /// Use this point in time: '2026-12-18 10:42', '1 hour ago', or latest for the end of an
    /// archive
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    at: Option<Moment>,
    /// Use the state just before this entry of the history
    #[arg(long, value_name = "ENTRY", conflicts_with = "at")]
    before: Option<u64>,
}

impl PointInTimeOptions {
    /// The options for the state at `time`, or else the newest, in at least one target. They are for a
    /// command that has no options to choose a state, so advice adds those to the `advised` command.
    pub(in crate::client) fn for_targets(
        targets: &[String],
        time: Option<i64>,
        advised: Advice,
    ) -> Self {
        let mut origin = ArchiveOptions::with_from(Some(Path::new(&targets[0])));
        (origin.further, origin.advised) =
            (targets[1..].iter().map(PathBuf::from).collect(), Some(advised));
        Self { origin, at: time.map(Moment::At), before: None }
    }

    pub(in crate::client) fn source(&self) -> Option<&Path> {
        self.origin.from.as_deref()
    }

    /// The time of `--at`, unless that is `latest`.
    pub(in crate::client) fn time(&self) -> Option<i64> {
        if let Some(Moment::At(time)) = self.at { Some(time) } else { None }
    }

    /// Whether `--from` alone means a full backup, because its targets have no log.
    pub(in crate::client) fn means_backup(&self, session: &mut Session) -> Result<bool, Failure> {
        let from = self.origin.from.as_deref();
        if from.is_none()
            || self.at.is_some()
            || self.before.is_some()
            || super::targets(from, session)?.specs.iter().any(TargetSpec::has_log)
        {
            return Ok(false);
        }
        Ok(restore::ends_with_backup(&self.origin.locations(session)?)?)
    }

    /// Fetches the backup named `pin`, or else the newest valid backup of all targets, into a
    /// temporary directory, from which it can become `output`. Returns the temporary path, a
    /// description of the backup, and the temporary directory. An older backup replaces a damaged
    /// one only if it `may_fall_back`.
    pub(in crate::client) fn full_backup(
        &self,
        pin: Option<&PinName>,
        may_fall_back: bool,
        purpose: RestorePurpose,
        output: Option<&OutputFile<'_>>,
        session: &mut Session,
    ) -> Result<(PathBuf, FetchedBackup, TempPath), Failure> {
        let (locations, options) = self.origin.selection(session)?;
        let dir = output.map_or_else(inspect::temp_file_dir, OutputFile::build_dir);
        let (path, temp_dir) = temp_dir_in(&dir)?;
        let file = path.join("copy.db");
        show_logged_warnings();
        let stop = Stop::default();
        let (kind, fetched) = if let Some(pin) = pin {
            (
                "pinned",
                restore::fetch_pin(&locations, pin, &file, purpose, &SpaceSource::default(), &stop),
            )
        } else {
            let mut candidates = BackupCandidates::from_locations(&locations, options, &stop)?;
            candidates.purpose = purpose;
            let newest = if may_fall_back {
                candidates.fetch(&file)
            } else {
                candidates.newest(&file).map(|(_, fetched)| fetched)
            };
            ("newest undamaged", newest.map_err(ArchiveError::from))
        };
        let advice = if output.is_some() { "choose another disk with -o" } else { os::SET_TMPDIR };
        let fetched = fetched.map_err(|error| error.with_dir_advice(&dir, advice))?;
        // The name of any other backup shows its time.
        let time =
            pin.and(fetched.taken_at).map(|time| format!(", taken {}", restore::local_time(time)));
        let (place, time) = (&fetched.location, time.unwrap_or_default());
        session.terminal.remark(format_args!("the {kind} backup is {place}{time}"));
        let failed = |error| Failure::local(format!("cannot write in {}", dir.display()), &error);
        copies::make_private(&file).map_err(failed)?;
        Ok((file, fetched, temp_dir))
    }

    /// Returns the lineage (the record of which states it descends from) of a database that is
    /// restored from `state`.
    pub(in crate::client) fn lineage(
        &self,
        state: &FoundState,
        session: &mut Session,
    ) -> Result<Lineage, Failure> {
        let (timeline, is_named) = match state {
            FoundState::Archive(state) => (state.archive.timeline(), state.archive.abandons_others),
            FoundState::Node(NodeState { timeline: Some(name), .. }) => (name.as_str(), false),
            FoundState::Node(state) => return Ok(state.sources.clone()),
        };
        let (locations, entry) = (self.origin.locations(session)?, state.point().entry);
        show_logged_warnings();
        Ok(restore::ancestry(&locations, timeline, entry, is_named, &Stop::default()))
    }

    /// Extends a refusal with the command that lists what the targets contain.
    pub(in crate::client) fn with_listing_hint(&self, failure: Failure) -> Failure {
        let is_refusal =
            [Status::Usage, Status::BadFile, Status::Refused].contains(&failure.status);
        if !is_refusal {
            return failure;
        }
        let Some(file) = config_file(self.origin.from.as_deref()) else { return failure };
        // Keep a one-line failure on one line, for the logs of cron.
        let separator = if failure.text.contains('\n') { "\n" } else { ". " };
        Failure::new(
            failure.status,
            format!("{failure}{separator}{}", restore::backups_hint(&file)),
        )
    }

    /// Finds the same state in the cluster's archive, if this client can read the archive.
    pub(in crate::client) fn archived(
        &self,
        state: &NodeState,
        session: &mut Session,
    ) -> Option<StateInArchive> {
        state.timeline.as_ref()?;
        self.origin.find(state.moment(), session).ok().map(|(state, _)| state)
    }

    /// Locates the requested state. Returns `None` if the options request none. `--from` alone
    /// means the end of the archive.
    pub(in crate::client) fn locate(
        &self,
        is_offline: bool,
        session: &mut Session,
    ) -> Result<Option<FoundState>, Failure> {
        let default = self.origin.from.as_ref().map(|_| Moment::Latest);
        match self.at.or(self.before.map(Moment::Before)).or(default) {
            Some(moment) if is_offline => {
                FoundState::in_archive(&self.origin, moment, session).map(Some)
            }
            Some(moment) => FoundState::locate(&self.origin, moment, session).map(Some),
            None if self.origin.is_given() => Err(Failure::usage(
                "specify a point in time: --at TIME, --at latest or --before ENTRY. Without an \
                 archive, use restore --newest-copy",
            )),
            None => Ok(None),
        }
    }
}
