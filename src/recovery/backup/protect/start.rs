//! Decides at each start whether a file may continue the backups at its targets.
//!
//! The file must never become the newest state while a target has writes that it lacks, because
//! that is what a new, empty database on a replaced machine looks like. It may continue if one of
//! these holds for each target:
//!
//! * The local state belongs to the newest timeline at the target, and is not behind it.
//! * The target has no backups.
//! * The file was restored from the newest state or a later one, as its sidecar (`FILE.json`) shows.
//!   Among diverged timelines, that is the one that the restore has named.
//! * The user has given `--supersede`.
//!
//! Unless the local state can go on, the file begins a timeline under a new name. A target that is
//! unavailable does not hold up the others. It joins later, if that timeline may continue it.

use std::path::Path;

use serde_json::json;

use super::error::ProtectError;
use super::journal::SavedState;
use super::root::{FileTarget, Root};
use super::source::ProtectedFile;
use crate::common::os::{self, fs};
use crate::common::util::advice::advice;
use crate::engine::files::lineage::Lineage;
use crate::engine::files::mark::AppliedState;
use crate::engine::files::verdict::DataVersion;
use crate::recovery::archive::{self};
use crate::recovery::backup::settings::config::BackupPlan;
use crate::recovery::restore::format::sidecar::Sidecar;
use crate::recovery::restore::{self, ArchiveError, ArchiveStore, LiveState, TimelineDivergence};
use crate::recovery::source::Source as _;
use crate::replication::command::Stamp;
use crate::replication::raft::EntryId;

/// For each target of the root, the file's place there, or why that is unavailable.
pub(super) type Admissions = Vec<Result<FileTarget, ProtectError>>;

pub(super) struct FileStart<'s> {
    pub(super) root: &'s Root,
    pub(super) source: &'s ProtectedFile,
}

/// A timeline at a target that the file does not continue.
struct Objection {
    /// A description of its last write.
    end: String,
    /// Its name, if a restore needs that to choose it.
    choice: Option<String>,
}

impl From<TimelineDivergence> for Objection {
    fn from(diverged: TimelineDivergence) -> Self {
        Self { end: diverged.end, choice: diverged.would_ask.then_some(diverged.name) }
    }
}

