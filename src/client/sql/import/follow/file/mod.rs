//! `import --follow FILE`: stores the lines of a growing file, across restarts and log rotations.
//!
//! The read position is committed in the same transaction as the rows, so the client keeps no state
//! on its own host. The position has a *mark* (`FileMark`) for each recent file: the offsets and
//! checksums of some line ends, which identify the file by its content.
//!
//! At the start, and whenever the directory changes, the follower builds a *plan* that matches the
//! marks to the present files and has one cursor for each file to read. The main loop reads a chunk
//! of lines, checks that the plan is still current, and then stores the chunk.
//!
//! | file      | purpose                                               |
//! |-----------|-------------------------------------------------------|
//! | position  | describes how far each file has been read             |
//! | stored    | keeps the position in the cluster                     |
//! | directory | lists the followed file and its rotated files         |
//! | content   | reads plain and compressed files                      |
//! | plan      | decides which files to read, and from which offset    |
//! | cursor    | reads the next lines of one file                      |

mod content;
mod cursor;
mod directory;
mod plan;
mod position;
mod stored;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use self::cursor::FileChunk;
use self::directory::RotationRole;
use self::plan::{FileWarning, ReadingPlan};
use self::position::{FollowPosition, InodeBirth};
use self::stored::StoredPosition;
pub(in crate::client) use self::stored::followed_tables;
use super::outage;
use super::parser::LineParser;
use super::sender::OnceSender;
use super::table::FollowedTable;
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::sql::import::lines::BadLine;
use crate::client::sql::import::options::ImportCommand;
use crate::client::sql::import::pipe::Pipe;
use crate::client::terminal;
use crate::common::os::{self, fs};

/// How long to sleep at the end of the file. A line should be stored within a second, and this
/// leaves the rest of that second for the write.
const POLL_TIME: Duration = Duration::from_millis(250);

/// How long to wait for a file that is being rewritten in place, as by `curl -o`. A file that was
/// merely truncated looks the same, so its new lines are delayed by at most this time.
const REWRITE_TIME_MAX: Duration = Duration::from_mins(1);

/// Whether the input is a regular file. A missing file also counts if it has rotated files, because
/// the writer may not have recreated it yet.
pub(in crate::client::sql::import) fn is_file_input(import: &ImportCommand) -> bool {
    let path = Path::new(&import.file);
    let is_rotated =
        || !fs::is_present(path) && directory::family(path).is_ok_and(|files| !files.is_empty());
    import.file != "-" && (fs::is_file(path) || is_rotated())
}

/// Stores the lines of a file until a signal arrives.
pub(in crate::client::sql::import) fn from_file(
    import: &ImportCommand,
    session: &mut Session,
    pipe: &Pipe,
) -> Result<(), Failure> {
    let unreadable = |error| Failure::unreadable(&import.file, &error);
    let table = FollowedTable::fetch(import, session, pipe)?;
    let mut follower = FileFollower {
        table: &table,
        path: Path::new(&import.file),
        sender: OnceSender::new(&table),
        stored: StoredPosition::new(import).map_err(unreadable)?,
        plan: ReadingPlan::default(),
        reported_files: BTreeSet::new(),
        has_waited: false,
    };
    follower.resume(session)?;
    while !pipe.is_signalled() {
        let chunk = follower.next_chunk().map_err(unreadable)?;
        // Check the plan after the read, because only that shows that the lines came from the
        // intended file.
        if !follower.plan.is_current(follower.path).map_err(unreadable)? {
            follower.replan(&follower.plan.position(None))?;
        } else if let Some((index, chunk)) = chunk {
            let is_at_end = chunk.is_at_end() && index + 1 == follower.plan.cursors.len();
            follower.store(session, index, chunk)?;
            table.report_new_notes(session);
            if is_at_end {
                follower.wait_for_lines(session)?;
            }
        } else {
            follower.wait_for_lines(session)?;
        }
    }
    Ok(())
}

/// The state of an import that follows one file and its rotated files.
struct FileFollower<'t> {
    table: &'t FollowedTable<'t>,
    path: &'t Path,
    sender: OnceSender<'t>,
    stored: StoredPosition<'t>,
    plan: ReadingPlan,
    /// The rotated files whose damaged or incomplete end has already been reported.
    reported_files: BTreeSet<InodeBirth>,
    /// Whether the message about waiting for more lines has been printed.
    has_waited: bool,
}

