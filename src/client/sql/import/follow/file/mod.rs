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
use self::plan::{ChangedFile, FileWarning, ReadingPlan};
use self::position::{FileMark, FollowPosition, InodeBirth};
use self::stored::StoredPosition;
pub(in crate::client) use self::stored::followed_tables;
use super::sender::OnceSender;
use super::{new_parser, outage, refresh_table};
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::sql::import::options::ImportCommand;
use crate::client::sql::import::parser::{RowParser, Step};
use crate::client::sql::import::pipe::Pipe;
use crate::client::sql::import::text::{CHUNK_BYTES, Flow, Lines};
use crate::client::sql::import::wire::RowPlace;
use crate::client::sql::{record_limit, source};
use crate::client::terminal;
use crate::common::os::fs;

/// How long to sleep at the end of the file. A line should be stored within a second, and this
/// leaves the rest of that second for the write.
const POLL_TIME: Duration = Duration::from_millis(250);

/// How often to check whether a restore has removed stored rows. A finished log sends no request
/// that would show it.
const IDLE_CHECK_TIME: Duration = Duration::from_secs(10);

/// How long to wait for a file that is being rewritten in place, as by `curl -o`. A file that was
/// merely truncated looks the same, so the error about it is delayed by at most this time.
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
    let unreadable = |error| source::unreadable(&import.file, &error);
    let mut follower = FileFollower {
        import,
        pipe,
        path: Path::new(&import.file),
        sender: OnceSender::new(import, pipe),
        stored: StoredPosition::new(import).map_err(unreadable)?,
        plan: ReadingPlan::default(),
        parser: None,
        reported_files: BTreeSet::new(),
        has_waited: false,
        checked_at: Instant::now(),
    };
    follower.resume(session)?;
    while !pipe.is_signalled() {
        let chunk = follower.next_chunk().map_err(unreadable)?;
        // Check the plan after the read, because only that shows that the lines came from the
        // intended file.
        if !follower.plan.is_current(follower.path).map_err(unreadable)? {
            follower.replan(&follower.plan.position(None), None)?;
        } else if let Some((index, chunk)) = chunk {
            let is_at_end =
                chunk.flow != Flow::Continues && index + 1 == follower.plan.cursors.len();
            follower.store(session, index, &chunk)?;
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
struct FileFollower<'i> {
    import: &'i ImportCommand,
    pipe: &'i Pipe,
    path: &'i Path,
    sender: OnceSender<'i>,
    stored: StoredPosition<'i>,
    plan: ReadingPlan,
    /// The latest parser, with the index of the cursor whose lines it has read.
    parser: Option<(usize, RowParser)>,
    /// The files whose damaged or incomplete end has already been reported.
    reported_files: BTreeSet<(InodeBirth, bool)>,
    /// Whether the message about waiting for more lines has been printed.
    has_waited: bool,
    /// When the stored position was last checked while waiting.
    checked_at: Instant,
}

impl FileFollower<'_> {
    /// Fetches the position from the cluster, and continues reading from there.
    fn resume(&mut self, session: &mut Session) -> Result<(), Failure> {
        let position = outage::retry(session, self.pipe, |session| self.stored.fetch(session))?;
        // This reports a wrong table or option before the file has any lines.
        new_parser(self.import, session, self.pipe, &self.import.file)?;
        self.replan(&position, self.stored.resume_line())?;
        if let Some(cursor) = self.plan.cursors.iter().rfind(|cursor| cursor.has_rows) {
            let (path, line) = (cursor.listed.path.display(), cursor.mark.end().line);
            session.terminal.remark(format_args!("resuming after line {line} of {path}"));
        }
        Ok(())
    }

    fn resume_after_move(&mut self, session: &mut Session) -> Result<(), Failure> {
        terminal::print_error(format_args!(
            "{}: a restore or another import has changed the stored position, so this import \
             resumes from there",
            self.path.display()
        ));
        self.resume(session)
    }

    /// Builds a new plan for `position`, retrying until the directory does not change during
    /// planning, and prints the plan's warnings. Fails if a file was edited, unless the user has
    /// chosen the `line` at which to continue.
    fn replan(&mut self, position: &FollowPosition, line: Option<u64>) -> Result<(), Failure> {
        let open = self.plan.cursors.iter().rfind(|cursor| cursor.has_rows);
        let (start, encoding) = (Instant::now(), self.import.charset(true));
        let plan = loop {
            let awaited = open.filter(|_| start.elapsed() < REWRITE_TIME_MAX);
            let attempt = ReadingPlan::new(self.path, position, open, encoding);
            let attempt = attempt.and_then(|mut plan| {
                let waits =
                    awaited.map_or(Ok(false), |cursor| plan.may_be_half_rewritten(&cursor.mark))?;
                Ok((!waits && (plan.changed.is_some() || plan.is_current(self.path)?))
                    .then_some(plan))
            });
            match attempt {
                Ok(Some(plan)) => break plan,
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(Failure::unreadable(self.path.display(), &error));
                }
                _ if self.pipe.is_signalled() => return Err(Failure::silent(Status::Interrupted)),
                Ok(None) | Err(_) => std::thread::sleep(POLL_TIME),
            }
        };
        for warning in &plan.warnings {
            if matches!(warning, FileWarning::Gone(..)) || !self.plan.warnings.contains(warning) {
                terminal::print_error(warning);
            }
        }
        (self.plan, self.parser) = (plan, None);
        match (line, &self.plan.changed) {
            (Some(line), _) => self.seek(line),
            (None, Some(changed)) => Err(self.changed_failure(changed)),
            (None, None) => Ok(()),
        }
    }

    fn changed_failure(&self, ChangedFile { listed, read, known }: &ChangedFile) -> Failure {
        let known_lines = match known {
            0 => "None of its lines is known to be stored".to_owned(),
            _ => format!("Its line {known} is the last that is known to be stored"),
        };
        Failure::usage(format!(
            "{} was edited or has shrunk after it was read up to line {read}, so going on could \
             lose or repeat lines. {known_lines}. Check which line the table lacks first, and \
             continue there, as with {}",
            listed.path.display(),
            self.stored.resume_option(known + 1)
        ))
    }

    /// Continues at `line` of the changed file, or else of the file that was read last.
    fn seek(&mut self, line: u64) -> Result<(), Failure> {
        let changed = self.plan.changed.take().map(|changed| changed.listed.inode);
        let cursors = &mut self.plan.cursors;
        let index = cursors.iter().rposition(|cursor| {
            changed.map_or(cursor.has_rows, |inode| cursor.listed.inode == inode)
        });
        let Some(cursor) = cursors.get_mut(index.unwrap_or(0)) else { return Ok(()) };
        let path = cursor.listed.path.display().to_string();
        match cursor.seek(self.import.charset(true), line) {
            Ok(true) => Ok(()),
            Ok(false) => {
                Err(Failure::usage(format!("{path} ends before line {line} of --resume-at")))
            }
            Err(error) => Err(Failure::unreadable(path, &error)),
        }
    }

    /// Reads from the oldest file that has changed. Returns the index of its cursor and the lines,
    /// or `None` if no file has.
    fn next_chunk(&mut self) -> io::Result<Option<(usize, FileChunk)>> {
        // The writer has finished the files before the newest one that has text.
        let mut newest = 0;
        for (index, cursor) in self.plan.cursors.iter().enumerate() {
            newest = if cursor.text.file.metadata()?.len() > 0 { index } else { newest };
        }
        let mut layout = None;
        for index in 0..self.plan.cursors.len().min(newest + 1) {
            // A copy may end in the middle of a line.
            let is_whole = self.plan.was_copied(&self.plan.cursors[index]) == Some(false);
            let cursor = &mut self.plan.cursors[index];
            // A new file inherits the format of the previous file, because a writer that does not
            // notice the rotation does not repeat its header.
            if let Some(layout) = layout
                && cursor.mark.points.is_empty()
            {
                cursor.mark.layout = layout;
            }
            if let Some(chunk) =
                cursor.read(self.import.charset(true), index < newest && is_whole)?
            {
                return Ok(Some((index, chunk)));
            }
            layout = Some(cursor.mark.layout.clone());
        }
        Ok(None)
    }

    /// Parses and stores the lines that the cursor at `index` has read, and advances its mark.
    fn store(
        &mut self,
        session: &mut Session,
        index: usize,
        chunk: &FileChunk,
    ) -> Result<(), Failure> {
        let (pipe, cursor) = (self.pipe, &self.plan.cursors[index]);
        let name = cursor.listed.path.display().to_string();
        let mut parser = match self.parser.take() {
            Some((earlier, parser)) if earlier == index => parser,
            Some(_) | None => {
                let mut parser = new_parser(self.import, session, pipe, &name)?;
                let reopen =
                    cursor.text.reopener().map_err(|error| Failure::unreadable(&name, &error))?;
                (parser.is_log_file, parser.context.reopen) = (true, Some(reopen));
                parser.context.layout.clone_from(&cursor.mark.layout);
                self.sender.clear_setup();
                parser
            }
        };
        // Sync the file first, so that a power cut cannot remove lines that are already stored. Not
        // every file system supports this. On those that do not, the checksums in the mark detect
        // the lost lines.
        fs::sync_foreign(&cursor.text.file).ok();
        pipe.settle(chunk.line, 0);
        let mut lines = Lines { rest: &chunk.text, number: chunk.line, flow: chunk.flow };
        // If a rotation split a line, its two parts are not joined, because the rotation may have
        // dropped bytes between them.
        if chunk.line == 0
            && self.plan.begins_within_line(index)
            && let Some(line) = lines.next()
        {
            pipe.leave_out(&format!(
                "{name}:1: {:?} may be the rest of a line that the rotation has cut: let the writer \
                 flush each line",
                String::from_utf8_lossy(line.text)
            ));
        }
        loop {
            let step = parser.read(&mut lines, &mut self.sender.rows);
            if matches!(step, Ok(Step::NeedsTable)) {
                refresh_table(session, pipe, &mut parser)?;
            } else if !self.send(session, index, chunk, &parser, lines.number)? {
                return self.resume_after_move(session);
            } else if step.map_err(|failure| self.with_skip_hint(index, failure))?
                == Step::NeedsText
            {
                break;
            }
        }
        parser.context.is_table_stale = true;
        parser.report_new_notes(session.terminal);
        // A file without rows may still inherit another layout.
        self.parser = (lines.number > 0).then_some((index, parser));
        self.prepare_next_read(session, index, chunk, &lines)
    }

    /// Stores the parsed rows, and advances the mark to line `last`. Returns false if the stored
    /// position has moved.
    fn send(
        &mut self,
        session: &mut Session,
        index: usize,
        chunk: &FileChunk,
        parser: &RowParser,
        last: u64,
    ) -> Result<bool, Failure> {
        let (cursor, context) = (&self.plan.cursors[index], &parser.context);
        let mark_at = |places: &[RowPlace], line| FileMark {
            layout: context.layout.clone(),
            ..cursor.mark_at(chunk, places, line)
        };
        let position_at =
            |places: &[RowPlace], line| self.plan.position(Some((index, &mark_at(places, line))));
        let sent =
            self.sender.send(session, &mut self.stored.change(&position_at), &context.name)?;
        self.pipe.state().counts.unconfirmed = 0;
        let Some(places) = sent else { return Ok(false) };
        let mark = mark_at(&places, last);
        let cursor = &mut self.plan.cursors[index];
        (cursor.mark, cursor.has_rows) = (mark, cursor.has_rows || !places.is_empty());
        Ok(true)
    }

    /// Adds the way past the line that has stopped the import, in case that line is only damaged.
    fn with_skip_hint(&self, index: usize, mut failure: Failure) -> Failure {
        if index + 1 == self.plan.cursors.len() && self.plan.cursors[index].has_rows {
            let option = self.stored.resume_option(self.plan.cursors[index].mark.end().line + 2);
            failure.text += &format!(". If the line is only damaged, {option} leaves it out");
        }
        failure
    }

    /// Decides how to read on after `chunk`, of which the parser has left `lines`. At the end of
    /// the file, reports any text that is not stored.
    fn prepare_next_read(
        &mut self,
        session: &Session,
        index: usize,
        chunk: &FileChunk,
        lines: &Lines<'_>,
    ) -> Result<(), Failure> {
        let is_newest = index + 1 == self.plan.cursors.len();
        let cursor = &mut self.plan.cursors[index];
        let place = format!("{}:{}", cursor.listed.path.display(), lines.number + 1);
        if chunk.flow == Flow::Continues {
            let held = if lines.number == chunk.line { cursor.read_bytes } else { 0 };
            cursor.read_bytes = CHUNK_BYTES.max(2 * held);
            let too_large = |error| Failure::bad_file(format!("{place}: {error}"));
            return record_limit::check(held)
                .map_err(|error| self.with_skip_hint(index, too_large(error)));
        }
        cursor.rest();
        let reason = match &cursor.text.damage {
            Some(damage) => damage.to_string(),
            None if chunk.flow == Flow::Ended => return Ok(()),
            None if cursor.is_unended => "the last line has no line end".to_owned(),
            None if lines.rest.contains(&b'"') => "a quote that begins here has no end".to_owned(),
            None => return Ok(()),
        };
        let may_grow = is_newest || self.plan.was_copied(&self.plan.cursors[index]) == Some(false);
        let cursor = &self.plan.cursors[index];
        let may_grow = may_grow && cursor.text.damage.is_none();
        let is_new = self.reported_files.insert((cursor.listed.inode, may_grow));
        if is_new && may_grow {
            let until = "until it is complete, or the file is rotated";
            session.terminal.remark(format_args!("{place}: {reason}, so the row waits {until}"));
        } else if is_new {
            terminal::print_error(format_args!(
                "{place}: {reason}. The end of this rotated file is not stored, and the next file \
                 may begin with the rest of a line"
            ));
        }
        Ok(())
    }

    /// Sleeps to let more lines accumulate. Fails if no line fits the table. That is checked only
    /// here, at the end of the file, because good lines may follow many bad lines.
    fn wait_for_lines(&mut self, session: &mut Session) -> Result<(), Failure> {
        self.sender.check_fit()?;
        if !std::mem::replace(&mut self.has_waited, true) {
            session.terminal.remark(format_args!(
                "waiting for more lines in {}, until a signal. Only an import from standard input \
                 stops at the end of a file",
                self.path.display()
            ));
        }
        std::thread::sleep(POLL_TIME);
        if self.checked_at.elapsed() >= IDLE_CHECK_TIME {
            self.checked_at = Instant::now();
            // An outage matters only once there are lines to store.
            if self.stored.has_moved(session).unwrap_or(false) {
                return self.resume_after_move(session);
            }
        }
        Ok(())
    }
}
