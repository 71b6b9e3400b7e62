//! Finds the SQLite extensions given by `-extensions-path`, and loads them at startup.
//!
//! | file | purpose |
//! |---|---|
//! | `sources` | finds libraries in files, directories, zip and tar.gz archives |
//! | `elf` | explains why a library cannot run on this host |

mod elf;
mod sources;

use std::path::{Path, PathBuf};

use crate::common::disk::lock::{DirectoryLock, LockError};
use crate::engine;

/// The directory for extensions within the data directory. We write only to its subdirectory
/// `unpacked`.
pub(crate) const EXTENSIONS_DIR: &str = "extensions";

/// Why the program cannot start with its extensions.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExtensionLoadError {
    #[error(
        "this program is linked statically and cannot load extensions: build it with `cargo build \
         --release`"
    )]
    Static,
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Source(#[from] sources::BadSource),
    #[error(transparent)]
    Refused(engine::run::extensions::EnableError),
}

/// Loads the extensions at these paths. Call it before the node starts.
pub(crate) fn load(paths: &[PathBuf], directory: &Path) -> Result<(), ExtensionLoadError> {
    if paths.is_empty() {
        return Ok(());
    }
    // Lock the data directory first, because a running node may be using the unpacked files.
    let _lock = DirectoryLock::take(directory)?;
    enable(paths, Some(&directory.join(EXTENSIONS_DIR).join("unpacked")))?;
    log::info!("loaded extensions: {}", engine::run::extensions::names().join(", "));
    Ok(())
}

/// Loads the client's extensions, which it needs to check dumps and to query files.
pub(crate) fn load_for_client() -> Result<(), ExtensionLoadError> {
    let list = std::env::var("QUORLITE_EXTENSIONS").unwrap_or_default();
    if list.is_empty() {
        return Ok(());
    }
    let paths: Vec<PathBuf> = list.split_terminator(',').map(PathBuf::from).collect();
    enable(&paths, None)
}

fn enable(paths: &[PathBuf], unpacked: Option<&Path>) -> Result<(), ExtensionLoadError> {
    if cfg!(target_feature = "crt-static") {
        return Err(ExtensionLoadError::Static);
    }
    engine::run::extensions::enable(sources::libraries(paths, unpacked)?)
        .map_err(ExtensionLoadError::Refused)
}
