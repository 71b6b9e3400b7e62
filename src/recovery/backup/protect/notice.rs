//! The messages that the supervisor receives.

use std::path::PathBuf;

use super::error::ProtectError;

pub(super) enum Notice {
    /// Something has happened in a directory.
    Changed,
    /// A keeper has tried to start. An error ends the process.
    Tried(Result<(), ProtectError>),
    /// No target has backups of this deleted file any more.
    Forgotten(PathBuf),
    /// Asks for a look at all roots, and is answered after it.
    Refresh(oneshot::Sender<()>),
    Finish,
}
