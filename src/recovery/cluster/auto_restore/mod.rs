//! Loads a backup as the first database of a new cluster (`-auto-restore`).
//!
//! Only a node with an empty data directory begins a restore. It first fetches the backup into the
//! subdirectory `restore`, which exists until the restore is done. After a crash, the node reuses a
//! complete backup or fetches it again. Until the restore is done, the node serves no clients and
//! is not ready.
//!
//! The first leader loads its backup through a log entry that can replace only an empty database.
//! The other nodes then see data and discard their backups.
//!
//! If a target holds an archive (the Raft log stored between backups), the node replays it, to its
//! end or to the point in time (`Moment`) that the configuration specifies.
//!
//! A node that joins a cluster may be replacing a lost member, long after that point has expired
//! from the archive. Such a node starts without the backup, and fails only if it becomes the leader
//! of an empty cluster.
//!
//! `quorlited adopt` puts an existing database into the same directory, from where it is loaded
//! even without `-auto-restore`.
//!
//! | file | purpose |
//! |---|---|
//! | `config` | the configuration file; refusing a command that would overwrite the backup |
//! | `install` | the thread that waits until the backup can be loaded, or is not needed |
//! | `settings` | the users and settings that a target holds |

pub(super) mod config;
mod install;
mod settings;

use std::io;
use std::path::{Path, PathBuf};

use self::config::RestoreGoal;
use self::settings::SettingsSource;
use crate::common::disk::durable;
use crate::common::disk::lock::DirectoryLock;
use crate::common::os::fs;
use crate::common::stats::{self, Stat};
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::{Ancestor, Lineage};
use crate::recovery::backup::settings::config::{ConfigFileError, read_file};
use crate::recovery::backup::settings::first_start::MissingDirectory;
use crate::recovery::backup::settings::first_start::is_first_start;
use crate::recovery::backup::shared::access;
use crate::recovery::restore::{
    self, ArchiveError, ArchiveSet, BackupCandidates, FetchError, FetchedBackup, Moment,
    OpenTarget, SourceSettings, Step, TargetLocation, TimeError, TimelineOptions, UnreadTarget,
};
use crate::replication::storage::copies;

pub use install::Installing;

/// The directory that exists while a restore is in progress.
const RESTORE_DIR: &str = "restore";

/// The name of that directory while it is being removed.
const DONE: &str = "restore.done";

/// The name of the downloaded backup until the `ORIGIN` file is stored.
const FETCHED: &str = "fetched";

/// File name of the completely fetched backup.
const BACKUP_FILE: &str = "copy";

/// A file with the backup's lineage (the record of which states it descends from). It is written
/// before the backup gets its final name.
const ORIGIN: &str = "origin";

/// The prefix of the advice for a user who must choose between diverged timelines (histories of the
/// data).
const ADVICE: &str = "add to the file of -auto-restore:";

/// Advice for a configuration that asks for a log, at a target that has only full backups.
const WITHOUT_LOG: &str = "a file of -auto-restore that has no \"log\", or log=off in its URL";

/// Advice on how to give up the writes in an archive that cannot be replayed.
const BY_HAND: &str = "quorlite restore --newest-copy, after a start without -auto-restore";

/// A marker file for a database from `quorlited adopt`. It describes the state of the original
/// database.
const ADOPTED: &str = "adopted";

/// A marker directory, which shows that the node started although it could not build the requested
/// state.
const POSTPONED: &str = "postponed";

/// The temporary directory in which a state is rebuilt from an archive.
const TEMP_DIR: &str = "scratch";

/// Directory entries whose presence shows that a data directory has been used.
const USED: [&str; 3] = ["identity", "raft", "db"];

/// A restore whose backup is not yet loaded.
#[derive(Debug)]
pub struct Restore {
    dir: PathBuf,
    /// The reason why there is no backup, if the node has started without one.
    failure: Option<String>,
    /// Whether data that required a login may be served without one.
    allows_anonymous: bool,
}

