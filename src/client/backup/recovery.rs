//! Builds the advice that `backup` and `mirror` print when they keep an old file because it may
//! have writes that the cluster lacks. The advice consists of commands that compare the file with
//! the cluster or restore its rows, with options taken from its sidecar (the metadata file
//! `FILE.json`).

use std::path::Path;

use crate::client::connection::ConnectionSettings;
use crate::client::input::local::LIVE;
use crate::client::input::sidecar::Sidecar;
use crate::common::util::advice::{Advice, absolute, advice};

/// Returns advice on comparing the file `copy` with the `present` database. It needs no sidecar.
pub(super) fn how_to_compare(copy: &Path, present: &str, settings: &ConnectionSettings) -> String {
    format!("`{}` shows how it differs", KeptCopy::at(copy, settings).diff(present))
}

/// Like [`how_to_compare`], but also explains how to restore the file. For a mirror or an intact
/// backup with writes that the cluster lacks.
pub(super) fn how_to_restore(copy: &Path, settings: &ConnectionSettings) -> String {
    let kept = KeptCopy::at(copy, settings);
    let entry = kept.sidecar.as_ref().map(|sidecar| sidecar.data_version().changed.index);
    let later =
        entry.map_or("later writes".to_owned(), |index| format!("writes after its entry {index}"));
    format!(
        "{}. `{}` replaces the current rows with its rows. If the cluster has backup targets, they \
         may hold {later}, so first run `{}`",
        how_to_compare(copy, LIVE, settings),
        kept.restore(),
        settings.with_connection_options(advice!("quorlite backups")),
    )
}

/// A preserved file, for which commands are suggested.
struct KeptCopy<'a> {
    path: String,
    sidecar: Option<Sidecar>,
    settings: &'a ConnectionSettings,
}

impl<'a> KeptCopy<'a> {
    fn at(copy: &Path, settings: &'a ConnectionSettings) -> Self {
        Self { path: absolute(copy), sidecar: Sidecar::read(copy), settings }
    }

    fn diff(&self, present: &str) -> Advice {
        self.with_keys(advice!("quorlite diff {} {}", present, self.path))
    }

    /// Returns the command that restores the file. A dump cannot simply be executed, because its
    /// tables already exist, so it replaces the database or is restored by table.
    fn restore(&self) -> String {
        let restore = self.with_keys(advice!("quorlite restore {}", self.path));
        let Some(dump) = self.sidecar.as_ref().filter(|sidecar| sidecar.is_dump()) else {
            return restore.to_string();
        };
        let tables = dump.tables().unwrap_or_else(|| vec!["NAME"]);
        if tables.is_empty() {
            return restore.and([advice!("--replace")]).to_string();
        }
        restore.and(tables.iter().map(|table| advice!("--table={}", table))).to_string()
    }

    /// Adds the connection options to `command`, and `--identity` if the file is encrypted.
    fn with_keys(&self, command: Advice) -> Advice {
        let is_encrypted =
            self.sidecar.as_ref().is_some_and(|sidecar| !sidecar.recipients().is_empty());
        let command = self.settings.with_connection_options(command);
        match &self.settings.identity_files[..] {
            _ if !is_encrypted => command,
            [] => command.and([advice!("--identity FILE")]),
            keys => command.and(keys.iter().map(|key| advice!("--identity {}", absolute(key)))),
        }
    }
}