impl FileStart<'_> {
    /// Records the first state of this run, if the file may be backed up. At least one target is then
    /// admitted.
    pub(super) fn begin(&self) -> Result<Admissions, ProtectError> {
        let (source, is_first) = (self.source, self.source.applied() == 0);
        let open = |number: usize| {
            self.root.destinations[number]
                .attempt(|| self.root.open_target(number, &source.options, is_first))
        };
        let mut targets: Admissions = (0..self.root.destinations.len()).map(open).collect();
        // A damaged archive needs new backups all the more.
        let objects = |target: &FileTarget| match self.objection(target) {
            Err(ProtectError::Target(ArchiveError::Damaged(_))) => Ok(false),
            objection => objection.map(|objection| objection.is_some()),
        };
        if is_first || self.ask_each(&mut targets, objects)?.contains(&true) {
            self.begin_timeline(&mut targets)?;
            self.record(&targets)?;
            os::lock(&source.vigil).has_unwritten_start = self.is_unwritten_since_restore();
        } else {
            self.record(&targets)?;
        }
        targets.iter().flatten().for_each(|target| self.revoke_deletion(target));
        Ok(targets)
    }

    fn record(&self, targets: &Admissions) -> Result<(), ProtectError> {
        let is_empty = |target: &FileTarget| {
            open_store(&target.plan, self.source)
                .is_ok_and(|store| store.has_timeline_list() == Ok(false))
        };
        self.source.record().map(drop).map_err(|error| match error {
            ProtectError::Corrupt { file, damage, .. }
                if targets.iter().all(|target| target.as_ref().is_ok_and(is_empty)) =>
            {
                ProtectError::CorruptWithoutBackup { file, damage }
            }
            error => error,
        })
    }

    /// Admits a target that was unavailable at the start.
    pub(super) fn join(&self, number: usize) -> Result<FileTarget, ProtectError> {
        self.root.destinations[number].attempt(|| {
            let target = self.root.open_target(number, &self.source.options, false)?;
            if let Some(objection) = self.objection(&target)? {
                return Err(self.refusal(&target, objection));
            }
            self.revoke_deletion(&target);
            Ok(target)
        })
    }

    /// Asks the targets that are still available. Fails if none is left, or an error will not pass.
    fn ask_each<T>(
        &self,
        targets: &mut Admissions,
        ask: impl Fn(&FileTarget) -> Result<T, ProtectError>,
    ) -> Result<Vec<T>, ProtectError> {
        let mut answers = Vec::new();
        for (slot, destination) in targets.iter_mut().zip(&self.root.destinations) {
            match slot.as_ref().map(|target| destination.attempt(|| ask(target))) {
                Ok(Ok(answer)) => answers.push(answer),
                Ok(Err(error)) => *slot = Err(error),
                Err(_) => {}
            }
        }
        let lasting =
            targets.iter().position(|slot| slot.as_ref().is_err_and(|error| !error.may_pass()));
        match lasting.or(answers.is_empty().then_some(0)) {
            Some(number) => targets.swap_remove(number).map(|_| answers),
            None => Ok(answers),
        }
    }

    /// Whether the file was restored in place, and no program has written to it or to its WAL.
    fn is_unwritten_since_restore(&self) -> bool {
        let Ok(file) = fs::canonicalize(&self.source.options.file) else { return false };
        let mut wal = file.clone().into_os_string();
        wal.push("-wal");
        // A checkpoint moves a commit from the WAL to the file, so the WAL is examined first.
        !fs::metadata(Path::new(&wal)).is_ok_and(|wal| wal.len() > 0)
            && (Sidecar::read(&file).zip(fs::metadata(&file).ok()))
                .is_some_and(|(sidecar, now)| sidecar.is_written(&now) == Some(false))
    }

    /// Replaces the local state, unless a target has writes that the file may lack.
    fn begin_timeline(&self, targets: &mut Admissions) -> Result<(), ProtectError> {
        let options = &self.source.options;
        let mut origin = options.restored_from().unwrap_or_default();
        let state = new_state(&origin);
        let superseded =
            self.ask_each(targets, |target| match self.divergence(target, &state, None) {
                Err(ProtectError::Target(ArchiveError::Damaged(_))) if options.supersedes => {
                    Ok(None)
                }
                Ok(Some(diverged)) if !options.supersedes => {
                    // Of several timelines, the local state shows which one is not this file's own.
                    let has_choice = diverged.would_ask && self.source.applied() > 0;
                    let other = if has_choice { self.objection(target)? } else { None };
                    Err(self.refusal(target, other.unwrap_or_else(|| diverged.into())))
                }
                diverged => diverged,
            })?;
        for diverged in superseded.into_iter().flatten() {
            log::warn!(
                "{} supersedes the timeline {} ({})",
                options.name(),
                diverged.name,
                diverged.end
            );
            origin.add_ancestors(diverged.claims.ancestors);
        }
        Ok(self.source.reset(new_state(&origin))?)
    }

    fn objection(&self, target: &FileTarget) -> Result<Option<Objection>, ProtectError> {
        let state = self.source.state();
        let (store, prefix) =
            (open_store(&target.plan, self.source)?, format!("{}-", state.cluster));
        let timeline = store.timelines()?.into_iter().rfind(|name| name.starts_with(&prefix));
        if let Some(timeline) = &timeline
            && archive::is_rolled_back(&store, self.source, timeline)?
        {
            let has_rival = self.divergence(target, &new_state(&Lineage::default()), None);
            let has_rival = has_rival.is_ok_and(|all| all.is_some_and(|all| all.would_ask));
            let (end, choice) =
                (format!("the timeline {timeline}"), has_rival.then(|| timeline.clone()));
            return Ok(Some(Objection { end, choice }));
        }
        Ok(self.divergence(target, &state, timeline)?.map(Objection::from))
    }

    /// Returns the timeline that a restore would prefer to `state`, or would ask about.
    fn divergence(
        &self,
        target: &FileTarget,
        state: &SavedState,
        timeline: Option<String>,
    ) -> Result<Option<TimelineDivergence>, ProtectError> {
        let AppliedState { changed, .. } = state.applied_state;
        let version = DataVersion::at(&state.cluster, changed, &state.applied_state.lineage());
        let live = move || LiveState {
            version: version.clone(),
            timeline: timeline.clone(),
            replaces: Vec::new(),
        };
        Ok(restore::find_divergence_at_start(target.plan.location(), &live, &self.source.stop)?)
    }

    fn refusal(&self, target: &FileTarget, objection: Objection) -> ProtectError {
        let Objection { end, choice } = objection;
        let options = &self.source.options;
        let file = fs::canonicalize(&options.file).unwrap_or_default();
        let owner = target.plan.location().recorded_place().filter(|place| !place.is_at(&file)).map_or_default(|place| {
            format!(
                " They are those of another file, {}. Two files cannot share a target: give each its \
                 own URL, or protect their directory.",
                place.path.escape_debug()
            )
        });
        let restore = options
            .advice_for(&self.root.destinations[target.number].given)
            .and(choice.map(|name| advice!("--timeline={}", name)));
        ProtectError::Diverged {
            file: options.name(),
            end,
            owner,
            restore,
            supersede: options.supersede_advice(),
        }
    }

    /// Tells a target that a deleted file is back. If that fails, the next sign of life does it.
    fn revoke_deletion(&self, target: &FileTarget) {
        if let Ok(store) = open_store(&target.plan, self.source)
            && store.sign_of_life().is_ok_and(|sign| sign.is_some_and(|sign| sign.is_deletion))
        {
            store.edit().offer_sign_of_life();
        }
    }
}

pub(super) fn open_store(
    plan: &BackupPlan,
    source: &ProtectedFile,
) -> Result<ArchiveStore, ProtectError> {
    ArchiveStore::new(&plan.writing_address(), plan.keys.clone(), &source.stop)
        .map_err(|error| ProtectError::Usage(error.to_string()))
}

/// The state of a new timeline that descends from `origin`. Its first change stands for everything
/// that the application may have written since the file was restored.
fn new_state(origin: &Lineage) -> SavedState {
    let cluster = format!("{:016x}", os::random_u64());
    let mut applied_state = AppliedState::default();
    applied_state.set_membership(&json!({ "cluster": cluster }).to_string());
    let (id, seed) = (EntryId { term: 1, index: 1 }, os::random_u64());
    let stamp = Stamp { seed, ..Stamp::default() };
    let applied_state =
        applied_state.after_change(id, stamp).after_load(id, stamp, &origin.to_string());
    SavedState { cluster, applied_state, ..SavedState::default() }
}
