//! The options `--from` and `--timeline`, which select an archive, and the search for a point in
//! time in that archive.
//!
//! An archive is the copy of the Raft log at a backup target. The targets may hold several
//! timelines (separate lines of history), so one is chosen first.
//!
//! A time after the end of the archive is accepted only if the live cluster confirms that nothing
//! was written in between. It is also accepted if the cluster was restored from the end of that
//! archive after the requested time.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cluster_targets::targets_required;
use super::state::StateInArchive;
use super::targets::{ARCHIVE_VARIABLE, FoundTargets, config_file, targets};
use crate::client::failure::Failure;
use crate::client::history::warn_of_shared_entry;
use crate::client::point_in_time::live_cluster;
use crate::client::session::Session;
use crate::client::temporary::private_dir;
use crate::client::terminal::{command_line, warn};
use crate::common::os;
use crate::common::util::advice::{Advice, advice};
use crate::common::util::stop::Stop;
use crate::common::util::target_url;
use crate::engine::history::LoggedStatement;
use crate::recovery::restore::{
    Archive, ArchiveError, ArchiveHistory, ArchiveSet, Moment, TargetLocation, TimelineOptions,
};

/// How long to wait for an entry to reach the archive. This is six times the usual interval of the
/// target setting `log`.
pub(in crate::client) const WAIT_MAX: Duration = Duration::from_mins(1);

/// How often the archive is polled during that wait. Each poll is a few requests to the target.
pub(in crate::client) const POLL_EVERY: Duration = Duration::from_millis(250);

/// The options that name an archive.
#[derive(Clone, Debug, Default, clap::Args)]
pub(in crate::client) struct ArchiveOptions {
    /// Read the archive at this URL or in this file of targets, instead of the server's undo log
    #[arg(long, value_name = "URL|FILE")]
    pub(super) from: Option<PathBuf>,
    /// The timeline, as quorlite backups lists it; needed for a diverged or an earlier one
    #[arg(long, value_name = "NAME")]
    timeline: Option<String>,
    /// With --timeline: use the end of that timeline itself, even if another has followed it
    #[arg(long, requires = "timeline")]
    exact: bool,
    /// Do not read the target with this label, although it may have later writes; may be repeated
    #[arg(long = "skip-target", value_name = "LABEL")]
    skipped: Vec<String>,
    /// More targets with the same database.
    #[arg(skip)]
    pub(super) further: Vec<PathBuf>,
    /// The command to which advice adds these options, if the running command does not have them.
    #[arg(skip)]
    pub(super) advised: Option<Advice>,
}

impl ArchiveOptions {
    pub(in crate::client) fn is_given(&self) -> bool {
        self.from.is_some() || self.timeline.is_some() || !self.skipped.is_empty()
    }

    /// Whether `QUORLITE_ARCHIVE` is set.
    pub(in crate::client) fn is_in_environment() -> bool {
        std::env::var_os(ARCHIVE_VARIABLE).is_some()
    }

    pub(in crate::client) fn with_from(from: Option<&Path>) -> Self {
        Self { from: from.map(Path::to_owned), ..Self::default() }
    }

    /// Returns these options with `--exact`, for a command that is about one timeline's entries.
    pub(in crate::client) fn exactly(&self) -> Self {
        Self { exact: true, ..self.clone() }
    }

    pub(in crate::client) fn is_url(&self) -> bool {
        config_file(self.from.as_deref())
            .is_some_and(|source| target_url::url_in(&source).is_some())
    }

    /// Whether the user has specified `--timeline`.
    pub(in crate::client) fn is_named(&self) -> bool {
        self.timeline.is_some()
    }

    /// Returns the options that make another command use the same targets, keys and cluster.
    pub(in crate::client) fn source_options(&self, session: &Session) -> Advice {
        let from = config_file(self.from.as_deref()).map(|source| target_url::reader_part(&source));
        let from = from.map_or_default(|source| advice!("--from {}", source));
        let settings = session.client.settings();
        let keys =
            settings.identity_files.iter().map(|file| advice!("--identity {}", file.display()));
        settings.with_connection_options(from.and(keys))
    }

    /// Returns these options as the user gave them, plus those for the keys and the cluster.
    pub(in crate::client) fn to_repeat(&self, session: &Session) -> Advice {
        session.client.settings().with_connection_options(self.as_given(session))
    }

