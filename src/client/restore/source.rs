//! Fetches the source of a `restore`: a scheduled backup, a named backup, a historical state (the
//! database at an earlier point in time), or the `FILE` that `-o` unpacks.
//!
//! Each source becomes a verified database in a temporary directory, a [`FetchedFile`]. The actions
//! of the command therefore need not know where their file came from.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::stored_settings;
use crate::client::failure::Failure;
use crate::client::input::local::{self, OnBrokenIndex};
use crate::client::input::{CheckedInput, inspect};
use crate::client::point_in_time::{
    BuiltFile, FoundState, OutputFile, PointInTimeOptions, temp_dir_in,
};
use crate::client::session::Session;
use crate::client::signals::interrupt::TempPath;
use crate::common::os::fs::File;
use crate::engine::files::lineage::Lineage;
use crate::recovery::restore::{PinName, Point, RestorePurpose, RestoredFile, SourceSettings};

/// A temporary file that was fetched from a backup target or from the cluster.
pub(super) struct FetchedFile {
    pub(super) path: PathBuf,
    /// The name used in messages.
    pub(super) name: String,
    /// The states from which the restored database will descend.
    pub(super) ancestry: Lineage,
    /// The entry and time of a historical state. `None` for a whole backup.
    pub(super) moment: Option<Point>,
    /// The time of the state or the backup, in Unix milliseconds.
    pub(super) time: Option<i64>,
    /// Whether this client has read it from a target, which may also store users and settings.
    pub(super) is_from_target: bool,
    /// The settings that came with the file itself, from its sidecar or from the node.
    pub(super) settings: SourceSettings,
    /// Set if it is the state of a protected file.
    pub(super) protected: Option<RestoredFile>,
    /// The SHA-256 that the file has once `protected` has written its header, if that is known.
    pub(super) sha256: Option<String>,
    _temp_dir: TempPath,
}

impl FetchedFile {
    /// Identifies the source in the output of `--json`.
    pub(super) fn json(&self) -> Value {
        match self.moment {
            Some(Point { entry, time }) => json!({ "entry": entry, "unix_ms": time }),
            None => json!({ "copy": self.name }),
        }
    }
}

/// Which kind of source the user has named.
#[derive(Clone, Copy)]
pub(super) enum SourceKind<'s> {
    File(&'s Path),
    Pin(&'s PinName),
    NewestBackup,
    /// The state at the requested time, or the newest one.
    State,
}

/// How a source is checked once it has been fetched.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceCheck {
    Strict,
    /// Broken indexes are rebuilt.
    Reindex,
    /// A file that is not meant for the cluster may be damaged.
    Skipped,
}

impl SourceCheck {
    pub(super) fn on_broken_index(self) -> OnBrokenIndex {
        if self == Self::Reindex { OnBrokenIndex::Reindex } else { OnBrokenIndex::Refuse }
    }
}

/// The backup or state that a restore reads, which can be fetched into a temporary file.
pub(super) struct RestoreSource<'s> {
    kind: SourceKind<'s>,
    past: &'s PointInTimeOptions,
    check: SourceCheck,
    /// Whether the server must not be contacted.
    is_offline: bool,
}

impl<'s> RestoreSource<'s> {
    pub(super) fn new(
        kind: SourceKind<'s>,
        past: &'s PointInTimeOptions,
        check: SourceCheck,
    ) -> Self {
        Self { kind, past, check, is_offline: false }
    }

    pub(super) fn offline_if(self, is_offline: bool) -> Self {
        Self { is_offline, ..self }
    }

    pub(super) fn is_verified(&self) -> bool {
        self.check != SourceCheck::Skipped
    }

    /// Returns the settings that the sidecar of `fetched` records.
    pub(super) fn sidecar_settings(
        &self,
        fetched: &FetchedFile,
        session: &mut Session,
    ) -> Result<SourceSettings, Failure> {
        if !fetched.is_from_target {
            return Ok(fetched.settings);
        }
        let backup = (&fetched.ancestry, fetched.settings);
        stored_settings::for_sidecar(&self.past.origin, backup, session)
    }

    /// Without an `output`, the file is meant for the cluster.
    pub(super) fn fetch(
        &self,
        output: Option<&OutputFile<'_>>,
        session: &mut Session,
    ) -> Result<FetchedFile, Failure> {
        if let (SourceKind::File(file), Some(output)) = (self.kind, output) {
            return self.unpack(file, output, session);
        }
        if self.is_offline {
            self.past.origin.check_offline()?;
        }
        let is_backup = matches!(self.kind, SourceKind::NewestBackup | SourceKind::Pin(_))
            || self.check != SourceCheck::Reindex && self.past.means_backup(session)?;
        let fetched = if is_backup {
            self.fetch_backup(output, session)
        } else {
            self.fetch_state(output, session)
        };
        fetched.map_err(|failure| self.past.with_listing_hint(failure))
    }

