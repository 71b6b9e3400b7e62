//! Restores sidecars that a killed run left under hidden names.
//!
//! A backup without its sidecar would count as a foreign file and never be removed.

use std::fs;

use super::publish::{NEW_SIDECAR, OLD_SIDECAR};
use super::target::{Folder, Place};
use crate::client::sidecar::{self, Sidecar};
use crate::client::terminal::Terminal;

impl Place {
    /// Restores hidden sidecars and removes stale ones. The caller must exclude other runs.
    pub(super) fn recover_sidecars(&self, terminal: Terminal) {
        for kind in [NEW_SIDECAR, OLD_SIDECAR] {
            let names = self.unfinished(kind);
            let Some(hidden) = names.left() else { continue };
            let _folder = Folder::lock(self.folder());
            if let Some(sidecar) = Sidecar::read_at(hidden)
                && let Some(name) = sidecar.name().filter(|name| self.pattern.has(name.as_ref()))
            {
                let backup = self.beside(name);
                let described = sidecar::path_of(&backup);
                let is_missing = fs::symlink_metadata(&described).is_err();
                let fits = fs::metadata(&backup).is_ok_and(|found| sidecar.fits(found.len()));
                if is_missing && fits && sidecar.describes(&backup, terminal).unwrap_or(false) {
                    // If this fails the backup is never pruned, which only costs disk space.
                    fs::rename(hidden, described).ok();
                }
            }
            // The file may have been renamed above.
            fs::remove_file(hidden).ok();
        }
    }
}
