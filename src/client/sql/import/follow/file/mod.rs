//! Follows a growing file. Its position commits with its rows, and nothing is kept on this box.
//!
//! | file     | purpose                                  |
//! |----------|------------------------------------------|
//! | position | how far the files are read               |
//! | stored   | keeps the position in the cluster        |
//! | folder   | lists the file and its rotated files     |
//! | content  | reads plain and compressed files         |
//! | plan     | decides which files are read from where  |
//! | cursor   | reads the next lines of one file         |

mod content;
mod cursor;
mod folder;
mod plan;
mod position;
mod stored;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use self::cursor::FilePiece;
use self::folder::RotationRole;
use self::plan::{FileDoubt, ReadingPlan};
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
use crate::os::{self, fs};

/// The pause at the end of the file. The write has the rest of a second.
const POLL_TIME: Duration = Duration::from_millis(250);

/// The wait for a file that is being written anew, as by `curl -o`. One that was only cut short
/// looks the same, and its new lines are this late at most.
const REWRITE_TIME_MAX: Duration = Duration::from_mins(1);

/// Whether the input is a regular file, or is missing between a rotation and its next line.
pub(in crate::client::sql::import) fn is_of_file(import: &ImportCommand) -> bool {
    let path = Path::new(&import.file);
    let is_rotated =
        || !fs::is_present(path) && folder::family(path).is_ok_and(|it| !it.is_empty());
    import.file != "-" && (fs::is_file(path) || is_rotated())
}

/// Stores the lines of a file, until a signal.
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
        cut_files: BTreeSet::new(),
        has_rested: false,
    };
    follower.resume(session)?;
    while !pipe.is_signalled() {
        let piece = follower.next_piece().map_err(unreadable)?;
        // Only a check after the read shows that the lines are of the file that was meant.
        if !follower.plan.is_current(follower.path).map_err(unreadable)? {
            follower.replan(&follower.plan.position(None))?;
        } else if let Some((index, piece)) = piece {
            let is_at_end = piece.is_at_end() && index + 1 == follower.plan.cursors.len();
            follower.store(session, index, piece)?;
            table.report_new_notes(session);
            if is_at_end {
                follower.rest(session)?;
            }
        } else {
            follower.rest(session)?;
        }
    }
    Ok(())
}

struct FileFollower<'t> {
    table: &'t FollowedTable<'t>,
    path: &'t Path,
    sender: OnceSender<'t>,
    stored: StoredPosition<'t>,
    plan: ReadingPlan,
    /// The rotated files whose bad end was reported.
    cut_files: BTreeSet<InodeBirth>,
    has_rested: bool,
}

