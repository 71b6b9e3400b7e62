//! Runs the steps of a revert in the client, for entries that must be read from an archive (the
//! copy of the Raft log at a backup target).
//!
//! The client rebuilds the required historical states from the archive, and rehearses (test-runs)
//! the revert's SQL script on a copy of the live database. It then sends the script to `/db/load`,
//! which runs it in one transaction. From its last look at the history until then, the leader holds
//! back other writes; see `api::archive::write_hold`. With `--into`, an application's file takes the
//! place of the cluster. Nothing holds back its writes, so only the script's own checks notice them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::conflicts_file::ConflictsFile;
use super::dialogue::RevertDialogue;
use crate::client::application_file::{ApplicationFile, Descent};
use crate::client::connection::{
    CallBody, Client, ClientCall, ServerResponse, SideEffect, TimeoutPolicy,
};
use crate::client::failure::Failure;
use crate::client::input::CheckedInput;
use crate::client::input::file_copy::FileCopy;
use crate::client::input::inspect;
use crate::client::input::local::LocalDatabase;
use crate::client::point_in_time::live_cluster;
use crate::client::point_in_time::{ArchiveOptions, POLL_EVERY, WAIT_MAX, temp_dir_in};
use crate::client::restore::upload;
use crate::client::sender::results::ResponseBody;
use crate::client::session::Session;
use crate::client::signals::interrupt::TempPath;
use crate::common::os::{self, Sleeper, Worker};
use crate::engine::check::rehearse;
use crate::engine::compare::DiffError;
use crate::engine::history::HistoryPage;
use crate::engine::virtual_file::TempCopy;
use crate::recovery::restore::{Archive, Moment, StateSteps};
use crate::recovery::revert::{
    DryRun, HostResult, PlannedRevert, Rehearsed, RevertError, RevertFailure, RevertHost,
    RevertRefusal, RevertSource, RevertTarget,
};
use crate::replication::storage::checked_file::CheckedFile;

/// The status of a load whose write hold has ended.
const HOLD_EXPIRED: u16 = 412;

/// How often the lease on the write hold is renewed. It lasts four times as long.
const RENEW_EVERY: Duration = Duration::from_millis(2500);

/// The client's `RevertHost`, which is how the shared revert code reaches the log and the database.
/// It provides the local files that a revert needs, and removes them when it is dropped.
struct LocalRevertFiles<'s> {
    origin: &'s ArchiveOptions,
    session: &'s mut Session,
    into: Option<ApplicationFile>,
    /// The state from which that file must descend.
    descent: Option<Descent>,
    /// The newest copy of that file.
    copy: Option<FileCopy>,
    files: Vec<LocalDatabase>,
    temp_files: Vec<TempPath>,
    conflicts: Option<ConflictsFile>,
    /// The ticket of the leader's write hold, while that may be in effect.
    hold: Option<String>,
    /// Renews the hold's lease until the script is sent, because a target may be slow to read.
    renewer: Option<Worker>,
}

impl RevertDialogue {
    pub(super) fn run_from_archive(
        &mut self,
        target: RevertTarget,
        origin: &ArchiveOptions,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let mut host = LocalRevertFiles {
            origin,
            session,
            into: self.into.clone(),
            descent: None,
            copy: None,
            files: Vec::new(),
            temp_files: Vec::new(),
            conflicts: self.file.take(),
            hold: None,
            renewer: None,
        };
        // Discard the node's report, except for the target.
        let report = &mut self.report;
        (report.preview, report.fields, report.refusal, report.doubts) = Default::default();
        (report.remedies, report.old_table) = Default::default();
        let result = host.run(target, self);
        if let Some(ticket) = host.hold.take() {
            // If this fails, the hold expires.
            change_hold(&mut host.session.client, &format!("{ticket}&release")).ok();
        }
        self.file = host.conflicts.take();
        match result {
            Ok(()) => {}
            Err(RevertFailure::Host(failure)) => return Err(failure),
            Err(RevertFailure::Refused(RevertRefusal::Script(RevertError::File(error)))) => {
                return Err(file_failure(error));
            }
            Err(RevertFailure::Refused(refusal)) => self.report.refuse(&refusal),
        }
        Ok(())
    }
}

