//! The `mirror` command, which keeps a plain local SQLite file up to date with the cluster, so that
//! any program can read it.
//!
//! The command first compares the checksums of all pages with the leader's and fetches the pages
//! that differ, as a delta backup does. Then it long-polls the leader for new log entries and
//! applies their pages. Any mismatch leads to another full comparison.
//!
//! The mirror may hold writes that the cluster has lost. `position_file` detects that case, and a
//! `ContentRecord` reveals writes by other programs. `preserve` then saves the old content before
//! it is overwritten. `lock_file` excludes a second process.

mod lock_file;
mod position_file;
mod preserve;

use std::io::{self, BufReader, Cursor, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use self::lock_file::{MirrorLockFile, age};
use self::position_file::{PositionFile, TimelinePosition};
use super::backup::PreserveReason;
use super::connection::{
    CallBody, ClientCall, OpenedBody, ServerResponse, SideEffect, TimeoutPolicy,
};
use super::failure::{Failure, Status};
use super::session::Session;
use super::signals::interrupt;
use super::terminal;
use crate::common::os;
use crate::common::os::fs;
use crate::engine::export::delta::{self, Patched};
use crate::engine::write::mirror as file;
use crate::engine::write::mirror::{ContentRecord, MirrorError, MirrorPosition, with_suffix};
use crate::replication::storage::durable;

/// How long one request waits for a change. Between requests, the file is checked and its age is
/// updated.
const WAIT: Duration = Duration::from_secs(10);

/// Minimum time between two requests, so that the mirror of a busy cluster applies entries in
/// batches.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// Interval between full comparisons, which detect silent corruption by a bad disk.
const COMPARE_EVERY: Duration = Duration::from_hours(24);

/// The first and the longest pause after a failure. Local failures have a longer limit, because a
/// comparison that fails locally has read all pages.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const LOCAL_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The HTTP status if the log cannot bring the mirror from its position to the current state.
const PRECONDITION_FAILED: u16 = 412;

const BUFFER_BYTES: usize = 256 << 10;

/// Help text below the options.
const DETAILS: &str = "\
Programs can read FILE with SQLite at any time, even while the cluster is unreachable. FILE is
read-only. Only you can read a new FILE, and also the directory's group if the directory has mode
2750. If FILE was changed by another program, came from another cluster, or has writes that the
cluster has lost, its old contents are first saved next to it. Requires the backup permission.

  quorlite mirror /var/lib/app/mirror.db &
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
}

/// The state of a running `mirror`.
struct MirrorState<'a> {
    file: &'a Path,
    lock_file: MirrorLockFile,
    position_file: PositionFile,
    /// The open mirror to which new entries are applied. `None` if a full comparison is needed.
    following: Option<OpenMirror>,
    /// Whether the file can be patched in place.
    is_patchable: bool,
}

/// An open mirror file that holds the state of the database at `position`.
struct OpenMirror {
    file: file::Mirror,
    position: MirrorPosition,
    /// When the last full comparison ended.
    compared_at: Instant,
}

impl MirrorCommand {
    /// Returns the output of `--age`, or `None` without that option.
    pub(super) fn text(&self) -> Result<Option<Vec<u8>>, Failure> {
        self.age.then(|| Ok(format!("{}\n", age(&self.file)?).into())).transpose()
    }

    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let (lock_file, mut failures) = (MirrorLockFile::claim(&self.file)?, 0);
        let position_file = PositionFile::read(&self.file);
        let mut state = MirrorState {
            file: &self.file,
            lock_file,
            position_file,
            following: None,
            is_patchable: true,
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
                    if self.once || !self.file.exists() || !(is_local || failure.is_retryable()) {
                        return Err(failure);
                    } else if failures == 0 {
                        terminal::print_error(format_args!("{failure}; still trying"));
                    }
                    session.client.next_node();
                    failures += 1;
                    let pause_max = if is_local { LOCAL_PAUSE_MAX } else { PAUSE_MAX };
                    os::backoff(PAUSE, pause_max, failures - 1)
                }
            };
            std::thread::sleep(pause);
        }
    }
}