impl Restore {
    /// Fetches the backup if this data directory needs one, and returns `None` if there is nothing
    /// to restore. A failure leaves no data in the directory.
    ///
    /// `file` and `backup` are the configurations of `-auto-restore` and `-auto-backup`. `joins`
    /// specifies whether the node may find a cluster that already has data.
    pub(crate) fn begin(
        joins: bool,
        file: Option<&Path>,
        backup: Option<&Path>,
        directory: &Path,
        stop: &Stop,
    ) -> Result<Option<Self>, AutoRestoreError> {
        let read = |file| {
            read_file("auto-restore", file, |text, lookup| config::parse(text, lookup, stop))
        };
        let plan = file.map(read).transpose()?;
        let allows_anonymous = plan.as_ref().is_some_and(|plan| plan.allows_anonymous);
        let restore = Self { dir: directory.join(RESTORE_DIR), failure: None, allows_anonymous };
        if plan.is_none() && !fs::is_present(&restore.dir) {
            return Ok(None);
        }
        let _lock = DirectoryLock::take(directory).map_err(io::Error::other)?;
        if Self::adopted(directory)?.is_some() {
            log::info!("the adopted database is loaded as by auto-restore");
            return Ok(Some(restore));
        }
        let Some(plan) = plan else {
            log::warn!("-auto-restore is not given any more: the fetched backup is discarded");
            remove(&restore.dir)?;
            return Ok(None);
        };
        if fs::is_present(&restore.backup_path()) {
            log::info!("auto-restore resumes with the backup that was fetched before");
            return Ok(Some(restore));
        }
        let is_used = USED.iter().any(|name| fs::is_present(&directory.join(name)));
        if is_used && !fs::is_present(&restore.dir.join(POSTPONED)) {
            remove(&restore.dir)?;
            log::info!("auto-restore is skipped: this node has data");
            stats::add(Stat::AutoRestoresSkipped, 1);
            return Ok(None);
        }
        for target in &plan.backup_targets {
            access::warn_of_other_owner(&target.address);
        }
        let unmarked = match is_first_start(&plan.backup_targets, backup, stop) {
            Ok(true) => {
                remove(&restore.dir)?;
                log::warn!("auto-restore is skipped: the targets have no backup yet");
                stats::add(Stat::AutoRestoresSkipped, 1);
                return Ok(None);
            }
            // If the node continued, it would create the target's directory and find it empty at
            // its next start.
            Err(absent) if absent.is_written && !plan.continues_on_failure && !is_used => {
                return Err(absent.into());
            }
            other => other.err(),
        };
        durable::create_folder(&restore.dir)?;
        restore.fetch(plan, joins || is_used, stop).map_err(|error| match (error, unmarked) {
            // Restoring without the log is no remedy for an empty directory.
            (AutoRestoreError::EndOfLog(_), Some(absent)) => absent.into(),
            (error, _) => error,
        })
    }

    /// Moves an already checked `database` into place as the backup that the next start loads. The
    /// caller must hold the lock on the data directory.
    pub(crate) fn adopt(directory: &Path, database: &Path, origin: &str) -> io::Result<()> {
        let dir = directory.join(RESTORE_DIR);
        remove(&dir)?;
        durable::create_folder(&dir)?;
        copies::make_private(database)?;
        durable::sync_file(database)?;
        durable::rename(database, &dir.join(BACKUP_FILE))?;
        durable::replace(&dir.join(ADOPTED), origin.as_bytes())
    }

    /// The `origin` of an [adopted](Self::adopt) backup that is waiting to be loaded.
    pub(crate) fn adopted(directory: &Path) -> io::Result<Option<String>> {
        let path = directory.join(RESTORE_DIR).join(ADOPTED);
        durable::optional(&path, fs::read_to_string(&path))
    }

