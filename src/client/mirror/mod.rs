//! The `mirror` command, which keeps a plain local SQLite file up to date with the cluster or with a
//! backup target, so that any program can read it.
//!
//! The command first compares the checksums of all pages with those of its `source`, and fetches the
//! pages that differ, as a delta backup does. Then it polls the source for new log entries and
//! applies their pages. Any mismatch leads to another full comparison.
//!
//! The mirror may hold writes that the source has lost. `position_file` detects that case, and a
//! `ContentRecord` reveals writes by other programs. `preserve` then saves the old content before
//! it is overwritten. `lock_file` excludes a second process.

mod cluster;
mod lock_file;
mod position_file;
mod preserve;
mod source;
mod target;

use std::io::{self, BufReader, Read, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use self::cluster::ClusterSource;
use self::lock_file::{MirrorLockFile, age};
use self::position_file::{PositionFile, TimelinePosition};
use self::source::{BUFFER_BYTES, FollowError, MirrorSource, OpenMirror};
use self::target::{POLL_EVERY_DEFAULT, TargetSource};
use super::backup::{PreserveReason, aside};
use super::command_line::values::read_duration;
use super::connection::ConnectionSettings;
use super::failure::{Failure, Status};
use super::session::Session;
use super::signals::interrupt;
use super::terminal;
use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs;
use crate::engine::export::delta::{self, Patched};
use crate::engine::files::own_names;
use crate::engine::write::mirror as file;
use crate::engine::write::mirror::{ContentRecord, MirrorError, with_suffix};

/// Minimum time between two requests, so that the mirror of a busy cluster applies entries in
/// batches.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// Interval between full comparisons, which detect silent corruption by a bad disk.
const COMPARE_EVERY: Duration = Duration::from_hours(24);

/// The first pause after a failure, and the longest one after a local failure, which is long because
/// a comparison that fails locally has read all pages.
const PAUSE: Duration = Duration::from_millis(100);
const LOCAL_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Help text below the options.
const DETAILS: &str = "\
Programs can read FILE with SQLite at any time, even while the cluster is unreachable. FILE is
read-only. Only you can read a new FILE, and also the directory's group if the directory has mode
2750. If FILE was changed by another program, came from another cluster, or has writes that the
cluster has lost, its old contents are first saved next to it. Requires the backup permission.

With --from, FILE follows the backups of a cluster or of a protected file, and no node is contacted.

  quorlite mirror /var/lib/app/mirror.db &
  quorlite mirror --from s3://bucket/gateway-7 gateway-7.db &
  sqlite3 -readonly /var/lib/app/mirror.db 'SELECT * FROM settings'
  [ \"$(quorlite mirror --age /var/lib/app/mirror.db)\" -lt 60 ] || echo outdated
";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(super) struct MirrorCommand {
    /// The SQLite file, which is created if it does not exist
    file: PathBuf,
    /// Update the file once, and exit
    #[arg(long)]
    once: bool,
    /// Print the seconds since the file was last known to be up to date, without contacting a node
    #[arg(long, conflicts_with = "once")]
    age: bool,
    /// Follow the archive at this URL or in this file with one target, instead of a server
    #[arg(long, value_name = "URL|FILE", conflicts_with = "age")]
    from: Option<PathBuf>,
    /// With --from: follow this timeline and what continues it, if several have diverged
    #[arg(long, value_name = "NAME", requires = "from")]
    timeline: Option<String>,
    /// With --from: the time between looks at the target, 10s by default
    #[arg(long, value_name = "DURATION", value_parser = read_duration)]
    #[arg(requires = "from", conflicts_with = "once")]
    every: Option<Duration>,
}

/// The state of a running `mirror`.
struct MirrorState<'a> {
    file: &'a Path,
    source: Box<dyn MirrorSource>,
    lock_file: MirrorLockFile,
    position_file: PositionFile,
    /// The open mirror to which new entries are applied. `None` if a full comparison is needed.
    following: Option<OpenMirror>,
    /// Whether the file can be patched in place.
    is_patchable: bool,
    /// False once following has shown that only a comparison can bring the file up to date.
    may_resume: bool,
}

