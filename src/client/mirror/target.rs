//! The source of `mirror --from`: the archive at a backup target.
//!
//! A comparison restores the newest state into a temporary directory next to the mirror, and takes
//! the delta from that file. It downloads a full backup, so it happens only if the log cannot lead
//! the mirror further: at the first start, after a load or a recovery of the source, or if the file
//! has been changed.
//!
//! After each change, the position file therefore gets a *resume note*, which names the timeline and
//! the exact content that the position describes. The next run continues from that position if the
//! file still has that content. A kill between a change and its note costs one comparison.

use std::cell::OnceCell;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::position_file::{PositionFile, TimelinePosition};
use super::source::{BUFFER_BYTES, FollowError, MirrorSource, OpenMirror};
use crate::client::failure::{Failure, Status};
use crate::client::point_in_time::{self, temp_dir_in};
use crate::client::session::Session;
use crate::client::signals::interrupt::TempPath;
use crate::client::terminal::{command_line, warn};
use crate::common::os;
use crate::common::os::fs::File;
use crate::engine::export::delta::{self, Checksums};
use crate::engine::write::mirror::{self as file, Mirror, MirrorPosition};
use crate::recovery::restore::{ArchiveError, FollowedTarget, LogOutcome, TimelineOptions};

/// The usual interval at which a source uploads its log.
pub(super) const POLL_EVERY_DEFAULT: Duration = Duration::from_secs(10);

/// How long the log may lag behind a new backup before the mirror downloads that backup instead.
const LOG_LAG_MAX: Duration = Duration::from_mins(1);

/// The longest pause while the target is damaged or the disk is full, because each attempt may
/// download a backup.
const REBUILD_PAUSE_MAX: Duration = Duration::from_mins(5);

pub(super) struct TargetSource {
    target: FollowedTarget,
    mirror: PathBuf,
    /// The mirror's directory, which also receives the temporary files.
    dir: PathBuf,
    /// The interval between polls; `None` for `--once`, which never waits.
    every: Option<Duration>,
    polled_at: Option<Instant>,
    /// The checksum of the name of the timeline to which the mirror's position refers.
    timeline: u64,
    /// The restored state, which is kept because one comparison may need several deltas.
    restored: Option<RestoredState>,
    /// Since when the newest backup has been later than the log.
    lagging_since: Option<Instant>,
}

struct RestoredState {
    path: PathBuf,
    state: TimelinePosition,
    _temp_dir: TempPath,
}

impl TargetSource {
    pub(super) fn new(
        (from, timeline): (&Path, Option<String>),
        mirror: &Path,
        every: Option<Duration>,
        session: &mut Session,
    ) -> Result<Self, Failure> {
        let specs = point_in_time::targets(Some(from), session)?.specs;
        let [spec] = &specs[..] else {
            return Err(Failure::usage("a mirror follows one target: give --from only that one"));
        };
        if spec.location.has_no_log {
            return Err(Failure::usage(
                "a mirror follows the archived log, which this target does not have. To copy its \
                 newest backup, use restore with -o and --replace",
            ));
        }
        let options = TimelineOptions { timeline, command: command_line(), ..Default::default() };
        Ok(Self {
            target: FollowedTarget::new(spec.location.clone(), options)?,
            mirror: mirror.to_owned(),
            dir: os::parent_dir(mirror).to_owned(),
            every,
            polled_at: None,
            timeline: 0,
            restored: None,
            lagging_since: None,
        })
    }

    /// Restores the newest state.
    fn restore(&mut self) -> Result<RestoredState, Failure> {
        self.polled_at = Some(Instant::now());
        let log = self.target.poll(&self.dir, &mut warn)?;
        if log.awaits_backup() {
            return Err(Failure::not_ready(
                "the database has been replaced, and its first backup is not at the target yet",
            ));
        }
        let (dir, temp_dir) = temp_dir_in(&self.dir)?;
        let built = log.build(&dir, &mut warn);
        log.release_cache();
        let (path, position) = built?;
        // A restored file has a rollback journal, but the log's checksums are those of WAL mode.
        let sealed = File::options().write(true).open(&path).and_then(|new| file::seal(&new));
        sealed.map_err(|error| Failure::unwritable(&path, &error))?;
        (self.timeline, self.lagging_since) = (MirrorPosition::checksum_of(log.timeline()), None);
        let state = TimelinePosition::new(position, Some(log.lineage()));
        Ok(RestoredState { path, state, _temp_dir: temp_dir })
    }

