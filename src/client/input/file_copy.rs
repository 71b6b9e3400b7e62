//! Copies a SQLite file that another program may be writing, with the reader of `protect`.

use std::path::Path;
use std::sync::Arc;

use super::inspect;
use crate::client::failure::{Failure, Status};
use crate::client::point_in_time::temp_dir_in;
use crate::client::signals::interrupt::TempPath;
use crate::client::terminal::Terminal;
use crate::common::os;
use crate::common::util::stop::Stop;
use crate::engine::follow::copy::WholeCopy;
use crate::engine::follow::error::FollowError;
use crate::engine::follow::record::FileRecord;
use crate::engine::follow::watcher::FileWatcher;
use crate::engine::virtual_file::VirtualDatabase;

/// A committed state of the file, which has not been checked.
pub(crate) struct FileCopy {
    pub(crate) pages: Arc<WholeCopy>,
    pub(crate) record: FileRecord,
    dir: TempPath,
}

impl FileCopy {
    /// The application is blocked, as by any other reader, only if the file changes too often to be
    /// copied otherwise.
    pub(crate) fn take(path: &Path, terminal: Terminal) -> Result<Self, Failure> {
        let _waiting = terminal.spinner("copying");
        let (dir_path, dir) = temp_dir_in(&inspect::temp_file_dir())?;
        let failed = |error: FollowError| {
            let is_bad = matches!(error, FollowError::NotDatabase(_) | FollowError::Empty);
            let status = if is_bad { Status::BadFile } else { Status::LocalFile };
            Failure::new(status, format!("{} {error}", path.display()))
        };
        let mut pages = WholeCopy::create(&dir_path, inspect::FREE_BYTES_MIN)
            .map_err(|error| failed(error.into()))?;
        pages.space_advice = os::SET_TMPDIR;
        let mut watcher = FileWatcher::new(path, Arc::new(|| {}));
        let record = watcher.capture(&mut pages, true, &Stop::default()).map_err(failed)?.record;
        Ok(Self { pages: Arc::new(pages), record, dir })
    }

    /// Returns a database whose changes leave the copy as it is.
    pub(crate) fn to_scratch(&self) -> VirtualDatabase {
        VirtualDatabase::writable(Arc::<WholeCopy>::clone(&self.pages), self.dir.path())
    }
}