impl MirrorState<'_> {
    /// Sends one request. Returns the time at which the file is now known to have been up to date,
    /// or `None` if it is not yet.
    fn step(&mut self, session: &mut Session) -> Result<Option<Instant>, Failure> {
        let Some(OpenMirror { file, position: at, compared_at: compared }) = &mut self.following
        else {
            let sent_at = Instant::now();
            self.following = self.compare(session)?;
            return Ok(self.following.as_ref().map(|_| sent_at));
        };
        let target = &format!("db/mirror?watch={}s", WAIT.as_secs());
        let headers = &[("If-Match", format!("\"{}\"", at.text()))];
        let call = ClientCall::get(target).with_timeout(TimeoutPolicy::Transfer(2 * WAIT));
        let response = session.client.send(call.with_headers(headers))?;
        if response.status != PRECONDITION_FAILED && compared.elapsed() < COMPARE_EVERY {
            let (received_at, mut response) = (Instant::now(), check_response(response)?);
            self.position_file.advance(&TimelinePosition::from_response(*at, &response))?;
            let followed =
                file.follow(at, &mut BufReader::with_capacity(BUFFER_BYTES, response.reader()));
            // An older leader, which sends no term ranges, reports the position only in the body.
            self.position_file.advance(&TimelinePosition::from_response(*at, &response))?;
            match followed {
                Ok(is_current) => return Ok(is_current.then_some(received_at)),
                Err(MirrorError::Changed | MirrorError::Unusable) => {
                    terminal::print_error(format_args!(
                        "{}: {}; repairing it",
                        self.file.display(),
                        MirrorError::Changed
                    ));
                }
                Err(error) => {
                    // Truncate the WAL, which may be what has filled the disk.
                    file.checkpoint("TRUNCATE").ok();
                    return Err(self.failure(&error));
                }
            }
        }
        self.is_patchable = self.following.take().is_some_and(|mirror| mirror.file.close());
        Ok(None)
    }

    /// Makes the file equal to the leader's database. Returns `None` if that needs another attempt.
    fn compare(&mut self, session: &mut Session) -> Result<Option<OpenMirror>, Failure> {
        if self.other_file().is_some() {
            // Leave the other file alone until a leader has answered. Its owner may go on writing to
            // it during an outage, and an earlier copy would lack those writes.
            drop(request_whole(session)?);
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
                let (at, mut response) = request_delta(session, sums)?;
                let state = TimelinePosition::from_response(at, &response);
                let sum = Some(file.content_sum());
                if self.reason_to_keep(&state, sum).is_some() {
                    // Close the connection first, because the leader would not wait while a large
                    // file is being preserved.
                    drop((file, response));
                    return self.prepare_for(&state, sum, None, session).map(|()| None);
                }
                self.prepare_for(&state, sum, None, session)?;
                let mut delta = BufReader::with_capacity(BUFFER_BYTES, response.reader());
                file.resync(&mut delta).map(|()| OpenMirror {
                    file,
                    position: at,
                    compared_at: Instant::now(),
                })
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
        let path = with_suffix(self.file, "-mirror-new");
        let (temp_path, mut new) = preserve::create_like(self.file, &path).map_err(local)?;
        let (at, mut response) = request_whole(session)?;
        let state = TimelinePosition::from_response(at, &response);
        let truncated = |error| self.failure(&MirrorError::Cut(error));
        let mut content = Patched::new(io::empty(), response.reader()).map_err(truncated)?;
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
        Ok(Some(OpenMirror { file, position: at, compared_at: Instant::now() }))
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
            preserve::keep(self.file, reason, session.client.settings())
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
        preserve::keep_unopened(self.file, reason, session.client.settings())
            .and_then(|()| ContentRecord::clear(self.file))
            .map_err(|error| self.failure(&MirrorError::Local(error.to_string())))?;
        self.position_file.adopt_file()
    }

    fn failure(&self, error: &MirrorError) -> Failure {
        let is_remote = matches!(error, MirrorError::Cut(_));
        let status = if is_remote { Status::Unreachable } else { Status::LocalFile };
        Failure::new(status, format!("cannot update {}: {error}", self.file.display()))
    }
}

/// Fails on an error status, and marks server errors as retryable.
fn check_response(response: ServerResponse) -> Result<ServerResponse, Failure> {
    if response.lacks_route() {
        return Err(Failure::refused("mirror needs Quorlite 0.4.0 or later, also on the leader"));
    }
    // Every server error is worth a retry, because the next attempt may reach another leader.
    let status = (response.status >= 500).then_some(Status::NotReady);
    response
        .successful()
        .map_err(|error| Failure { status: status.unwrap_or(error.status), ..error })
}

/// Like [`request_delta`], but requests all pages.
fn request_whole(session: &mut Session) -> Result<(MirrorPosition, ServerResponse), Failure> {
    let mut sums = Vec::new();
    delta::checksums(io::empty(), 0).read_to_end(&mut sums).expect("no file is read");
    request_delta(session, sums)
}

/// Requests the pages that differ from the checksums `sums`. Returns the position that the file
/// will have after the delta, and the response, whose remaining body is the delta.
fn request_delta(
    session: &mut Session,
    sums: Vec<u8>,
) -> Result<(MirrorPosition, ServerResponse), Failure> {
    let (length, sums) = (sums.len() as u64, std::rc::Rc::<[u8]>::from(sums));
    let mut open = || Ok::<OpenedBody, _>((Box::new(Cursor::new(sums.clone())), Some(length)));
    let timeout_policy = TimeoutPolicy::Transfer(session.client.settings().timeout);
    let call = ClientCall::post("db/mirror", CallBody::Stream(&mut open), SideEffect::None)
        .with_timeout(timeout_policy);
    let mut response = check_response(session.client.send(call)?)?;
    let at = MirrorPosition::read(&mut response.reader());
    Ok((at.map_err(|error| super::connection::cut_short(SideEffect::None, &error))?, response))
}