    /// Like [`Self::to_repeat`], without the options for the cluster.
    pub(in crate::client) fn as_given(&self, session: &Session) -> Advice {
        let settings = session.client.settings();
        let from =
            self.from.iter().map(|source| advice!("--from {}", target_url::reader_part(source)));
        let timeline = self.timeline.iter().map(|name| advice!("--timeline {}", name));
        let skipped = self.skipped.iter().map(|label| advice!("--skip-target={}", label));
        let timeline = timeline.chain(self.exact.then(|| advice!("--exact"))).chain(skipped);
        let keys =
            settings.identity_files.iter().map(|file| advice!("--identity {}", file.display()));
        Advice::default().and(from).and(timeline).and(keys)
    }

    /// Returns the targets to read. If any has keys, later temporary files go into a private
    /// directory, because they may hold decrypted data.
    pub(in crate::client) fn locations(
        &self,
        session: &mut Session,
    ) -> Result<Vec<TargetLocation>, Failure> {
        Ok(self.selection(session)?.0)
    }

    /// Like [`Self::locations`], together with the options for the restore planner.
    pub(super) fn selection(
        &self,
        session: &mut Session,
    ) -> Result<(Vec<TargetLocation>, TimelineOptions), Failure> {
        let FoundTargets { specs, mut unread } = targets(self.from.as_deref(), session)?;
        let mut locations: Vec<_> = specs.into_iter().map(|spec| spec.location).collect();
        for source in &self.further {
            for spec in targets(Some(source), session)?.specs {
                let mut location = spec.location;
                location.label = (locations.len() + 1).to_string();
                locations.push(location);
            }
        }
        let labels = locations.iter().map(|location| &location.label);
        let labels: Vec<_> = labels.chain(unread.iter().map(|target| &target.label)).collect();
        if let Some(label) = self.skipped.iter().find(|label| !labels.contains(label)) {
            return Err(Failure::usage(format!(
                "--skip-target: there is no target {label}. The labels are {labels:?}"
            )));
        }
        locations.retain(|location| !self.skipped.contains(&location.label));
        unread.retain(|target| !self.skipped.contains(&target.label));
        if locations.is_empty() {
            return Err(Failure::usage("--skip-target leaves no target that can be read"));
        }
        if locations.iter().any(TargetLocation::has_keys) {
            private_dir::enter()?;
        }
        let options = TimelineOptions {
            timeline: self.timeline.clone(),
            is_exact: self.exact,
            unread,
            command: self.advised.as_ref().map_or_else(command_line, Advice::to_string),
            ..TimelineOptions::default()
        };
        Ok((locations, options))
    }

    fn open_all(&self, session: &mut Session) -> Result<ArchiveSet, Failure> {
        let (locations, options) = self.selection(session)?;
        Ok(ArchiveSet::open(&locations, options, &Stop::default(), &mut warn)?)
    }

    /// Opens the timeline that the live cluster writes, if these targets have it.
    pub(in crate::client) fn open_live(
        &self,
        session: &mut Session,
    ) -> Result<Option<Archive>, Failure> {
        let mut archives = self.open_all(session)?;
        let has_live_timeline =
            live_cluster::prefer_own_timelines(&mut archives, &mut session.client);
        Ok(has_live_timeline.then(|| archives.pick(Moment::Latest, &mut warn)).transpose()?)
    }

    /// Opens the cluster's archive if this client has a secret key, with which it may be able to
    /// read more than the leader can.
    pub(in crate::client) fn open_with_own_key(&self, session: &mut Session) -> Option<Archive> {
        if session.client.settings().identity_files.is_empty() || Self::is_in_environment() {
            return None;
        }
        self.open_live(session).ok()?
    }

    /// Fails if the user has specified no targets, because `--offline` cannot get them from the
    /// cluster.
    pub(in crate::client) fn check_offline(&self) -> Result<(), Failure> {
        let source = config_file(self.from.as_deref());
        source.map(drop).ok_or_else(|| targets_required("--offline asks no node for its targets"))
    }

    /// Fails if the user has specified no targets, although this option involves no node.
    pub(in crate::client) fn require_target(&self, option: &str) -> Result<(), Failure> {
        let missing =
            || Failure::usage(format!("{option} needs the file's target: add --from URL"));
        config_file(self.from.as_deref()).map(drop).ok_or_else(missing)
    }