    /// Like [`Self::fetch`], for a file that is neither kept nor meant for the cluster.
    pub(super) fn fetch_temporary(
        &self,
        session: &mut Session,
    ) -> Result<(FetchedFile, TempPath), Failure> {
        let (path, dir) = temp_dir_in(&inspect::temp_file_dir())?;
        Ok((self.fetch(Some(&OutputFile::temporary(&path.join("state.db"))?), session)?, dir))
    }

    fn purpose(&self, output: Option<&OutputFile<'_>>) -> RestorePurpose {
        match output {
            None => RestorePurpose::Cluster,
            Some(_) if self.check == SourceCheck::Skipped => RestorePurpose::Unverified,
            Some(output) if output.is_temporary => RestorePurpose::File,
            Some(_) => RestorePurpose::Output,
        }
    }

    /// Checks a local backup, and turns it into a plain database.
    fn unpack(
        &self,
        file: &Path,
        output: &OutputFile<'_>,
        session: &Session,
    ) -> Result<FetchedFile, Failure> {
        let (input, terminal) =
            (CheckedInput::from_argument(file, session)?.spooled()?, session.terminal);
        let (name, plain) = (&input.name, input.path().expect("a stream is spooled"));
        let (_, settings) = input.provenance.settings(session)?;
        let verified = match self.check {
            SourceCheck::Skipped => inspect::check_header(name, plain, terminal)?,
            SourceCheck::Reindex => {
                local::check_reindexed(name, plain, OnBrokenIndex::Reindex, terminal)?
            }
            SourceCheck::Strict => {
                inspect::examine_to_depth(name, plain, inspect::CheckDepth::Structure, terminal)?
                    .loadable()?
            }
        };
        let (dir, temp_dir) = temp_dir_in(&output.build_dir())?;
        let path = dir.join("copy.db");
        File::create_new(&path)
            .and_then(|copy| File::open(&verified.contents)?.copy_to(&copy))
            .map_err(|error| Failure::unwritable(&path, &error))?;
        Ok(FetchedFile {
            path,
            name: name.clone(),
            ancestry: input.origin.clone(),
            moment: None,
            time: None,
            is_from_target: false,
            settings,
            protected: Some(RestoredFile::in_mode(verified.form.is_wal)),
            sha256: None,
            _temp_dir: temp_dir,
        })
    }

    fn fetch_backup(
        &self,
        output: Option<&OutputFile<'_>>,
        session: &mut Session,
    ) -> Result<FetchedFile, Failure> {
        let pin = if let SourceKind::Pin(pin) = self.kind { Some(pin) } else { None };
        let may_fall_back = matches!(self.kind, SourceKind::NewestBackup);
        let (path, backup, temp_dir) =
            self.past.full_backup(pin, may_fall_back, self.purpose(output), output, session)?;
        Ok(FetchedFile {
            path,
            name: backup.location,
            ancestry: backup.ancestry,
            moment: None,
            time: backup.taken_at,
            is_from_target: true,
            settings: backup.settings,
            protected: backup.protected,
            sha256: None,
            _temp_dir: temp_dir,
        })
    }

    fn fetch_state(
        &self,
        output: Option<&OutputFile<'_>>,
        session: &mut Session,
    ) -> Result<FetchedFile, Failure> {
        let state = self.past.locate(self.is_offline, session)?;
        let state = state.expect("a file is required without a moment");
        let (point, ancestry) = (state.point(), self.past.lineage(&state, session)?);
        if let FoundState::Archive(state) = &state
            && output.is_none()
            && !self.is_offline
        {
            state.require_cluster(session)?;
        }
        let (is_from_target, settings) = match &state {
            FoundState::Node(state) => (false, state.settings),
            FoundState::Archive(_) => (true, SourceSettings::default()),
        };
        let dir = output.map_or_else(inspect::temp_file_dir, OutputFile::build_dir);
        let BuiltFile { path, temp_dir, protected, sha256 } =
            state.build(&dir, self.purpose(output), self.check.on_broken_index(), session)?;
        Ok(FetchedFile {
            path,
            name: point.state_name(self.past.time()),
            ancestry,
            moment: Some(point),
            time: Some(point.time),
            is_from_target,
            settings: settings.with_source(protected.as_ref()),
            protected,
            sha256,
            _temp_dir: temp_dir,
        })
    }
}
