//! Decides which files `import --follow` reads, and from which offset, given the stored position.
//!
//! The position has a *mark* (`FileMark`) for each recently read file. A mark holds the inode and
//! some *points*, which are line ends with a checksum of the preceding bytes. The files may since
//! have been renamed, copied or compressed, so each mark is matched to a file first by inode, and
//! then by content. Newer files without a mark are read from line 1. The *live* file is the one
//! with the name that the user specified.
//!
//! The same rules apply at a start and after a rotation. Whatever they cannot decide is reported as
//! a `FileWarning`. The directory may change at any time, so a plan is valid only while
//! [`ReadingPlan::is_current`] returns true.
//!
//! | event                             | what the import does                                |
//! |-----------------------------------|-----------------------------------------------------|
//! | the first start                   | reads from line 1, and ignores rotated files        |
//! | rotations, also while stopped     | reads the rest of each file, oldest first           |
//! | a write to a renamed file         | stores the lines, for the last two such files       |
//! | the file has lost its tail        | stops, until the user names a line                  |
//! | old lines are edited or removed   | stops, until the user names a line                  |
//! | the same lines are written again  | waits a while, and continues after them             |
//! | the file is gone, and a new one   | warns, and reads the new file from line 1           |

use std::io;
use std::path::{Path, PathBuf};

use super::content::FileText;
use super::cursor::FileCursor;
use super::directory::{self, DirectoryFile, RotationRole};
use super::position::{FileMark, FilePoint, FollowPosition, row_checksum};
use crate::common::text::Charset;

/// A compressor or a file system may round a modification time down by this many microseconds.
const ROUNDING: u64 = 2_000_000;

/// The files to read, each with a cursor at the position from which to continue.
#[derive(Default)]
pub(super) struct ReadingPlan {
    /// One cursor for each file, oldest file first.
    pub(super) cursors: Vec<FileCursor>,
    pub(super) warnings: Vec<FileWarning>,
    /// A file that no longer matches its mark. No line may be read until the user has decided.
    pub(super) changed: Option<ChangedFile>,
    /// The position without its marks, which are kept in the cursors.
    base: FollowPosition,
    /// The live file and its rotated files when planning began, oldest first.
    family: Vec<DirectoryFile>,
    /// The live file, and its end when planning began. A later truncation is detected because the
    /// file no longer matches that point.
    live: Option<(FileText, FilePoint)>,
}

pub(super) struct ChangedFile {
    pub(super) listed: DirectoryFile,
    /// The last line that was read before the change.
    pub(super) read: u64,
    /// The last line of the present file that is known to be stored, or 0.
    pub(super) known: u64,
}

/// A warning that lines may be missing, or that a file was skipped.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FileWarning {
    #[error(
        "{0}: the file that was read up to line {1} is gone, so later lines of it may be \
         missing. A new file is read from line 1. If machines share a name, give each its own \
         --source"
    )]
    Gone(PathBuf, u64),
    #[error(
        "{0}: the file was moved or removed, and is read to its end. A new file is read from line \
         1, even if it repeats lines. After two moves, lines may be missing: rotate it to a number \
         or a date in the same directory"
    )]
    Moved(PathBuf),
    #[error(
        "{0}: this copy ends before the last stored line, so lines may be missing that were \
         written during the rotation"
    )]
    ShortCopy(PathBuf),
    #[error("{0} is not read, because the followed file begins with the same lines")]
    Copy(PathBuf),
    #[error(
        "{0} is not read, because its name and its time disagree on its age: its lines may \
         be missing"
    )]
    Unordered(PathBuf),
    #[error("cannot read {0}, so its lines may be missing: {1}")]
    Unreadable(PathBuf, String),
}