impl FileFollower<'_> {
    /// Fetches the position from the cluster, and continues reading from there.
    fn resume(&mut self, session: &mut Session) -> Result<(), Failure> {
        let position =
            outage::retry(session, self.table.pipe, |session| self.stored.fetch(session))?;
        self.replan(&position)?;
        if let Some(cursor) = self.plan.cursors.iter().rfind(|cursor| cursor.has_rows) {
            let (path, line) = (cursor.listed.path.display(), cursor.mark.end().line);
            session.terminal.remark(format_args!("resuming after line {line} of {path}"));
        }
        Ok(())
    }

    /// Builds a new plan for `position`, retrying until the directory does not change during
    /// planning, and prints the plan's warnings.
    fn replan(&mut self, position: &FollowPosition) -> Result<(), Failure> {
        let open = self.plan.cursors.iter().rfind(|cursor| cursor.has_rows);
        let start = Instant::now();
        let plan = loop {
            let awaited = open.filter(|_| start.elapsed() < REWRITE_TIME_MAX);
            let attempt = ReadingPlan::new(self.path, position, open).and_then(|mut plan| {
                let waits =
                    awaited.map_or(Ok(false), |cursor| plan.may_be_half_rewritten(&cursor.mark))?;
                Ok((!waits && plan.is_current(self.path)?).then_some(plan))
            });
            match attempt {
                Ok(Some(plan)) => break plan,
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(Failure::unreadable(self.path.display(), &error));
                }
                _ if self.table.pipe.is_signalled() => {
                    return Err(Failure::silent(Status::Interrupted));
                }
                Ok(None) | Err(_) => std::thread::sleep(POLL_TIME),
            }
        };
        for warning in &plan.warnings {
            if matches!(warning, FileWarning::Gone(..)) || !self.plan.warnings.contains(warning) {
                terminal::print_error(warning);
            }
        }
        self.plan = plan;
        Ok(())
    }

    /// Reads from the oldest file that has more lines. Returns the index of its cursor and the
    /// lines, or `None` if no file has any.
    fn next_chunk(&mut self) -> io::Result<Option<(usize, FileChunk)>> {
        let mut layout = None;
        for (index, cursor) in self.plan.cursors.iter_mut().enumerate() {
            // A new file inherits the format of the previous file, because a writer that does not
            // notice the rotation does not repeat its header.
            if let Some(layout) = layout
                && cursor.mark.points.is_empty()
            {
                cursor.mark.layout = layout;
            }
            if let Some(chunk) = cursor.read(self.table.import.encoding)? {
                return Ok(Some((index, chunk)));
            }
            layout = Some(cursor.mark.layout.clone());
            let damage = cursor.text.damage.as_ref().map(ToString::to_string);
            if let Some(reason) = damage.or(cursor.rest.as_ref().map(ToString::to_string))
                && cursor.listed.role != RotationRole::Live
                && self.reported_files.insert(cursor.listed.inode)
            {
                terminal::print_error(format_args!(
                    "{}:{}: {reason}. The end of this rotated file is not stored, and the next file \
                     may begin with the rest of a line",
                    cursor.listed.path.display(),
                    cursor.mark.end().line + 1
                ));
            }
        }
        Ok(None)
    }

    /// Parses and stores the lines that the cursor at `index` has read, and advances its mark.
    fn store(
        &mut self,
        session: &mut Session,
        index: usize,
        mut chunk: FileChunk,
    ) -> Result<(), Failure> {
        let (cursor, pipe) = (&self.plan.cursors[index], self.table.pipe);
        let (name, now) = (cursor.listed.path.display().to_string(), os::unix_milliseconds());
        let mut parser = LineParser::new(self.table, &name, cursor.mark.layout.clone())?;
        let mut last = cursor.mark.end().line;
        pipe.settle(last, 0);
        // If a rotation split a line, its two parts are not joined, because the rotation may have
        // dropped bytes between them.
        if last == 0
            && self.plan.begins_within_line(index)
            && let Some(line) = chunk.lines.first_mut()
        {
            let text = std::mem::take(&mut line.text);
            line.fault = Some(BadLine::Rest(String::from_utf8_lossy(&text).into_owned()));
        }
        let parsed: Result<(), Failure> =
            chunk.lines.iter().zip(1..).try_for_each(|(line, next)| {
                last += 1;
                if let Some(fault) = &line.fault {
                    pipe.leave_out(&format!("{name}:{last}: {fault}"));
                }
                if !matches!(line.fault, Some(BadLine::Rest(_))) {
                    let later = chunk.lines[next..].iter();
                    let sample = || {
                        later
                            .clone()
                            .flat_map(|line| line.text.iter().chain(b"\n"))
                            .copied()
                            .collect()
                    };
                    parser.read(last, &line.text, || now, &sample)?;
                }
                if chunk.layouts.last().is_none_or(|(_, layout)| *layout != parser.layout) {
                    chunk.layouts.push((last, parser.layout.clone()));
                }
                Ok(())
            });
        chunk.first_row = parser.rows.inserts.first().map(|insert| insert.line);
        // Sync the file first, so that a power cut cannot remove lines that are already stored. Not
        // every file system supports this. On those that do not, the checksums in the mark detect
        // the lost lines.
        fs::sync_foreign(&cursor.text.file).ok();
        let position_at = |line| self.plan.position(Some((index, &cursor.mark_at(&chunk, line))));
        let is_sent =
            self.sender.send(session, &mut self.stored.change(&position_at), &parser.rows)?;
        pipe.state().counts.unconfirmed = 0;
        if !is_sent {
            terminal::print_error(format_args!(
                "{name}: a restore or another import has changed the stored position, so this \
                 import resumes from there"
            ));
            return self.resume(session);
        }
        let cursor = &mut self.plan.cursors[index];
        cursor.mark = cursor.mark_at(&chunk, last);
        cursor.has_rows |= chunk.first_row.is_some();
        parsed
    }

    /// Sleeps to let more lines accumulate. Fails if no line fits the table. That is checked only
    /// here, at the end of the file, because good lines may follow many bad lines.
    fn wait_for_lines(&mut self, session: &Session) -> Result<(), Failure> {
        self.sender.check_fit()?;
        if !std::mem::replace(&mut self.has_waited, true) {
            session.terminal.remark(format_args!(
                "waiting for more lines in {}, until a signal. Only an import from standard input \
                 stops at the end of a file",
                self.path.display()
            ));
        }
        std::thread::sleep(POLL_TIME);
        Ok(())
    }
}
