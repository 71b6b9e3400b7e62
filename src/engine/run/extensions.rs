//! Adds extensions to each connection: `regexp` and `generate_series`, as in the `sqlite3` shell,
//! and the shared libraries that the operator has configured.
//!
//! The list of libraries is global and set once, because a shared library is loaded into the whole
//! process.

use std::path::PathBuf;
use std::sync::{Mutex, OnceLock};

use rusqlite::Connection;

use super::{raw, regexp, series};

/// The libraries, and a connection that keeps them loaded even if their files are removed.
static LOADED: OnceLock<(Vec<PathBuf>, Mutex<Connection>)> = OnceLock::new();

/// The reason why `enable` failed. No extension is enabled then.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EnableError {
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
    #[error("{path}: {error}{}", hint(.error))]
    Library { path: PathBuf, error: rusqlite::Error },
    #[error("extensions are loaded already")]
    Twice,
}

fn hint(error: &rusqlite::Error) -> &'static str {
    let is_entry_missing = error.to_string().contains("undefined symbol: sqlite3_");
    if is_entry_missing { "; an extension must keep its original file name" } else { "" }
}

/// Checks that each library loads, then adds all of them to the connections that open from now on.
pub(crate) fn enable(libraries: Vec<PathBuf>) -> Result<(), EnableError> {
    let connection = Connection::open_in_memory()?;
    for path in &libraries {
        raw::load_extension(&connection, path)
            .map_err(|error| EnableError::Library { path: path.clone(), error })?;
    }
    LOADED.set((libraries, connection.into())).map_err(|_| EnableError::Twice)
}

/// The sorted file names of the extensions.
pub(crate) fn names() -> Vec<String> {
    let files = libraries().iter().filter_map(|path| path.file_name());
    let mut names: Vec<String> = files.map(|name| name.to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// Loads the extensions into a connection. The operator's come last, so that they can replace the
/// built-in ones.
pub(crate) fn add_to(connection: &Connection) -> rusqlite::Result<()> {
    regexp::install(connection)?;
    series::install(connection)?;
    libraries().iter().try_for_each(|path| raw::load_extension(connection, path))
}

/// Whether the operator has configured any extension.
pub(in crate::engine) fn are_loaded() -> bool {
    !libraries().is_empty()
}

fn libraries() -> &'static [PathBuf] {
    LOADED.get().map_or(&[], |(libraries, _)| libraries)
}