impl LocalRevertFiles<'_> {
    fn run(&mut self, target: RevertTarget, dialogue: &mut RevertDialogue) -> HostResult<(), Self> {
        let source = &mut self.open_source(target)?;
        self.await_archive(target, source)?;
        let (options, report) = (dialogue.options.clone(), &mut dialogue.report);
        let mut planned = PlannedRevert::new(target, options, source, self, report)?;
        self.descent = source.file_state().map(|(archive, state)| Descent {
            archive: archive.clone(),
            entry: Some(target.last),
            state: state.to_owned(),
            tables: planned.tables(),
        });
        if !dialogue.whole_entry {
            planned.check_unshared()?;
        }
        planned.rehearse(DryRun::Always, source, self, report)?;
        if !dialogue.confirm(self.session)? {
            return Ok(());
        }
        // Check again, because the rehearsal and the confirmation may have taken a long time.
        self.await_archive(target, source)?;
        planned.apply(source, self, &mut dialogue.report)
    }

    fn open_source(&mut self, target: RevertTarget) -> Result<RevertSource, Failure> {
        // After a takeover (manual failover) there are several timelines. Open the one that
        // contains the entry itself. For a file, that is the one whose entries `history` lists.
        let archive = if self.into.is_some() {
            self.origin.exactly().open(Moment::Latest, self.session)?
        } else {
            self.origin.open(Moment::Before(target.last + 1), self.session)?
        };
        match (self.into.is_some(), archive.is_protected_file()) {
            (false, false) => Ok(RevertSource::archive(archive)),
            (false, true) => Err(Failure::usage(
                "this target holds a protected file: name that file with --into FILE",
            )),
            (true, false) => Err(Failure::usage(
                "this target holds a cluster: leave out --into, or use restore --table with --into",
            )),
            (true, true) => {
                let (path, dir) = temp_dir_in(&inspect::temp_file_dir())?;
                self.temp_files.push(dir);
                Ok(RevertSource::file(StateSteps::new(archive, &path)))
            }
        }
    }

    /// Like [`RevertSource::check`], but waits for an archive that is behind.
    fn await_archive(
        &mut self,
        target: RevertTarget,
        source: &mut RevertSource,
    ) -> HostResult<(), Self> {
        let deadline = os::now() + WAIT_MAX;
        let _waiting = self.session.terminal.spinner("waiting for the archive");
        loop {
            let checked = source.check(target, self);
            let is_behind =
                matches!(checked, Err(RevertFailure::Refused(RevertRefusal::Behind { .. })));
            if !is_behind || os::now() >= deadline {
                return checked;
            }
            std::thread::sleep(POLL_EVERY);
        }
    }

    /// Keeps `file` until the revert ends, and returns its path.
    fn keep(&mut self, file: LocalDatabase) -> PathBuf {
        self.files.push_mut(file).path.clone()
    }
}