impl MirrorCommand {
    /// Returns the output of `--age`, or `None` without that option.
    pub(super) fn text(&self) -> Result<Option<Vec<u8>>, Failure> {
        self.age.then(|| Ok(format!("{}\n", age(&self.file)?).into())).transpose()
    }

    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let source: Box<dyn MirrorSource> = match &self.from {
            Some(from) => {
                let every = (!self.once).then(|| self.every.unwrap_or(POLL_EVERY_DEFAULT));
                let target = (from.as_path(), self.timeline.clone());
                Box::new(TargetSource::new(target, &self.file, every, session)?)
            }
            None => Box::new(ClusterSource),
        };
        let (lock_file, mut failures) = (MirrorLockFile::claim(&self.file)?, 0);
        let position_file = PositionFile::read(&self.file);
        let mut state = MirrorState {
            file: &self.file,
            source,
            lock_file,
            position_file,
            following: None,
            is_patchable: true,
            may_resume: true,
        };
        loop {
            let sent_at = Instant::now();
            let pause = match state.step(session) {
                Ok(current) => {
                    current.inspect(|at| state.lock_file.record_up_to_date(at.elapsed()));
                    if self.once && current.is_some() {
                        return Ok(());
                    } else if current.is_some() && std::mem::take(&mut failures) > 0 {
                        session.terminal.remark("quorlite: the mirror is up to date again");
                    }
                    POLL_EVERY.saturating_sub(sent_at.elapsed())
                }
                Err(failure) => {
                    let is_local = failure.status == Status::LocalFile;
                    let pause_max = (state.source.prepare_retry(&failure, session))
                        .or(is_local.then_some(LOCAL_PAUSE_MAX))
                        .filter(|_| !self.once && self.file.exists());
                    let Some(pause_max) = pause_max else { return Err(failure) };
                    if failures == 0 {
                        terminal::print_error(format_args!("{failure}; still trying"));
                    }
                    failures += 1;
                    os::backoff(PAUSE, pause_max, failures - 1)
                }
            };
            std::thread::sleep(pause);
        }
    }
}

