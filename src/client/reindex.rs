//! Makes a database with broken indexes usable: they are built anew in a temporary copy.

use std::fs::File;
use std::io;
use std::path::Path;

use super::failure::Failure;
use super::inspect::{self, Found};
use super::local::unwritable;
use super::terminal::{Terminal, warn};
use crate::db::load;

/// What becomes of a database whose indexes disagree with its tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Broken {
    Refuse,
    Reindex,
}

/// Verifies a file. If [`Found::index_damage`] is set, [`Found::contents`] is the mended copy.
pub(super) fn check(
    name: &str,
    path: &Path,
    broken: Broken,
    terminal: Terminal,
) -> Result<Found, Failure> {
    let folder = inspect::scratch_folder();
    let mut found = inspect::examine(name, path, &folder, terminal)?;
    let Some(how) = found.index_damage.as_ref().filter(|_| broken == Broken::Reindex) else {
        return found.loadable();
    };
    let waiting = terminal.waiting("building the indexes");
    // An unpacked file is a temporary copy already.
    if found.scratch.is_empty() {
        let (mut file, copy) = inspect::make_scratch(&folder)?;
        let unreadable = |error| Failure::local(format!("cannot read {name}"), &error);
        let mut original = File::open(path).map_err(unreadable)?;
        io::copy(&mut original, &mut file).map_err(|error| unwritable(&copy, &error))?;
        found.contents = copy.path().to_owned();
        found.scratch.push(copy);
    }
    load::reindex(&found.contents, || true).map_err(|error| inspect::refusal(name, error))?;
    drop(waiting);
    warn(format_args!("{name}: an index is broken ({how}); a copy with new indexes is used"));
    Ok(found)
}
