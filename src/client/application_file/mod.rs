//! The destination of `--into`: the SQLite file of an application that may be running.
//!
//! `revert` and `restore --table` plan on a copy of the file, exactly as they do for a cluster, and
//! without a lock. Only their script then runs in the file itself.
//! `descent` decides whether the file continues the states at a target.

mod descent;

use std::io::Read;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::Mode;
use rustix::process::{getegid, geteuid};

pub(super) use self::descent::Descent;
use crate::client::failure::{Failure, Status};
use crate::client::input::file_copy::FileCopy;
use crate::client::input::sidecar::Sidecar;
use crate::client::input::{SQLITE_MAGIC, inspect};
use crate::client::point_in_time::ArchiveOptions;
use crate::client::protect::control;
use crate::client::session::Session;
use crate::client::terminal::Terminal;
use crate::common::os::{self, fs};
use crate::common::util::advice::{Advice, absolute, advice};
use crate::engine::files::mark::is_database_of_node;
use crate::engine::files::own_names::is_own;
use crate::recovery::revert::{
    DroppedTables, FileWriteError, RevertError, kind_in_file, run_in_file,
};

/// The header's count of the bytes that an extension keeps at the end of each page.
const RESERVED_AT: usize = 20;

#[derive(Clone)]
pub(super) struct ApplicationFile {
    pub(super) name: String,
    /// Without symbolic links.
    path: PathBuf,
    /// The device and the inode at the start of the command.
    inode: Option<(u64, u64)>,
}

fn inode_of(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

impl ApplicationFile {
    /// Fails for a file that must not be written, or not by this user.
    pub(super) fn open(given: &Path) -> Result<Self, Failure> {
        let name = given.display().to_string();
        let path = fs::canonicalize(given).map_err(|error| {
            let text = "--into needs an existing database, and restore -o writes a new one";
            Failure::local_file(format!("cannot read {name}: {error}. {text}"))
        })?;
        let start = fs::is_file(&path).then(|| inspect::start_of(&path, RESERVED_AT as u64 + 1));
        let start = start.transpose().map_err(|error| Failure::unreadable(&name, &error))?;
        let Some(start) = start.filter(|start| start.starts_with(SQLITE_MAGIC)) else {
            return Err(Failure::bad_file(format!("{name} is not a plain SQLite database")));
        };
        let is_backup =
            Sidecar::read(&path).is_some_and(|sidecar| sidecar.facts.sequence != Some(0));
        if is_backup || is_own(&path) || is_database_of_node(&path) {
            return Err(Failure::usage(format!(
                "{name} is a backup, a mirror or the file of a node, which only Quorlite may change. \
                 Give --into the application's own file"
            )));
        }
        if start.last() != Some(&0) {
            return Err(Failure::refused(format!(
                "nothing was changed: an extension such as a checksum keeps data in each page of \
                 {name}, which only its application can write. Use restore -o for a separate file"
            )));
        }
        let file = Self { name, inode: inode_of(&path), path };
        file.check_user()?;
        Ok(file)
    }

    /// Fails if a journal of this user might lock the application out. For root, SQLite gives it the
    /// owner and the group of the database.
    fn check_user(&self) -> Result<(), Failure> {
        let read =
            |path| fs::metadata(path).map_err(|error| Failure::unreadable(&self.name, &error));
        let (file, dir) = (read(&*self.path)?, read(os::parent_dir(&self.path))?);
        let has = |mode: u32, bit: Mode| Mode::from_raw_mode(mode).contains(bit);
        let group = if has(dir.mode(), Mode::SGID) { dir.gid() } else { getegid().as_raw() };
        let keeps_group = group == file.gid() || !has(file.mode(), Mode::WGRP);
        if geteuid().is_root() || geteuid().as_raw() == file.uid() && keeps_group {
            return Ok(());
        }
        Err(Failure::local_file(format!(
            "nothing was changed: {} belongs to the user {} and the group {}, so your journal could \
             lock its application out. Run this command as that user and group, or as root",
            self.name,
            file.uid(),
            file.gid()
        )))
    }

    /// Returns the options with which a suggested command reads `origin` and changes this file. It
    /// reaches no cluster, and needs `-H` only for the socket of `protect`.
    pub(super) fn options(&self, origin: &ArchiveOptions, session: &Session) -> Advice {
        let has_socket = session.client.settings().socket.is_some();
        let source = if has_socket { origin.to_repeat(session) } else { origin.as_given(session) };
        source.and([advice!("--into {}", absolute(&self.path))])
    }

    pub(super) fn copy(&self, terminal: Terminal) -> Result<FileCopy, Failure> {
        // Any query has SQLite roll back a killed transaction. If that fails, the copy says why.
        if inspect::unmerged_journals(&self.path)[1].is_some() {
            self.kind_of("").ok();
        }
        FileCopy::take(&self.path, terminal)
    }

    /// Returns the type of the table, index or view with this name.
    pub(super) fn kind_of(&self, name: &str) -> Result<Option<String>, Failure> {
        kind_in_file(&self.path, name).map_err(|error| self.failure(&error))
    }

    fn failure(&self, error: &FileWriteError) -> Failure {
        let status = match error {
            FileWriteError::Unknown(_) => {
                return Failure::new(Status::Unknown, format!("{} {error}", self.name));
            }
            FileWriteError::Locked => Status::Refused,
            FileWriteError::Corrupt(_) => Status::BadFile,
            FileWriteError::Unwritable(_) | FileWriteError::Script(_) => Status::LocalFile,
        };
        Failure::new(status, format!("nothing was changed: {} {error}", self.name))
    }

    /// Runs a script in one transaction. An inner `Err` means that the file no longer fits the
    /// script, and was not changed.
    pub(super) fn apply(
        &self,
        script: &mut dyn Read,
        dropped: &DroppedTables,
        session: &Session,
    ) -> Result<Result<(), RevertError>, Failure> {
        // With an entry of its own, the change can be reverted without the application's commits.
        let record =
            || control::request_record(&self.path, session.client.settings().socket.as_deref());
        record();
        if inode_of(&self.path) != self.inode {
            let text =
                format!("nothing was changed: {} has been replaced since the preview", self.name);
            return Err(Failure::refused(text));
        }
        let applied =
            run_in_file(&self.path, script, dropped).map_err(|error| self.failure(&error))?;
        if applied.is_ok() {
            record();
        }
        Ok(applied)
    }
}

/// Says where a change is made, as in `in app.db` or `on 127.0.0.1:4001`.
pub(super) fn place_of(file: Option<&ApplicationFile>, session: &Session) -> String {
    file.map_or_else(|| format!("on {}", session.client.node()), |file| format!("in {}", file.name))
}
