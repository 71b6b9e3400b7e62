//! Reports settings that have changed on disk, but are not in effect yet.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use serde_json::json;

use super::services::PollTask;
use super::setup::SetupFolder;
use crate::api::Api;
use crate::backup::Board;
use crate::config::{Config, FlagValues, remembered};
use crate::os;
use crate::text::FileDigest;

/// For each flag without its dash, a message that says what to do.
pub(super) type PendingReasons = BTreeMap<String, String>;

pub(super) struct PendingSettings {
    /// The files that only a start reads, each with its flag and its contents at that time.
    files: Vec<(&'static str, PathBuf, FileDigest)>,
    folder: PathBuf,
    /// The remembered flags of this start.
    flags: Option<String>,
    backups: Board,
}

impl PendingSettings {
    pub(super) fn new(config: &Config, flags: &FlagValues, backups: Board) -> Arc<Self> {
        let read = |(flag, path): (_, PathBuf)| FileDigest::of(&path).map(|it| (flag, path, it));
        let files = remembered::files_of_a_start(flags).filter_map(read).collect();
        let (folder, flags) = (config.folder.clone(), SetupFolder::flags_in(&config.folder));
        Arc::new(Self { files, folder, flags, backups })
    }

    /// Applies what needs no restart, and returns what is left.
    pub(super) fn after_reload(&self) -> PendingReasons {
        let mut all = self.changed_files();
        if let Err(why) = self.backups.reload() {
            all.insert("auto-backup".to_owned(), why.to_string());
        }
        let given: Vec<_> = std::env::args_os().skip(1).collect();
        for flag in remembered::overridden(self.flags.as_deref().unwrap_or_default(), &given) {
            let why = format!(
                "the node's command line overrides the remembered -{flag}: take it out there, and \
                 restart the node"
            );
            all.insert(flag, why);
        }
        all
    }

    /// Shows the changed files in `/status`, and logs each once.
    pub(super) fn poll_task(self: Arc<Self>, api: &Api) -> PollTask {
        let known = Arc::new(Mutex::new(PendingReasons::new()));
        let shown = Arc::clone(&known);
        api.show("restart_needed", move || json!(*os::lock(&shown)));
        Box::new(move || {
            let now = self.changed_files();
            let before = std::mem::replace(&mut *os::lock(&known), now.clone());
            for (_, why) in now.iter().filter(|(flag, _)| !before.contains_key(*flag)) {
                log::warn!("{why}");
            }
        })
    }

    fn changed_files(&self) -> PendingReasons {
        let mut all = PendingReasons::new();
        for (flag, path, then) in &self.files {
            if FileDigest::of(path).as_ref() != Some(then) {
                let why = format!(
                    "{} has changed, and only a start reads the file of -{flag}: restart the node",
                    path.display()
                );
                all.insert((*flag).to_owned(), why);
            }
        }
        if self.flags.is_some() && SetupFolder::flags_in(&self.folder) != self.flags {
            let why = "setup/flags has changed: send SIGHUP, or restart the node";
            all.insert(remembered::FLAGS.to_owned(), why.to_owned());
        }
        all
    }
}