    /// Fetches the backup. After a failure, decides whether the node starts without it and waits
    /// for its cluster, starts empty (`None`), or fails.
    fn fetch(
        self,
        plan: config::AutoRestoreConfig,
        joins: bool,
        stop: &Stop,
    ) -> Result<Option<Self>, AutoRestoreError> {
        let is_moment = matches!(plan.goal, RestoreGoal::Moment(..));
        let settings = SettingsSource {
            locations: plan.settings_at,
            is_restored: plan.restores_settings,
            is_named: plan.timeline.is_some(),
            recorded: SourceSettings::default(),
            stop: stop.clone(),
        };
        let fetched =
            self.fetch_goal(plan.goal, plan.timeline, plan.continues_on_failure, settings);
        let fetched =
            fetched.map_err(|error| error.with_directory(self.dir.parent().unwrap_or(&self.dir)));
        let fetch_error = if let Err(AutoRestoreError::Fetch(fetch_error)) = &fetched {
            Some(fetch_error)
        } else {
            None
        };
        let lacks_settings = matches!(fetched, Err(AutoRestoreError::Settings(_)));
        let has_found_log = matches!(fetched, Err(AutoRestoreError::FoundLog(_)));
        let needs_user =
            lacks_settings || has_found_log || fetch_error.is_some_and(FetchError::needs_user);
        // A choice that only the user can make must not keep a member with a new disk from joining
        // its cluster.
        let is_ambiguous = matches!(
            fetch_error,
            Some(FetchError::Diverged(_) | FetchError::NoTimeline(_) | FetchError::Unread { .. })
        );
        let may_wait = joins
            && (is_moment && !plan.continues_on_failure
                || is_ambiguous
                || lacks_settings
                || has_found_log);
        stats::add(if fetched.is_ok() { Stat::DownloadsOk } else { Stat::DownloadsFailed }, 1);
        let error = match fetched {
            Ok(()) => return Ok(Some(self)),
            Err(AutoRestoreError::Fetch(error)) if is_moment && !plan.backup_targets.is_empty() => {
                AutoRestoreError::EndOfLog(error)
            }
            Err(error) => error,
        };
        if may_wait {
            log::warn!("auto-restore: {error}; the node goes on in case its cluster has data");
            durable::remove_dir_tree(&self.dir.join(TEMP_DIR))?;
            durable::create_folder(&self.dir.join(POSTPONED))?;
            return Ok(Some(Self { failure: Some(error.to_string()), ..self }));
        }
        remove(&self.dir)?;
        if !plan.continues_on_failure || needs_user || stop.is_set() {
            return Err(error);
        }
        log::error!("auto-restore: {error}; the node starts empty (continue_on_failure)");
        Ok(None)
    }

    fn fetch_goal(
        &self,
        goal: RestoreGoal,
        timeline: Option<String>,
        continues_on_failure: bool,
        mut settings: SettingsSource,
    ) -> Result<(), AutoRestoreError> {
        let choice = timeline.as_deref().map(Ancestor::choice);
        let options = TimelineOptions {
            timeline,
            is_start: true,
            command: ADVICE.to_owned(),
            ..TimelineOptions::default()
        };
        let cache = restore::Downloads::new(&self.dir);
        TargetLocation::cache_all(&mut settings.locations, &cache);
        let (file, mut origin) = match goal {
            RestoreGoal::NewestBackup(mut sources) => {
                TargetLocation::cache_all(
                    sources.iter_mut().map(|source| &mut source.location),
                    &cache,
                );
                self.fetch_newest(sources, options, continues_on_failure, &mut settings)?
            }
            RestoreGoal::Moment(mut locations, moment) => {
                TargetLocation::cache_all(&mut locations, &cache);
                self.rebuild(locations, options, moment?, &mut settings)?
            }
        };
        origin.add_notes(choice);
        self.keep(&file, &origin, &settings)?;
        Ok(durable::remove_dir_tree(&self.dir.join(TEMP_DIR))?)
    }

