//! Reports settings that have changed on disk but are not yet in effect, so that an operator does
//! not assume that an edit has been applied.
//!
//! Some files are read only at startup. This module compares their digests with those from startup,
//! logs each change, and lists it in `/status` under `restart_needed`. It does the same for the
//! *remembered flags*, which `quorlited init` and `join` store in `setup/flags`. Those two commands
//! also show the result.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use serde_json::json;

use super::services::PollTask;
use super::setup::SetupDir;
use crate::api::Api;
use crate::common::config::{Config, FlagValues, remembered};
use crate::common::os;
use crate::common::text::FileDigest;
use crate::recovery::backup::BackupHandle;

/// Maps each pending flag, without its dash, to a message that tells the operator what to do.
pub(super) type PendingReasons = BTreeMap<String, String>;

pub(super) struct PendingSettings {
    /// The files that are read only at startup, each with its flag and its digest at that time.
    files: Vec<(&'static str, PathBuf, FileDigest)>,
    data_dir: PathBuf,
    /// The remembered flags as they were at startup.
    flags: Option<String>,
    /// The status of the scheduled backups, through which their configuration is reloaded.
    backups: BackupHandle,
}

impl PendingSettings {
    pub(super) fn new(config: &Config, flags: &FlagValues, backups: BackupHandle) -> Arc<Self> {
        let read =
            |(flag, path): (_, PathBuf)| FileDigest::read(&path).map(|digest| (flag, path, digest));
        let files = remembered::files_read_at_start(flags).filter_map(read).collect();
        let (data_dir, flags) = (config.folder.clone(), SetupDir::flags_in(&config.folder));
        Arc::new(Self { files, data_dir, flags, backups })
    }

    /// Reloads the settings that need no restart, and returns those that are still not in effect.
    pub(super) fn after_reload(&self) -> PendingReasons {
        let mut all = self.changed_files();
        if let Err(error) = self.backups.reload() {
            all.insert("auto-backup".to_owned(), error.to_string());
        }
        let given: Vec<_> = std::env::args_os().skip(1).collect();
        for flag in remembered::overridden(self.flags.as_deref().unwrap_or_default(), &given) {
            let message = format!(
                "the node's command line overrides the remembered -{flag}: remove it from the \
                 command line, and restart the node"
            );
            all.insert(flag, message);
        }
        all
    }

    /// Returns a task that keeps the changed files in `/status` up to date, and logs each change
    /// once.
    pub(super) fn poll_task(self: Arc<Self>, api: &Api) -> PollTask {
        let known = Arc::new(Mutex::new(PendingReasons::new()));
        let shown = Arc::clone(&known);
        api.process.show("restart_needed", move || json!(*os::lock(&shown)));
        Box::new(move || {
            let now = self.changed_files();
            let before = std::mem::replace(&mut *os::lock(&known), now.clone());
            for (_, message) in now.iter().filter(|(flag, _)| !before.contains_key(*flag)) {
                log::warn!("{message}");
            }
        })
    }

    fn changed_files(&self) -> PendingReasons {
        let mut all = PendingReasons::new();
        for (flag, path, old_digest) in &self.files {
            if FileDigest::read(path).as_ref() != Some(old_digest) {
                let message = format!(
                    "{} has changed, and the -{flag} file is only read at startup: restart the \
                     node",
                    path.display()
                );
                all.insert((*flag).to_owned(), message);
            }
        }
        if self.flags.is_some() && SetupDir::flags_in(&self.data_dir) != self.flags {
            let message = "setup/flags has changed: send SIGHUP, or restart the node";
            all.insert(remembered::FLAGS.to_owned(), message.to_owned());
        }
        all
    }
}
