//! Refuses to restore a file in place while a program uses it.
//!
//! Such a program would go on writing to the previous file, but with the new one's journals. That
//! also holds if the database has been deleted under it. Its descriptors are then the only way to
//! reach its latest commits, so the refusal says how to save them before the program is stopped.

use std::fmt::Display;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crate::client::failure::Failure;
use crate::common::os::fs::File;
use crate::common::os::{self, FileOpener};
use crate::common::util::advice::{Advice, advice};
use crate::engine::files::wal::with_suffix;

/// The suffixes of a database and its side files. All but the last can hold data.
const SUFFIXES: [&str; 4] = ["", "-wal", "-journal", "-shm"];

/// Fails if a program has the database at the canonical `path` open, or one of its side files.
/// `database` is this process's only descriptor of that file, if it exists.
pub(super) fn check_closed(path: &Path, database: Option<&File>) -> Result<(), Failure> {
    let paths = SUFFIXES.map(|suffix| with_suffix(path, suffix));
    let openers = os::visible_openers(&paths);
    if let Some(opener) = openers.iter().find(|opener| has_deleted_data(opener)) {
        return Err(Failure::refused(format!(
            "{opener} has {} open, although it or its journal was deleted, so nothing was \
             restored. That program may hold commits that no backup has. Let it stop writing, and \
             save them BEFORE you stop it: {}",
            path.display(),
            rescue_command(opener, path)
        )));
    }
    if let Some(opener) = openers.first() {
        return Err(in_use(opener, &paths[opener.handles[0].position]));
    }
    if database.is_some_and(os::has_other_opener) {
        return Err(in_use("another program", path));
    }
    let is_open = |path: &&_| {
        let flags = libc::O_NONBLOCK | libc::O_NOFOLLOW;
        let opened = File::options().read(true).custom_flags(flags).open(path);
        opened.is_ok_and(|file| os::has_other_opener(&file))
    };
    match paths[1..].iter().find(is_open) {
        None => Ok(()),
        Some(side_file) if database.is_some() => Err(in_use("another program", side_file)),
        Some(side_file) => Err(Failure::refused(format!(
            "another program has {} open, although its database was deleted, so nothing was \
             restored. That program may hold commits that no backup has. Do not stop it yet: \
             repeat this command as root outside any container, which shows how to save them",
            side_file.display()
        ))),
    }
}

pub(super) fn in_use(program: impl Display, file: &Path) -> Failure {
    Failure::refused(format!(
        "{program} has {} open, so it was not replaced. Stop that program, and try again",
        file.display()
    ))
}

fn holds_data(position: usize) -> bool {
    position + 1 < SUFFIXES.len()
}

fn has_deleted_data(opener: &FileOpener) -> bool {
    // A rollback journal is deleted by each commit.
    let is_needed = |position| holds_data(position) && SUFFIXES[position] != "-journal";
    opener.handles.iter().any(|handle| handle.is_deleted && is_needed(handle.position))
}

/// Copies the database and its journals, as this process sees them, to `FILE.rescued`.
fn rescue_command(opener: &FileOpener, path: &Path) -> String {
    let copy = |position| {
        let mut handles = opener.handles.iter().filter(|handle| handle.position == position);
        let handle = handles.clone().find(|handle| handle.is_deleted).or_else(|| handles.next())?;
        let to = with_suffix(path, &format!(".rescued{}", SUFFIXES[position]));
        Some(advice!("cp {} {}", handle.path.display(), to.display()))
    };
    let copies: Vec<_> =
        (0..SUFFIXES.len()).filter(|at| holds_data(*at)).filter_map(copy).collect();
    copies.iter().map(Advice::to_string).collect::<Vec<_>>().join(" && ")
}