    /// Opens the timeline in which to look for `moment`.
    pub(in crate::client) fn open(
        &self,
        moment: Moment,
        session: &mut Session,
    ) -> Result<Archive, Failure> {
        let mut archives = self.open_all(session)?;
        // Prefer the live cluster's timeline, because the entry number comes from its `history`.
        if archives.is_ambiguous()
            && matches!(moment, Moment::Before(_))
            && live_cluster::prefer_own_timelines(&mut archives, &mut session.client)
        {
            return Ok(archives.pick(moment, &mut warn)?);
        }
        let archive = archives.pick(moment, &mut warn)?;
        if self.timeline.is_none()
            && let Some(others) = archive.others()
        {
            warn(others);
        }
        Ok(archive)
    }

    /// Resolves `moment` to an entry of `archive`, and prints which entry that is.
    pub(super) fn locate_in(
        &self,
        archive: Archive,
        moment: Moment,
        session: &mut Session,
    ) -> Result<StateInArchive, Failure> {
        let (mut state, is_end) = self.find_in(archive, moment, session)?;
        let before = if let Moment::Before(entry) = moment { Some(entry) } else { None };
        // After the entries that they share, an ancestor timeline has other statements than the
        // live cluster.
        let before = before.filter(|entry| *entry <= state.archive.last_shared());
        let left_out = before.map(|entry| changes_of(&state.archive, entry)).transpose()?;
        let left_out = left_out.unwrap_or_default();
        let end = if is_end { ", where the archive ends" } else { "" };
        session.terminal.remark(format_args!(
            "the state after {}{}{end}",
            state.point,
            state.archive.at_target()
        ));
        warn_of_shared_entry(&left_out);
        if left_out.is_empty() {
            state.unarchived = before;
        }
        Ok(state)
    }

    /// Finds the state at `moment`. The flag is true if the archive ends there.
    pub(in crate::client) fn find(
        &self,
        moment: Moment,
        session: &mut Session,
    ) -> Result<(StateInArchive, bool), Failure> {
        self.find_in(self.open(moment, session)?, moment, session)
    }

    fn find_in(
        &self,
        mut archive: Archive,
        moment: Moment,
        session: &mut Session,
    ) -> Result<(StateInArchive, bool), Failure> {
        let terminal = session.terminal;
        let _waiting = terminal.spinner("searching the archive");
        let was_idle =
            |entry, time| live_cluster::was_idle(&archive, entry, time, &mut session.client);
        let mut located = archive.locate_confirmed(moment, was_idle);
        if moment == Moment::Latest && await_backup_after_load(&archive, session)? {
            archive = self.open(moment, session)?;
            located = archive.locate_confirmed(moment, |_, _| false);
        }
        let (point, is_end) = located?;
        let is_named = self.timeline.is_some();
        Ok((StateInArchive { archive, point, terminal, is_named, unarchived: None }, is_end))
    }
}

/// Waits for the backup that the leader takes after a load (an upload that replaces the database),
/// because the log cannot be replayed across a load. Returns whether the target now has such a
/// backup that `archive` does not list.
fn await_backup_after_load(archive: &Archive, session: &mut Session) -> Result<bool, Failure> {
    let (mut fresh, deadline) = (archive.clone(), os::now() + WAIT_MAX);
    // Ignore an error in rereading the index, because the search gives a better message.
    if fresh.catch_up().is_err() || fresh.load_since(archive.last_backup_entry() + 1).is_none() {
        return Ok(false);
    }
    while let Some(load) = fresh.load_since(fresh.last_backup_entry() + 1) {
        // If no live cluster writes this timeline, the backup will never come.
        let page = live_cluster::archive_page(1, &mut session.client);
        if !page.is_ok_and(|page| live_cluster::writes_timeline(&page, &fresh)) {
            return Ok(false);
        }
        if os::now() > deadline {
            return Err(Failure::not_ready(format!(
                "entry {load} has replaced the database, and the leader has not stored its backup \
                 yet. See quorlite status auto_backups on the leader, and try again. --before \
                 {load} gives the state before it"
            )));
        }
        std::thread::sleep(POLL_EVERY);
        fresh.catch_up()?;
    }
    Ok(true)
}

/// The statements of one entry, as far as the archive has them.
fn changes_of(archive: &Archive, entry: u64) -> Result<Vec<LoggedStatement>, ArchiveError> {
    let mut changes = Vec::new();
    let read = ArchiveHistory::new(archive).visit_statements(Some(entry), &mut |change| {
        let matching = change.ok().filter(|change| change.entry == entry);
        matching.map(|change| changes.push(change)).is_some()
    });
    // The entry may be the first one encrypted with a newer key, which the state before it does not
    // need.
    read.or_else(|error| if error.is_locked() { Ok(()) } else { Err(error) })?;
    Ok(changes)
}