    /// Fetches the newest state for a configuration that mentions no log, and returns its path and
    /// lineage. The targets decide whether there is a log to replay.
    fn fetch_newest(
        &self,
        sources: Vec<OpenTarget>,
        mut options: TimelineOptions,
        continues_on_failure: bool,
        settings: &mut SettingsSource,
    ) -> Result<(PathBuf, Lineage), AutoRestoreError> {
        let (stop, staged) = (settings.stop.clone(), self.dir.join(FETCHED));
        let mut has_archive = false;
        for source in &sources {
            match source.has_archive(&stop) {
                Ok(found) => has_archive |= found,
                Err(error) if options.unread.len() + 1 == sources.len() => {
                    return Err(error.into());
                }
                Err(error) => options.unread.push(UnreadTarget::new(&source.location, &error)),
            }
        }
        let replayed = has_archive.then(|| {
            let locations = sources.iter().map(|source| source.location.clone()).collect();
            self.rebuild(locations, options.clone(), Moment::Latest, settings)
        });
        let mut candidates = BackupCandidates::new(sources, options, &stop);
        let fetched = match replayed {
            None => {
                log::info!("auto-restore: fetching {}", candidates.describe());
                candidates.fetch(&staged)?
            }
            // The log was turned off. An older backup may not have all writes of that log.
            Some(Err(AutoRestoreError::Fetch(FetchError::BackupIsLater(_)))) => {
                candidates.newest(&staged)?.1
            }
            Some(Err(AutoRestoreError::Fetch(error))) if !error.is_local() => {
                // `continue_on_failure` applies only if no backup can be fetched either.
                if continues_on_failure {
                    candidates.fetch(&staged)?;
                }
                return Err(AutoRestoreError::FoundLog(error));
            }
            Some(result) => return result,
        };
        settings.recorded = fetched.settings;
        let FetchedBackup { bytes, location: place, ancestry, .. } = fetched;
        log::info!("auto-restore: a database of {bytes} bytes was fetched from {place}");
        Ok((staged, ancestry))
    }

    /// Stores the settings and the origin, and then renames `file` to the backup that will be
    /// loaded.
    fn keep(
        &self,
        file: &Path,
        origin: &Lineage,
        settings: &SettingsSource,
    ) -> Result<(), AutoRestoreError> {
        self.fetch_settings(settings, origin)?;
        durable::replace(&self.dir.join(ORIGIN), origin.to_string().as_bytes())?;
        Ok(durable::rename(file, &self.backup_path())?)
    }

    /// The backup's lineage. It is empty for an adopted backup.
    fn origin(&self) -> Lineage {
        Lineage::parse(&fs::read_to_string(self.dir.join(ORIGIN)).unwrap_or_default())
    }

    /// Builds the state at `moment` from the archives, and returns its path and lineage.
    fn rebuild(
        &self,
        mut locations: Vec<TargetLocation>,
        mut options: TimelineOptions,
        moment: Moment,
        settings: &mut SettingsSource,
    ) -> Result<(PathBuf, Lineage), AutoRestoreError> {
        let stop = &settings.stop;
        for location in &locations {
            location.identities().map_err(FetchError::from)?;
        }
        if moment == Moment::Latest {
            options = options.follow_skipping_closed(&mut locations, stop)?;
        }
        let warn = &mut |text: String| log::warn!("auto-restore: {}", as_fields(&text));
        let archive = ArchiveSet::open(&locations, options, stop, warn)?.pick(moment, warn)?;
        for (same, location) in settings.locations.iter_mut().zip(&locations) {
            same.skipped.clone_from(&location.skipped);
        }
        let (point, _) = archive.locate_confirmed(moment, |_, _| false)?;
        let (timeline, is_named) = (archive.timeline(), archive.abandons_others);
        let origin = restore::ancestry(&locations, timeline, point.entry, is_named, stop);
        archive.others().into_iter().for_each(&mut *warn);
        let place = archive.at_target();
        log::info!("auto-restore: building the state after {point} from the archive{place}");
        let scratch = self.dir.join(TEMP_DIR);
        durable::remove_dir_tree(&scratch).and_then(|()| durable::create_folder(&scratch))?;
        let on_step = &mut |step| match step {
            Step::Skipped(error) => log::error!("{error}; an older one is tried"),
            Step::Reached(point) => log::debug!("auto-restore: at {point}"),
        };
        let built = archive.rebuild_with_fallbacks(point, &scratch, on_step, warn)?;
        settings.recorded.foreign_keys = built.has_foreign_keys;
        settings.recorded = settings.recorded.with_source(built.protected.as_ref());
        Ok((built.path, origin))
    }

