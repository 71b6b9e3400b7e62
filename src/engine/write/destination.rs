//! Describes where an `Applier` (which runs the SQL of write requests) writes, and opens its
//! connection. The applier keeps the description, because it opens a new connection after a request
//! that has left temporary objects.

use std::path::PathBuf;
use std::sync::Arc;

use super::draft;
use crate::engine::capture::ChangeRecorder;
use crate::engine::locks::LockView;
use crate::engine::run::connection::{self, WriteConnection, WriterSettings};
use crate::engine::run::dropped_parents::DroppedParents;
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
}

impl WriteDestination {
    pub(super) fn open(
        &self,
        settings: WriterSettings,
        interrupter: Interrupter,
    ) -> Result<WriteConnection, Fault> {
        let mut writer = match self {
            Self::File(path) | Self::PrivateFile(path) => match virtual_file::files_at(path) {
                Some(files) => connection::open_draft(files, settings, interrupter)?,
                None if matches!(self, Self::PrivateFile(_)) => {
                    connection::open_private_writer(path, settings, interrupter)?
                }
                None => connection::open_writer(path, settings, interrupter)?,
            },
            Self::Memory => connection::open_in_memory(settings, interrupter)?,
            Self::Draft(files, _) => {
                let paged = draft::PagedFiles::new(&files.draft, &files.folder);
                let files = draft::PagedFiles { spills: files.spills.clone(), ..paged };
                connection::open_draft(files, settings, interrupter)?
            }
        };
        let locks = LockView::default();
        if let Self::File(_) | Self::PrivateFile(_) = self {
            locks.install(&writer.connection).map_err(|error| Fault::from_sqlite(&error))?;
        }
        writer.provided = Some(Box::new(locks));
        if let Self::Draft(..) = self {
            let installed = writer.connection.show_data_version(Arc::default());
            installed.map_err(|error| Fault::from_sqlite(&error))?;
            writer.dropped_parents = Some(DroppedParents::default());
        }
        if let Self::Draft(_, Some(recorder)) = self {
            Arc::clone(recorder)
                .install_hooks(writer.connection.exclusively())
                .map_err(|error| Fault::from_sqlite(&error))?;
        }
        Ok(writer)
    }

    /// Opens a connection that takes the place of `old`.
    pub(super) fn reopen(
        &self,
        old: &WriteConnection,
        settings: WriterSettings,
        interrupter: Interrupter,
    ) -> Result<WriteConnection, Fault> {
        let writer = self.open(settings, interrupter)?;
        writer.authorizer.inherit(&old.authorizer);
        if let Some((locks, old)) = LockView::from_writer(&writer).zip(LockView::from_writer(old)) {
            locks.inherit(&writer.connection, old).map_err(|error| Fault::from_sqlite(&error))?;
        }
        Ok(writer)
    }
}