impl ReadingPlan {
    /// Builds the plan for the live file `path`. `open` is the previous plan's cursor for the
    /// newest mark. Its file can still be read even if it has left the directory.
    pub(super) fn new(
        path: &Path,
        position: &FollowPosition,
        open: Option<&FileCursor>,
        encoding: Charset,
    ) -> io::Result<Self> {
        let base = FollowPosition { marks: Vec::new(), gone: Vec::new(), ..position.clone() };
        let mut plan = Self { base, family: directory::family(path)?, ..Self::default() };
        if let Some(listed) = plan.live_file() {
            let mut text = FileText::open(listed)?;
            let end = text.end()?;
            plan.live = Some((text, end));
        }
        let files = [plan.family.clone(), directory::neighbours(path)?].concat();
        let mut unmatched = Vec::new();
        for (age, mark) in position.marks.iter().rev().enumerate() {
            if !plan.find_by_inode(&files, mark)? {
                unmatched.push((mark, age == 0));
            }
        }
        for mark in &position.gone {
            if !plan.find_by_inode(&files, mark)? {
                plan.base.gone.push(mark.clone());
            }
        }
        let mut older = Vec::new();
        for (mark, is_newest) in unmatched.into_iter().rev() {
            let mut likely = likely_files(path, &files, mark);
            likely.retain(|file| is_newest || file.role != RotationRole::Live);
            if plan.find_by_content(&likely, mark)? {
                continue;
            } else if !is_newest {
                older.push(mark);
            } else if !plan.find_beginning(&likely, mark)?
                && !plan.find_edited(mark, encoding)?
                && !plan.keep_open(open, mark)?
            {
                plan.warnings.push(FileWarning::Gone(path.to_owned(), mark.end().line));
                plan.base.gone.push(mark.clone());
            }
        }
        for mark in older {
            // Look for a partial match between the matched files. Otherwise a changed file there
            // would be treated as new.
            let marked: Vec<usize> =
                (0..plan.family.len()).filter(|at| plan.has_cursor(&files[*at])).collect();
            let between =
                if let [first, .., last] = marked[..] { &files[first..last] } else { &[][..] };
            if !plan.find_beginning(&between.iter().collect::<Vec<_>>(), mark)? {
                // The mark can be dropped, because its file was read to the end before the next
                // file began.
                plan.base.since = plan.base.since.max(mark.modified);
            }
        }
        plan.add_unmarked()?;
        plan.sort(path);
        Ok(plan)
    }

    /// Whether no file was renamed, added, removed or truncated since planning began.
    pub(super) fn is_current(&mut self, path: &Path) -> io::Result<bool> {
        let now = directory::family(path)?;
        let is_same = |(old, new): (&DirectoryFile, &DirectoryFile)| {
            (&old.path, old.inode) == (&new.path, new.inode)
                && (old.length == new.length || self.has_cursor(old))
        };
        if now.len() != self.family.len() || !self.family.iter().zip(&now).all(is_same) {
            return Ok(false);
        }
        for cursor in &mut self.cursors {
            if !cursor.text.holds(cursor.mark.end())? {
                return Ok(false);
            }
        }
        self.live.as_mut().map_or(Ok(true), |(text, end)| text.holds(*end))
    }