impl FileFollower<'_> {
    /// Goes on from the position that the cluster has.
    fn resume(&mut self, session: &mut Session) -> Result<(), Failure> {
        let position = outage::outlast(session, self.table.pipe, |it| self.stored.fetch(it))?;
        self.replan(&position)?;
        if let Some(cursor) = self.plan.cursors.iter().rfind(|cursor| cursor.has_rows) {
            let (path, line) = (cursor.listed.path.display(), cursor.mark.end().line);
            session.terminal.remark(format_args!("going on after line {line} of {path}"));
        }
        Ok(())
    }

    /// Makes plans until the folder has stood still during one.
    fn replan(&mut self, position: &FollowPosition) -> Result<(), Failure> {
        let open = self.plan.cursors.iter().rfind(|cursor| cursor.has_rows);
        let start = Instant::now();
        let plan = loop {
            let awaited = open.filter(|_| start.elapsed() < REWRITE_TIME_MAX);
            let made = ReadingPlan::new(self.path, position, open).and_then(|mut plan| {
                let waits = awaited.map_or(Ok(false), |it| plan.may_be_half_rewritten(&it.mark))?;
                Ok((!waits && plan.is_current(self.path)?).then_some(plan))
            });
            match made {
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
        for doubt in &plan.doubts {
            if matches!(doubt, FileDoubt::Gone(..)) || !self.plan.doubts.contains(doubt) {
                terminal::print_error(doubt);
            }
        }
        self.plan = plan;
        Ok(())
    }

    /// Reads from the oldest file that has more lines.
    fn next_piece(&mut self) -> io::Result<Option<(usize, FilePiece)>> {
        let mut layout = None;
        for (index, cursor) in self.plan.cursors.iter_mut().enumerate() {
            // A writer that does not notice the rotation does not repeat its header.
            if let Some(layout) = layout
                && cursor.mark.points.is_empty()
            {
                cursor.mark.layout = layout;
            }
            if let Some(piece) = cursor.read(self.table.import.encoding)? {
                return Ok(Some((index, piece)));
            }
            layout = Some(cursor.mark.layout.clone());
            let damage = cursor.text.damage.as_ref().map(ToString::to_string);
            if let Some(why) = damage.or(cursor.rest.as_ref().map(ToString::to_string))
                && cursor.listed.role != RotationRole::Live
                && self.cut_files.insert(cursor.listed.inode)
            {
                terminal::print_error(format_args!(
                    "{}:{}: {why}. The end of this rotated file is not stored, and the next file \
                     may begin with the rest of a line",
                    cursor.listed.path.display(),
                    cursor.mark.end().line + 1
                ));
            }
        }
        Ok(None)
    }

    fn store(
        &mut self,
        session: &mut Session,
        index: usize,
        mut piece: FilePiece,
    ) -> Result<(), Failure> {
        let (cursor, pipe) = (&self.plan.cursors[index], self.table.pipe);
        let (name, now) = (cursor.listed.path.display().to_string(), os::unix_milliseconds());
        let mut parser = LineParser::new(self.table, &name, cursor.mark.layout.clone())?;
        let mut last = cursor.mark.end().line;
        pipe.settle(last, 0);
        // The two parts are not joined, because the rotation may have dropped bytes between them.
        if last == 0
            && self.plan.begins_within_line(index)
            && let Some(line) = piece.lines.first_mut()
        {
            let text = std::mem::take(&mut line.text);
            line.fault = Some(BadLine::Rest(String::from_utf8_lossy(&text).into_owned()));
        }
        let parsed: Result<(), Failure> =
            piece.lines.iter().zip(1..).try_for_each(|(line, next)| {
                last += 1;
                if let Some(why) = &line.fault {
                    pipe.leave_out(&format!("{name}:{last}: {why}"));
                }
                if !matches!(line.fault, Some(BadLine::Rest(_))) {
                    let later = piece.lines[next..].iter();
                    let sample = || {
                        later
                            .clone()
                            .flat_map(|line| line.text.iter().chain(b"\n"))
                            .copied()
                            .collect()
                    };
                    parser.read(last, &line.text, || now, &sample)?;
                }
                if piece.layouts.last().is_none_or(|(_, layout)| *layout != parser.layout) {
                    piece.layouts.push((last, parser.layout.clone()));
                }
                Ok(())
            });
        piece.first_row = parser.rows.inserts.first().map(|insert| insert.line);
        // A power cut then takes no stored line from the file. Not every file system can do this,
        // and the points of the mark are for those.
        fs::sync_foreign(&cursor.text.file).ok();
        let position_at = |line| self.plan.position(Some((index, &cursor.mark_at(&piece, line))));
        let is_sent =
            self.sender.send(session, &mut self.stored.change(&position_at), &parser.rows)?;
        pipe.state().counts.in_doubt = 0;
        if !is_sent {
            terminal::print_error(format_args!(
                "{name}: a restore or another import has changed the stored position, so this \
                 import goes on from there"
            ));
            return self.resume(session);
        }
        let cursor = &mut self.plan.cursors[index];
        cursor.mark = cursor.mark_at(&piece, last);
        cursor.has_rows |= piece.first_row.is_some();
        parsed
    }

    /// Lets lines gather. A file is given up only here, because good lines may follow many bad ones.
    fn rest(&mut self, session: &Session) -> Result<(), Failure> {
        self.sender.check_fit()?;
        if !std::mem::replace(&mut self.has_rested, true) {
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