impl MirrorState<'_> {
    /// Polls the source once. Returns the time at which the file is now known to have been up to
    /// date, or `None` if it is not yet.
    fn step(&mut self, session: &mut Session) -> Result<Option<Instant>, Failure> {
        if std::mem::take(&mut self.may_resume) && self.file.exists() && self.other_file().is_none()
        {
            self.following = self.source.resume(&self.position_file);
        }
        let Some(mirror) = &mut self.following else {
            let sent_at = Instant::now();
            self.following = self.compare(session)?;
            let Some(mirror) = &self.following else { return Ok(None) };
            self.source.finish_comparison(&mirror.file, &mut self.position_file)?;
            return Ok(Some(sent_at));
        };
        // Resuming checks all pages too, and downloads nothing.
        self.may_resume = mirror.compared_at.elapsed() >= COMPARE_EVERY;
        if !self.may_resume {
            match self.source.follow(mirror, &mut self.position_file, session) {
                Ok(current) => return Ok(current),
                Err(FollowError::NeedsComparison) => {}
                Err(FollowError::Source(failure)) => return Err(failure),
                Err(FollowError::File(MirrorError::Changed | MirrorError::Unusable)) => {
                    terminal::print_error(format_args!(
                        "{}: {}; repairing it",
                        self.file.display(),
                        MirrorError::Changed
                    ));
                }
                Err(FollowError::File(error)) => {
                    // Truncate the WAL, which may be what has filled the disk.
                    mirror.file.checkpoint("TRUNCATE").ok();
                    return Err(self.failure(&error));
                }
            }
        }
        self.is_patchable = self.following.take().is_some_and(|mirror| mirror.file.close());
        Ok(None)
    }

    /// Makes the file equal to the source's database. Returns `None` if that needs another attempt.
    fn compare(&mut self, session: &mut Session) -> Result<Option<OpenMirror>, Failure> {
        if self.other_file().is_some() {
            // Leave the other file alone until the source has answered. Its owner may go on writing
            // to it during an outage, and an earlier copy would lack those writes.
            drop(self.request_whole(session)?);
            self.keep_other_file(session)?;
        }
        if !self.is_patchable || !self.file.exists() {
            let following = self.recreate(session)?;
            self.is_patchable = true;
            return Ok(following);
        }
        let opened = file::Mirror::open(self.file).and_then(|file| Ok((file.checksums()?, file)));
        let patched = match opened {
            Ok((sums, mut file)) => {
                let (state, delta) = self.source.delta(sums, session)?;
                let sum = Some(file.content_sum());
                if self.reason_to_keep(&state, sum).is_some() {
                    // Close the connection first, because the leader would not wait while a large
                    // file is being preserved.
                    drop((file, delta));
                    return self.prepare_for(&state, sum, None, session).map(|()| None);
                }
                self.prepare_for(&state, sum, None, session)?;
                let mut delta = BufReader::with_capacity(BUFFER_BYTES, delta);
                file.resync(&mut delta).map(|()| OpenMirror::new(file, state.position))
            }
            Err(error) => Err(error),
        };
        match patched {
            Err(MirrorError::Unusable) => {
                self.is_patchable = false;
                Ok(None)
            }
            patched => patched.map(Some).map_err(|error| self.failure(&error)),
        }
    }

    /// Downloads a new file and renames it into place once it is complete. Returns `None` if
    /// another program wrote to the file before it could be opened, so that it needs a comparison.
    fn recreate(&mut self, session: &mut Session) -> Result<Option<OpenMirror>, Failure> {
        let local = |error| Failure::local(self.file.display(), &error);
        let path = with_suffix(self.file, own_names::NEW_MIRROR);
        let (temp_path, mut new) = aside::create_like(self.file, &path).map_err(local)?;
        let (state, delta) = self.request_whole(session)?;
        let truncated = |error| self.failure(&MirrorError::Cut(error));
        let mut content = Patched::new(io::empty(), delta).map_err(truncated)?;
        let mut buffer = vec![0; BUFFER_BYTES];
        while content.sha256().is_none() {
            let count = content.read(&mut buffer).map_err(truncated)?;
            new.write_all(&buffer[..count]).map_err(local)?;
        }
        let sealed = file::seal(&new).map_err(local)?;
        durable::sync(&new, &path).map_err(local)?;
        drop(new);
        self.lock_file.allow_overwrite(self.file)?;
        self.keep_other_file(session)?;
        let sum = file::Mirror::open(self.file).ok().map(|file| file.content_sum());
        self.prepare_for(&state, sum, Some(&path), session)?;
        if self.file.exists() {
            let name = self.file.display();
            terminal::print_error(format_args!(
                "{name} was recreated: its readers must open it again"
            ));
            file::Mirror::open(self.file).map(file::Mirror::retire).ok();
        }
        ContentRecord::clear(self.file).map_err(local)?;
        // Remove the old WAL first, because SQLite would apply it to the new file.
        let publish = || {
            let mut old =
                ["", "-wal", "-shm"].into_iter().map(|ending| with_suffix(self.file, ending));
            old.try_for_each(|path| durable::unlink(&path).map(drop))?;
            fs::rename(&path, self.file)
        };
        temp_path.publish(self.file, publish).map_err(local)?;
        // This command keeps running, so a later signal must not report the file as just published.
        interrupt::forget_published();
        let file = file::Mirror::open(self.file).map_err(|error| self.failure(&error))?;
        if !file.was_opened_as(sealed) {
            // No content has these checksums, so the next comparison saves the file.
            ContentRecord { sums: [0; 2], main: None }.write(self.file).map_err(local)?;
            return Ok(None);
        }
        file.record_content().map_err(|error| self.failure(&error))?;
        Ok(Some(OpenMirror::new(file, state.position)))
    }

    /// Requests the delta that has all pages.
    fn request_whole(
        &mut self,
        session: &mut Session,
    ) -> Result<(TimelinePosition, Box<dyn Read>), Failure> {
        let mut sums = Vec::new();
        delta::checksums(io::empty(), 0).read_to_end(&mut sums).expect("no file is read");
        self.source.delta(sums, session)
    }

    /// Returns why the file must be saved before it gets the content of `state`. `sum` is the
    /// checksum of its content, or `None` if SQLite cannot read it.
    fn reason_to_keep(&self, state: &TimelinePosition, sum: Option<u64>) -> Option<PreserveReason> {
        let is_changed = ContentRecord::read(self.file)
            .is_some_and(|record| sum.is_none_or(|sum| !record.sums.contains(&sum)));
        self.position_file.reason_to_keep(state).or(is_changed.then_some(PreserveReason::Changed))
    }

    /// Must be called before the file is overwritten with `state`, or replaced by `new_file`.
    /// Preserves the file if it may be the last copy of some writes, and records the new position.
    fn prepare_for(
        &mut self,
        state: &TimelinePosition,
        sum: Option<u64>,
        new_file: Option<&Path>,
        session: &Session,
    ) -> Result<(), Failure> {
        self.keep_other_file(session)?;
        if let Some(reason) = self.reason_to_keep(state, sum) {
            let saved = |sum| ContentRecord { sums: [sum; 2], main: None }.write(self.file);
            preserve::keep(self.file, reason, self.cluster(session))
                .and_then(|()| sum.map_or_else(|| ContentRecord::clear(self.file), saved))
                .map_err(|error| self.failure(&MirrorError::Local(error.to_string())))?;
        }
        self.position_file.replace(state, new_file)
    }

    /// Returns a reason if another database may have taken the place of the mirror's main file.
    fn other_file(&self) -> Option<PreserveReason> {
        if self.position_file.is_mirror_replaced() {
            return Some(PreserveReason::Unknown);
        }
        let record = ContentRecord::read(self.file)?;
        record.is_main_overwritten(self.file).then_some(PreserveReason::Changed)
    }

    /// Preserves a file that has replaced or overwritten the mirror. Must be called before SQLite
    /// opens the file, because SQLite would apply the former mirror's WAL to it.
    fn keep_other_file(&mut self, session: &Session) -> Result<(), Failure> {
        let Some(reason) = self.other_file() else { return Ok(()) };
        preserve::keep_unopened(self.file, reason, self.cluster(session))
            .and_then(|()| ContentRecord::clear(self.file))
            .map_err(|error| self.failure(&MirrorError::Local(error.to_string())))?;
        self.position_file.adopt_file()
    }

    /// The connection for advice that compares a saved file with the cluster, if that is the source.
    fn cluster<'s>(&self, session: &'s Session) -> Option<&'s ConnectionSettings> {
        self.source.is_cluster().then(|| session.client.settings())
    }

    fn failure(&self, error: &MirrorError) -> Failure {
        let is_remote = matches!(error, MirrorError::Cut(_));
        let status = if is_remote { Status::Unreachable } else { Status::LocalFile };
        Failure::new(status, format!("cannot update {}: {error}", self.file.display()))
    }
}
