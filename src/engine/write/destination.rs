//! Describes where an `Applier` (which runs the SQL of write requests) writes, and opens its
//! connection. The applier keeps the description, because it opens a new connection after a request
//! that has left temporary objects.

use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::Arc;

use super::draft;
use crate::engine::capture::ChangeRecorder;
use crate::engine::run::authorizer::Dialect;
use crate::engine::run::connection::{self, WriteConnection, WriterSettings};
use crate::engine::run::fault::Fault;
use crate::engine::run::instruction_limit::Interrupter;
use crate::engine::virtual_file;

/// The storage that an applier writes to.
pub(in crate::engine) enum WriteDestination {
    /// A standalone file, or a virtual database.
    File(PathBuf),
    /// A new file that no other connection opens.
    PrivateFile(PathBuf),
    Memory,
    /// The draft (the leader's copy-on-write overlay), with a recorder if change data capture is
    /// on.
    Draft(draft::DraftFiles, Option<Arc<ChangeRecorder>>),
    /// A draft for old log entries that hold SQL. Every node must run that SQL identically, so the
    /// connection has no extensions.
    Legacy(draft::DraftFiles),
}

impl WriteDestination {
    pub(super) fn open(
        &self,
        settings: WriterSettings,
        interrupter: Interrupter,
    ) -> Result<WriteConnection, Fault> {
        let mut writer = match self {
            Self::File(path) | Self::PrivateFile(path) => {
                let writer = match virtual_file::files_at(path) {
                    Some(files) => {
                        connection::open_draft(files, settings, interrupter, Dialect::Plain)?
                    }
                    None if matches!(self, Self::PrivateFile(_)) => {
                        connection::open_private_writer(path, settings, interrupter)?
                    }
                    None => connection::open_writer(path, settings, interrupter)?,
                };
                writer
                    .connection
                    .locks
                    .install(&writer.connection)
                    .map_err(|error| Fault::from_sqlite(&error))?;
                writer
            }
            Self::Memory => connection::open_in_memory(settings, interrupter)?,
            Self::Draft(files, _) | Self::Legacy(files) => {
                let is_legacy = matches!(self, Self::Legacy(_));
                let dialect = if is_legacy { Dialect::Legacy } else { Dialect::Plain };
                let paged = draft::PagedFiles::new(&files.draft, &files.folder);
                let files = draft::PagedFiles { spills: files.spills.clone(), ..paged };
                connection::open_draft(files, settings, interrupter, dialect)?
            }
        };
        if let Self::Draft(..) = self {
            let installed = writer.connection.show_data_version(Arc::default());
            installed.map_err(|error| Fault::from_sqlite(&error))?;
            writer.connection.dropped_parents = Some(RefCell::default());
        }
        if let Self::Draft(_, Some(recorder)) = self {
            Arc::clone(recorder)
                .install_hooks(writer.connection.exclusively())
                .map_err(|error| Fault::from_sqlite(&error))?;
        }
        Ok(writer)
    }

    pub(super) fn recorder(&self) -> Option<&ChangeRecorder> {
        match self {
            Self::Draft(_, recorder) => recorder.as_deref(),
            Self::File(_) | Self::PrivateFile(_) | Self::Memory | Self::Legacy(_) => None,
        }
    }
}