    /// Whether the live file may be in the middle of being rewritten: it was truncated in place, no
    /// copy was found, and so far it contains only a prefix of its old lines.
    pub(super) fn may_be_half_rewritten(&mut self, mark: &FileMark) -> io::Result<bool> {
        let is_in_place = self.live_file().is_some_and(|live| live.inode == mark.inode);
        let Some((text, end)) = &mut self.live else { return Ok(false) };
        if !is_in_place || end.offset >= mark.end().offset || self.changed.is_none() {
            return Ok(false);
        }
        for point in mark.points.iter().filter(|point| point.offset <= end.offset) {
            if !text.holds(*point)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the position that the cursors represent. `moved` optionally replaces the mark of the
    /// cursor with the given index.
    pub(super) fn position(&self, moved: Option<(usize, &FileMark)>) -> FollowPosition {
        let marks = self.cursors.iter().enumerate().filter_map(|(index, cursor)| match moved {
            Some((moved_index, mark)) if moved_index == index => Some(mark.clone()),
            Some(_) | None => cursor.has_rows.then(|| cursor.mark.clone()),
        });
        self.base.with(marks.collect())
    }

    /// Whether the file of the cursor at `index` may begin with the rest of a line. That happens
    /// when the previous file is a copy of the live file that was made in the middle of a line.
    pub(super) fn begins_within_line(&self, index: usize) -> bool {
        let previous = self.cursors[..index].last();
        previous.is_some_and(|cursor| cursor.is_unended && self.was_copied(cursor) == Some(true))
    }

    /// Whether a rotated file is a copy of the live file, and not a renamed file. Returns `None` if
    /// the file system does not record when files were created.
    pub(super) fn was_copied(&self, FileCursor { listed, .. }: &FileCursor) -> Option<bool> {
        // `inode.1` is the creation time, or 0 if that is unknown.
        let born = self.live_file().map_or(0, |live| live.inode.1);
        (born > 0).then_some(listed.modified.min(listed.inode.1) > born)
    }

    fn live_file(&self) -> Option<&DirectoryFile> {
        self.family.last().filter(|file| file.role == RotationRole::Live)
    }

    fn has_cursor(&self, file: &DirectoryFile) -> bool {
        self.cursors.iter().any(|cursor| cursor.listed.inode == file.inode)
    }

    /// Creates a cursor at `mark` for `file`, provided that the file has no cursor yet and matches
    /// all `points`. Returns whether it did.
    fn claim(
        &mut self,
        file: &DirectoryFile,
        mark: &FileMark,
        points: &[FilePoint],
    ) -> io::Result<bool> {
        let text = if self.has_cursor(file) { None } else { open_if_matching(file, points)? };
        let Some(text) = text else { return Ok(false) };
        self.cursors.push(FileCursor::new(file.clone(), text, mark.clone()));
        Ok(true)
    }

    /// Matches `mark` to the file with the same inode, if that file still matches the mark's last
    /// point. Like the other `find_*` methods, adds a cursor and returns true on success.
    fn find_by_inode(&mut self, files: &[DirectoryFile], mark: &FileMark) -> io::Result<bool> {
        let same_inode = files.iter().find(|file| file.inode == mark.inode);
        same_inode.map_or(Ok(false), |file| self.claim(file, mark, &[mark.end()]))
    }

    /// Matches `mark` to the first of `files` that matches all its points.
    fn find_by_content(&mut self, files: &[&DirectoryFile], mark: &FileMark) -> io::Result<bool> {
        for file in files {
            if self.claim(file, mark, &mark.points)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Matches `mark` to the live file, if that is the marked file after an edit or a truncation:
    /// it has the same inode, or some of the same lines.
    fn find_edited(&mut self, mark: &FileMark, encoding: Charset) -> io::Result<bool> {
        let Some(live) = self.live_file().filter(|file| !self.has_cursor(file)).cloned() else {
            return Ok(false);
        };
        // The index in `mark.rows` of the latest row that is found, and its line.
        let (mut text, mut found) = (FileText::open(&live)?, None);
        text.scan(encoding, |point, line| {
            let checksum = row_checksum(line);
            let row = mark.rows.iter().rposition(|row| *row == checksum);
            found = found.max(row.map(|row| (row, point.line)));
        })?;
        let held = held_points(&mut text, mark)?;
        let known = held.checked_sub(1).map(|last| mark.points[last].line);
        let known = known.max(found.map(|(_, line)| line));
        // A mark without rows cannot show that the file is new.
        if known.is_none() && live.inode != mark.inode && !mark.rows.is_empty() {
            return Ok(false);
        }
        self.add_changed(&live, text, mark, known.unwrap_or(0));
        Ok(true)
    }

    fn add_changed(&mut self, file: &DirectoryFile, text: FileText, mark: &FileMark, known: u64) {
        self.changed = Some(ChangedFile { listed: file.clone(), read: mark.end().line, known });
        self.cursors.push(FileCursor::new(file.clone(), text, mark.clone()));
    }

    /// Continues to read the marked file through the descriptor of the previous cursor, which works
    /// even if the file was moved or deleted. Returns whether that is possible.
    fn keep_open(&mut self, open: Option<&FileCursor>, mark: &FileMark) -> io::Result<bool> {
        let Some(open) = open.filter(|cursor| cursor.listed.inode == mark.inode) else {
            return Ok(false);
        };
        let mut text = FileText::plain(open.text.file.try_clone()?);
        let is_whole = text.holds(mark.end())?;
        if is_whole {
            let listed = DirectoryFile {
                role: RotationRole::Other,
                modified: mark.modified,
                ..open.listed.clone()
            };
            self.cursors.push(FileCursor::new(listed, text, mark.clone()));
        }
        Ok(is_whole)
    }

    /// Matches a mark whose last point is in no file to the rotated file that matches the most
    /// leading points. That is a copy that was made before the last lines were written, or else the
    /// file has been changed.
    fn find_beginning(&mut self, files: &[&DirectoryFile], mark: &FileMark) -> io::Result<bool> {
        let mut best: Option<(usize, &DirectoryFile, FileText)> = None;
        for file in files {
            let is_recent = file.role < RotationRole::Live && file.modified > self.base.since;
            if is_recent
                && !self.has_cursor(file)
                && let Some(mut text) = open_if_matching(file, &[])?
            {
                let held = held_points(&mut text, mark)?;
                if held > best.as_ref().map_or(0, |(most, ..)| *most) {
                    best = Some((held, file, text));
                }
            }
        }
        let Some((held, file, mut text)) = best else { return Ok(false) };
        let (last, next, end) = (mark.points[held - 1], mark.points[held], text.end()?);
        let live = self.live_file().filter(|live| live.inode == mark.inode).cloned();
        match live {
            // The copy is only a backup, and the live file has been edited since.
            Some(live) if open_if_matching(&live, &mark.points[..1])?.is_some() => {
                return Ok(false);
            }
            Some(_) if end.offset < next.offset => {
                let mut mark = mark.clone();
                mark.points.truncate(held);
                mark.points.push(FilePoint { line: next.line, ..end });
                self.warnings.push(FileWarning::ShortCopy(file.path.clone()));
                self.cursors.push(FileCursor::new(file.clone(), text, mark));
            }
            Some(_) | None => self.add_changed(file, text, mark, last.line),
        }
        Ok(true)
    }

    /// Adds cursors for the files without a mark that are newer than the oldest marked file, both
    /// by name and by modification time. If name and time disagree, the file is skipped with a
    /// warning.
    fn add_unmarked(&mut self) -> io::Result<()> {
        let oldest = self.family.iter().find(|file| self.has_cursor(file)).cloned();
        let unmarked: Vec<_> =
            self.family.iter().filter(|file| !self.has_cursor(file)).cloned().collect();
        for file in unmarked {
            let (is_live, is_recent) =
                (file.role == RotationRole::Live, file.modified > self.base.since);
            let (by_name, by_time) = match &oldest {
                _ if is_live => (true, true),
                Some(oldest) if file.role > oldest.role => {
                    (true, is_recent || file.modified >= oldest.modified)
                }
                Some(_) => (false, is_recent),
                None => (is_recent, is_recent),
            };
            if !(by_name || by_time) || (file.length == 0 && !is_live) {
                continue;
            }
            let mut text = match FileText::open(&file) {
                Err(error) if is_inaccessible(&error) && !is_live => {
                    self.warnings.push(FileWarning::Unreadable(file.path, error.to_string()));
                    continue;
                }
                text => text?,
            };
            if !is_live && text.around(0, 1)?.0.is_empty() && text.damage.is_none() {
                continue;
            } else if !is_live && self.is_copy(&file, &mut text)? {
                self.warnings.push(FileWarning::Copy(file.path));
            } else if by_name && by_time {
                let mark = FileMark { layout: self.base.layout.clone(), ..FileMark::default() };
                self.cursors.push(FileCursor::new(file, text, mark));
            } else {
                self.warnings.push(FileWarning::Unordered(file.path));
            }
        }
        Ok(())
    }

    /// Whether `file` only duplicates the start of another file. It may be a manual copy, or come
    /// from a copy-and-truncate rotation that has not truncated the original yet.
    fn is_copy(&mut self, file: &DirectoryFile, text: &mut FileText) -> io::Result<bool> {
        // The original may have grown and been rotated since, even within one tick of the clock.
        for FileCursor { listed, text: original, .. } in &mut self.cursors {
            if listed.role != RotationRole::Live
                && (listed.modified, listed.length) > (file.modified, file.length)
                && original.holds(text.end()?)?
                && text.damage.is_none()
            {
                return Ok(true);
            }
        }
        // A file that was finished before the live file was created is not a copy, whatever its
        // lines are.
        let born = self.live_file().map_or(0, |live| live.inode.1.min(live.modified));
        let is_later = (file.modified, file.inode.1) >= (born, born);
        match &mut self.live {
            Some((live, _)) if is_later => Ok(live.holds(text.end()?)? && text.damage.is_none()),
            Some(_) | None => Ok(false),
        }
    }

    /// Orders the cursors by age. A file whose name is not that of a rotation goes after the
    /// rotated files that were modified before it. Adds a warning if the newest marked file has
    /// such a name.
    fn sort(&mut self, path: &Path) {
        let marked = self
            .cursors
            .iter()
            .filter(|cursor| cursor.has_rows)
            .map(|cursor| cursor.listed.clone());
        let rotated: Vec<DirectoryFile> =
            marked.filter(|file| file.role < RotationRole::Live).collect();
        self.cursors.sort_by_cached_key(|FileCursor { listed, .. }| {
            if listed.role != RotationRole::Other {
                return (Some(listed.role.clone()), 0);
            }
            let earlier = rotated.iter().filter(|file| file.modified <= listed.modified);
            (earlier.map(|file| file.role.clone()).max(), listed.modified)
        });
        let newest = self.cursors.iter().rfind(|cursor| cursor.has_rows);
        if newest.is_some_and(|cursor| cursor.listed.role == RotationRole::Other) {
            self.warnings.push(FileWarning::Moved(path.to_owned()));
        }
    }
}

/// Counts the leading points of `mark` that `text` matches, except the last point.
fn held_points(text: &mut FileText, mark: &FileMark) -> io::Result<usize> {
    let mut held = 0;
    while held + 1 < mark.points.len() && text.holds(mark.points[held])? {
        held += 1;
    }
    Ok(held)
}

/// Returns the files that may be a copy of the marked file, most likely first. If several contain
/// its lines, the first is used.
fn likely_files<'f>(
    path: &Path,
    files: &'f [DirectoryFile],
    mark: &FileMark,
) -> Vec<&'f DirectoryFile> {
    let live_name = path.file_name().unwrap_or_default().as_encoded_bytes();
    let mut likely: Vec<&DirectoryFile> = files.iter().collect();
    likely.retain(|file| {
        let name = file.path.file_name().unwrap_or_default().as_encoded_bytes();
        file.role != RotationRole::Other
            || name.strip_prefix(live_name).is_some_and(|suffix| suffix.starts_with(b"."))
    });
    likely.sort_by_cached_key(|file| {
        (
            file.role == RotationRole::Other,
            file.modified + ROUNDING < mark.modified,
            file.modified != mark.modified,
        )
    });
    likely
}

/// Opens `file`. Returns `None` if it is inaccessible or does not match all `points`.
pub(super) fn open_if_matching(
    file: &DirectoryFile,
    points: &[FilePoint],
) -> io::Result<Option<FileText>> {
    let mut text = match FileText::open(file) {
        Err(error) if is_inaccessible(&error) => return Ok(None),
        text => text?,
    };
    for point in points {
        if !text.holds(*point)? {
            return Ok(None);
        }
    }
    Ok(Some(text))
}

fn is_inaccessible(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported)
}