    fn apply_log(
        &mut self,
        OpenMirror { file, position: at, .. }: &mut OpenMirror,
        position_file: &mut PositionFile,
    ) -> Result<LogOutcome, FollowError> {
        file.check_untouched().map_err(FollowError::File)?;
        let log = self.target.poll(&self.dir, &mut warn)?;
        if MirrorPosition::checksum_of(log.timeline()) != self.timeline {
            return Err(FollowError::NeedsComparison);
        }
        // Most polls download no large entry, and should not write to the disk.
        let bodies = OnceCell::new();
        let temp_dir = || match bodies.get_or_init(|| temp_dir_in(&self.dir)) {
            Ok((path, _)) => Ok(path.clone()),
            Err(failure) => Err(ArchiveError::Local(failure.text.clone())),
        };
        let outcome = log.follow(*at, &temp_dir, &mut |steps, lineage| {
            position_file.advance(&TimelinePosition::new(*at, Some(lineage.clone())))?;
            let followed =
                file.follow(at, &mut BufReader::with_capacity(BUFFER_BYTES, steps.source));
            position_file.advance(&TimelinePosition::new(*at, Some(lineage)))?;
            position_file.add_note(&resume_note(self.timeline, file))?;
            followed.map(drop).map_err(FollowError::File)
        });
        log.release_cache();
        outcome
    }
}

impl MirrorSource for TargetSource {
    fn delta(
        &mut self,
        sums: Vec<u8>,
        _: &mut Session,
    ) -> Result<(TimelinePosition, Box<dyn Read>), Failure> {
        let restored = self.restored.take().map_or_else(|| self.restore(), Ok)?;
        let RestoredState { path, state, .. } = self.restored.insert(restored);
        let open = || -> io::Result<Box<dyn Read>> {
            let new = File::open(&*path)?;
            let length = new.metadata()?.len();
            Ok(Box::new(delta::difference(Checksums::read(&sums[..])?, new, length)))
        };
        Ok((state.clone(), open().map_err(|error| Failure::unreadable(path.display(), &error))?))
    }

    fn follow(
        &mut self,
        mirror: &mut OpenMirror,
        position_file: &mut PositionFile,
        _: &mut Session,
    ) -> Result<Option<Instant>, FollowError> {
        if let Some((every, polled_at)) = self.every.zip(self.polled_at) {
            std::thread::sleep(every.saturating_sub(polled_at.elapsed()));
        }
        let polled_at = *self.polled_at.insert(Instant::now());
        let outcome = self.apply_log(mirror, position_file)?;
        let lagging_since = self.lagging_since.take().unwrap_or(polled_at);
        match outcome {
            LogOutcome::Current => Ok(Some(polled_at)),
            LogOutcome::BehindBackup
                if self.every.is_some() && lagging_since.elapsed() < LOG_LAG_MAX =>
            {
                self.lagging_since = Some(lagging_since);
                Ok(None)
            }
            LogOutcome::BehindBackup | LogOutcome::Broken => Err(FollowError::NeedsComparison),
        }
    }

    fn finish_comparison(
        &mut self,
        file: &Mirror,
        position: &mut PositionFile,
    ) -> Result<(), Failure> {
        self.restored = None;
        position.add_note(&resume_note(self.timeline, file))
    }

    fn resume(&mut self, position_file: &PositionFile) -> Option<OpenMirror> {
        let (position, note) = position_file.note()?;
        let (timeline, stamp) = note.split_once('.')?;
        self.timeline = u64::from_str_radix(timeline, 16).ok()?;
        Some(OpenMirror::new(Mirror::open(&self.mirror).ok()?.resume(stamp)?, position))
    }

    fn prepare_retry(&mut self, failure: &Failure, _: &mut Session) -> Option<Duration> {
        // Damage at the target ends when the source takes its next backup.
        if matches!(failure.status, Status::BadFile | Status::LocalFile) {
            return Some(REBUILD_PAUSE_MAX);
        }
        self.every.filter(|_| failure.is_retryable())
    }

    fn is_cluster(&self) -> bool {
        false
    }
}

fn resume_note(timeline: u64, file: &Mirror) -> String {
    format!("{timeline:x}.{}", file.stamp())
}