    fn backup_path(&self) -> PathBuf {
        self.dir.join(BACKUP_FILE)
    }
}

/// Ends the restore by removing its directory. The directory is renamed first, because removal is
/// not atomic.
fn remove(dir: &Path) -> io::Result<()> {
    let done = dir.with_file_name(DONE);
    durable::remove_dir_tree(&done)?;
    if fs::is_present(dir) {
        durable::rename(dir, &done)?;
    }
    durable::remove_dir_tree(&done)
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum AutoRestoreError {
    #[error(transparent)]
    Config(#[from] ConfigFileError),
    #[error(transparent)]
    Time(#[from] TimeError),
    #[error("{}", describe(.0, None))]
    Fetch(#[from] FetchError),
    /// The configuration implies the end of the log, so the advice cannot be to leave out `at`.
    #[error("{}", describe(.0, Some(WITHOUT_LOG)))]
    EndOfLog(FetchError),
    /// The configuration mentions no log, but a target holds one that cannot be replayed.
    #[error("{}", describe(.0, Some(BY_HAND)))]
    FoundLog(FetchError),
    #[error(
        "the users and settings cannot be read: {0}. Without them, anybody might be able to access \
         the data. Start the node again, or restore only the data: add \"settings\": false to the \
         file of -auto-restore, or settings=false to its URL. A node that requires no login also \
         needs allow_anonymous=true"
    )]
    Settings(ArchiveError),
    #[error(transparent)]
    Absent(#[from] MissingDirectory),
    /// The data directory is locked, full or broken.
    #[error(transparent)]
    Local(#[from] io::Error),
}

impl AutoRestoreError {
    /// Adds the data `directory` to the error if its disk is the cause.
    fn with_directory(self, directory: &Path) -> Self {
        match self {
            Self::Fetch(error) if error.is_local() => ArchiveError::from(error)
                .with_dir_advice(directory, crate::common::os::MOVE_DATA)
                .into(),
            other => other,
        }
    }

    /// Whether a list of the backups would help the user.
    pub(crate) const fn points_to_backups(&self) -> bool {
        matches!(self, Self::Fetch(_) | Self::EndOfLog(_) | Self::FoundLog(_))
    }
}

impl From<ArchiveError> for AutoRestoreError {
    fn from(error: ArchiveError) -> Self {
        Self::Fetch(error.into())
    }
}

/// Words an error for `-auto-restore`. `newest_backup` says how to restore without the log.
fn describe(error: &FetchError, newest_backup: Option<&str>) -> String {
    if let FetchError::Unread { targets, .. } = error {
        return format!(
            "{}\nAn unread target may have later writes. Make it available, or remove it from the \
             file of -auto-restore",
            as_fields(targets)
        );
    }
    let text = error.to_string();
    let Some(advice) = newest_backup else { return as_fields(&text) };
    text.split("restore --newest-copy").map(as_fields).collect::<Vec<_>>().join(advice)
}

/// Rewrites advice about the client's options into advice about the fields of the configuration
/// file.
fn as_fields(text: &str) -> String {
    let field = |word: &str| match word.trim_end().strip_prefix("--timeline=") {
        Some(name) => format!("\"timeline\": \"{name}\",{}", &word[word.trim_end().len()..]),
        None => word.to_owned(),
    };
    let text: String = text.split_inclusive([' ', '\n']).map(field).collect();
    text.replace("with restore --newest-copy", "by leaving out \"at\"")
        .replace("use restore --newest-copy", "leave out the point in time")
        .replace("--exact", "\"before\"")
        .replace("--before", "\"before\":")
        .replace("--at latest", "\"at\": \"latest\"")
        .replace("--identity", "\"identity_file\"")
        .replace("--timeline", "\"timeline\"")
}