impl RevertHost for LocalRevertFiles<'_> {
    type Error = Failure;

    fn page(&mut self, last: u64) -> Result<HistoryPage, Failure> {
        // Index 0 requests the newest page.
        let index = if last == u64::MAX { 0 } else { last };
        let page = live_cluster::history_page(index, &mut self.session.client)?;
        Ok((page.changes, page.next, page.has_more))
    }

    /// Searches all targets again, because each state may come from a different target.
    fn rebuild(&mut self, _: &Archive, entry: u64) -> Result<TempCopy, Failure> {
        let (state, _) = self.origin.find(Moment::Before(entry + 1), self.session)?;
        if self.files.is_empty() {
            state.require_cluster(self.session)?;
        }
        Ok(TempCopy::File(self.keep(LocalDatabase::historical(&state)?)))
    }

    fn copy_live(&mut self) -> Result<TempCopy, Failure> {
        if let Some((file, descent)) = self.into.as_ref().zip(self.descent.as_ref()) {
            // Two copies may not fit on the disk.
            self.copy = None;
            let copy = self.copy.insert(file.copy(self.session.terminal)?);
            file.check_descent(copy, descent)?;
            return Ok(TempCopy::Virtual(copy.to_scratch()));
        }
        let live = LocalDatabase::live(self.session)?;
        self.temp_files
            .extend(rehearse::files(&live.path)[1..].iter().map(|path| TempPath::new(path)));
        Ok(TempCopy::File(self.keep(live)))
    }

    fn temp_path(&mut self) -> Result<PathBuf, Failure> {
        let (_, file) = inspect::make_temp_file(&inspect::temp_file_dir())?;
        Ok(self.temp_files.push_mut(file).path().to_owned())
    }

    /// The downloads and the upload show their own progress.
    fn begin_step(&mut self, _: &str) -> HostResult<(), Self> {
        Ok(())
    }

    fn hold_writes(&mut self) -> HostResult<(), Self> {
        if self.into.is_some() {
            return Ok(());
        }
        let ticket = self.hold.get_or_insert_with(os::random_name).clone();
        let response = change_hold(&mut self.session.client, &ticket)?;
        // A leader of release 0.7.0 asks for an entry instead. A concurrent write is then noticed
        // after the script has run.
        if response.status != 400 {
            response.successful()?;
            let mut client = Client::new(self.session.client.settings().clone())?;
            let renew = move |sleeper: &Sleeper| {
                while sleeper.sleep(RENEW_EVERY) {
                    // If the lease has ended, the leader refuses the script.
                    change_hold(&mut client, &format!("{ticket}&renew")).ok();
                }
            };
            self.renewer =
                Some(Worker::spawn("renew-hold", Duration::ZERO, renew).map_err(Failure::from)?);
        }
        Ok(())
    }

    fn keep_conflicts(&mut self, file: CheckedFile) -> HostResult<(), Self> {
        Ok(self
            .conflicts
            .iter_mut()
            .try_for_each(|output| output.fill(&mut file.reader(), file.length()))?)
    }

    fn apply(&mut self, script: &Path, rehearsed: &Rehearsed) -> HostResult<Option<u64>, Self> {
        if let Some(file) = &self.into {
            file.apply(&mut rehearsed.script.reader(), &rehearsed.dropped, self.session)??;
            return Ok(None);
        }
        let script = CheckedInput::from_argument(script, self.session)?;
        let route = format!("db/load?keep_past&hold={}", self.hold.as_deref().unwrap_or_default());
        self.renewer = None;
        let sent = upload::transfer(self.session, &route, &script)?;
        if sent.response.status == HOLD_EXPIRED {
            let reason = "the leader could not hold back other writes for long enough";
            return Err(RevertError::Outdated(reason.to_owned()).into());
        }
        let sent = upload::check_accepted(sent, &script)?;
        let received = ResponseBody::from_success(sent.response, SideEffect::Some)?;
        if let Some((_, reason)) = received.results()?.failure() {
            return Err(RevertError::since_preview(reason).into());
        }
        self.hold = None;
        Ok(None)
    }

    fn describe(error: Failure) -> String {
        error.text
    }
}

fn change_hold(client: &mut Client, parameters: &str) -> Result<ServerResponse, Failure> {
    let route = format!("db/archive/revert?hold={parameters}");
    let call = ClientCall::post(&route, CallBody::Json(b""), SideEffect::None);
    client.send(call.with_timeout(TimeoutPolicy::Transfer(upload::LOAD_TIMEOUT)))
}

impl From<Failure> for RevertFailure<Failure> {
    fn from(failure: Failure) -> Self {
        Self::Host(failure)
    }
}

/// Converts an error in reading the files from which a script is generated, or in writing the
/// script.
pub(in crate::client) fn file_failure(error: DiffError) -> Failure {
    let DiffError::Output(reason) = error else { return error.into() };
    let dir = inspect::temp_file_dir();
    let text = format!(
        "cannot write in {}: {reason}; set TMPDIR to a directory with more free space",
        dir.display()
    );
    Failure::local_file(text)
}
