//! The steps of a revert, which takes back the changes of one entry and keeps the later ones.
//!
//! The client and the API share these steps. They differ only in their [`RevertHost`].

use std::fmt::Write as _;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::log_file::is_load;
use super::reader::Archive;
use super::store::{ArchiveDamage, ArchiveError};
use crate::command::{Command, Work, history};
use crate::db::revert::{RevertError, RevertOptions, RevertPlan, SharedEntry};

/// Requests that a refusal names, and characters of each. They fit on a screen.
const NAMED_MAX: usize = 20;
const CHARACTERS_MAX: usize = 100;

/// Where a revert gets its files and the node's history. The files must last as long as it does.
pub(crate) trait RevertHost {
    type Error: From<ArchiveError> + From<RevertRefusal>;

    /// The history from the entry `last` backwards.
    fn page(&mut self, last: u64) -> Result<HistoryPage, Self::Error>;
    /// Builds the state after an entry.
    fn state(&mut self, entry: u64) -> Result<PathBuf, Self::Error>;
    /// Makes a copy of the live database, which the dry run changes.
    fn live(&mut self) -> Result<PathBuf, Self::Error>;
    /// Names a file that may be written.
    fn scratch(&mut self) -> Result<PathBuf, Self::Error>;
}

/// What the user wants to take back.
pub(crate) struct RevertRequest {
    pub(crate) entry: u64,
    /// One request of it, by its number in the history.
    pub(crate) request: Option<usize>,
    pub(crate) options: RevertOptions,
}

/// Why an entry is not taken back.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RevertRefusal {
    #[error(
        "there is no entry {entry} that changed data, and the archive ends at entry {end}; \
         quorlite history lists the entries"
    )]
    NoEntry { entry: u64, end: u64 },
    #[error("entry {0} has no such request; quorlite history --json numbers them")]
    NoRequest(u64),
    /// It may help to wait.
    #[error("the archive ends at entry {end} so far, and entry {wanted} is needed")]
    Behind { end: u64, wanted: u64 },
    #[error(
        "it replaced the whole database; quorlite undo, or quorlite restore --before {0}, brings \
         back the previous one"
    )]
    IsLoad(u64),
    #[error(
        "entry {load} has replaced the whole database since; quorlite restore --before {entry} \
         --table NAME gets a table back"
    )]
    Loaded { entry: u64, load: u64 },
    #[error(
        "it is from before a takeover, and the node's log no longer shows all that was written \
         since; quorlite restore --before {0} --table NAME gets a table back"
    )]
    Takeover(u64),
    #[error("a write since the preview has changed what must be done; try again")]
    Outdated,
    /// This comes after the revert.
    #[error(
        "entry {0} is reverted, but a write at the same moment may have set one of its values or \
         reused one of its keys. Check the rows of the last writes in quorlite history"
    )]
    Overtaken(u64),
    /// This also comes after the revert.
    #[error("entry {0} is reverted, but that cannot be checked: {1}")]
    Unchecked(u64, String),
    #[error("{0}")]
    Script(RevertError),
}

/// The plan that reverts an entry.
pub(crate) struct PlannedRevert {
    pub(crate) plan: RevertPlan,
    /// The requests that it takes back.
    pub(crate) requests: ArchivedRequests,
    /// The statements of the same entry that came after them, the newest first.
    following: Vec<Value>,
    /// The file in which later statements run again.
    scratch: PathBuf,
}

impl RevertRequest {
    /// Checks that the archive has the entry, and all later ones that the node's log lacks. Refuses
    /// if a load has replaced the database since. The search for a load skips the entries up to
    /// `checked`. Returns the value of `checked` for the next call.
    pub(crate) fn check_archived<E: From<ArchiveError>>(
        &self,
        archive: &mut Archive,
        checked: u64,
        page: impl FnMut(u64) -> Result<HistoryPage, E>,
    ) -> Result<Result<u64, RevertRefusal>, E> {
        let (entry, end) = (self.entry, archive.catch_up()?);
        let NodeLog { newest, forgotten, load } = NodeLog::read(entry, end.max(checked), page)?;
        let wanted = entry.max(forgotten);
        Ok(match load.or(archive.load_since(entry)) {
            Some(load) if load == entry => Err(RevertRefusal::IsLoad(entry)),
            Some(load) => Err(RevertRefusal::Loaded { entry, load }),
            None if forgotten == 0 && end.max(newest) < entry => {
                Err(RevertRefusal::NoEntry { entry, end })
            }
            None if wanted > archive.last_shared() => Err(RevertRefusal::Takeover(entry)),
            None if end < wanted => Err(RevertRefusal::Behind { end, wanted }),
            None => Ok(end.max(newest)),
        })
    }

    /// Finds what the entry or its request has changed.
    pub(crate) fn plan<S: RevertHost>(
        &self,
        archive: &Archive,
        host: &mut S,
    ) -> Result<PlannedRevert, S::Error> {
        let mut states = [host.state(self.entry - 1)?, host.state(self.entry)?];
        let (mut requests, mut following) = (archive.requests(self.entry)?, Vec::new());
        let all = &mut requests.0.requests;
        let request = self.request.filter(|number| (*number, all.len()) != (1, 1));
        if let Some(number) = request {
            let place = number.checked_sub(1).filter(|place| *place < all.len());
            let place = place.ok_or(RevertRefusal::NoRequest(self.entry))?;
            let files = [host.scratch()?, host.scratch()?, host.scratch()?];
            requests
                .0
                .separate(place, [&states[0], &states[1]], &files)
                .map_err(RevertRefusal::Script)?;
            let ([before, after, _], all) = (files, &mut requests.0.requests);
            following = all.drain(number..).flatten().rev().collect();
            all.drain(..place);
            states = [before, after];
        }
        let plan = RevertPlan::of_entry(
            (self.entry, request),
            [&states[0], &states[1]],
            self.options.clone(),
        );
        let plan = plan.map_err(RevertRefusal::Script)?;
        let requests = requests.changing(plan.may_hide_changes());
        Ok(PlannedRevert { requests, plan, following, scratch: host.scratch()? })
    }

    /// Returns the file of a script that has worked on a copy of the live database.
    pub(crate) fn dry_run<S: RevertHost>(
        &self,
        planned: &mut PlannedRevert,
        archive: &Archive,
        host: &mut S,
    ) -> Result<Result<PathBuf, RevertError>, S::Error> {
        let (snapshot, script) = (host.live()?, host.scratch()?);
        self.read_later(planned, archive, |last| host.page(last), None)?;
        let tried = planned.plan.dry_run(&snapshot, &script);
        if matches!(tried, Ok(()) | Err(RevertError::Hidden(_))) {
            planned.plan.preview.recount(&snapshot).map_err(RevertRefusal::Script)?;
        }
        Ok(tried.map(|()| script))
    }

    /// Fails if the script no longer fits what was written during the dry run, or a question.
    pub(crate) fn confirm<E: From<ArchiveError> + From<RevertRefusal>>(
        &self,
        planned: &mut PlannedRevert,
        archive: &Archive,
        page: impl FnMut(u64) -> Result<HistoryPage, E>,
    ) -> Result<(), E> {
        let holds = self.read_later(planned, archive, page, None)?;
        if holds { Ok(()) } else { Err(RevertRefusal::Outdated.into()) }
    }

    /// Fails if such a write has slipped in just before the script ran.
    pub(crate) fn review<E: From<ArchiveError> + From<RevertRefusal>>(
        &self,
        planned: &mut PlannedRevert,
        archive: &mut Archive,
        page: impl FnMut(u64) -> Result<HistoryPage, E>,
        describe: fn(E) -> String,
    ) -> Result<(), RevertRefusal> {
        let until = Some(planned.plan.comment());
        let caught_up = archive.catch_up().map_err(E::from);
        match caught_up.and_then(|_| self.read_later(planned, archive, page, until)) {
            Ok(true) => Ok(()),
            Ok(false) => Err(RevertRefusal::Overtaken(self.entry)),
            Err(why) => Err(RevertRefusal::Unchecked(self.entry, describe(why))),
        }
    }

    /// With `until`, only the statements before the newest script that begins so count.
    fn read_later<E: From<ArchiveError> + From<RevertRefusal>>(
        &self,
        PlannedRevert { plan, following, scratch, .. }: &mut PlannedRevert,
        archive: &Archive,
        page: impl FnMut(u64) -> Result<HistoryPage, E>,
        mut until: Option<String>,
    ) -> Result<bool, E> {
        let holds = plan.read_later(scratch, |note| -> Result<(), E> {
            archive.visit_since(self.entry, page, |change| match &until {
                Some(start) if change["sql"].as_str().is_some_and(|it| it.starts_with(start)) => {
                    until = None;
                }
                Some(_) => {}
                None => note(change),
            })?;
            following.iter().for_each(note);
            Ok(())
        })?;
        Ok(holds.map_err(RevertRefusal::Script)?)
    }
}

/// The requests of one entry, each with its statements as the history lists them.
pub(crate) struct ArchivedRequests(pub(super) SharedEntry);

/// A node's history from an entry backwards, the entry before that, and whether the log has it.
pub(crate) type HistoryPage = (Vec<Value>, u64, bool);

/// What a node's log says of the entries that the archive does not have yet.
#[derive(Default)]
pub(crate) struct NodeLog {
    /// The newest entry that changed data, or 0.
    pub(crate) newest: u64,
    /// The newest of them that the node no longer has, or 0. A load cuts the log, so one may hide
    /// there until the archive has this entry.
    pub(crate) forgotten: u64,
    pub(crate) load: Option<u64>,
}

impl Archive {
    /// Reads the index again, and returns the last entry that the archive has now.
    pub(crate) fn catch_up(&mut self) -> Result<u64, ArchiveError> {
        let index = self.store.index(self.timeline())?.map_err(ArchiveDamage::fatal)?;
        let mut end = index.bases.last().map_or(0, super::index::BaseBackup::entry);
        // A deposed leader's last file may end before an earlier one, which only delays the caller.
        if let Some(position) = index.file_count().checked_sub(1) {
            let entries = self.store.entries(&index, position)?.unwrap_or_default();
            end = end.max(entries.last().map_or(0, |entry| entry.id.index));
        }
        if !index.bases.is_empty() {
            self.index = index;
        }
        Ok(end.min(self.last_shared()))
    }

    /// The first archived entry from `entry` on that replaced the whole database.
    pub(crate) fn load_since(&self, entry: u64) -> Option<u64> {
        let mut loads = self.index.breaks.iter().filter(|found| found.is_load);
        loads.find(|load| (entry..=self.last_shared()).contains(&load.first)).map(|load| load.first)
    }

    /// Visits the statements after `entry`, the newest first. They come from the node's log as far
    /// as it reaches. A part that cannot be read looks like a request that is cut.
    pub(crate) fn visit_since<E: From<ArchiveError>>(
        &self,
        entry: u64,
        mut page: impl FnMut(u64) -> Result<HistoryPage, E>,
        mut visit: impl FnMut(&Value),
    ) -> Result<(), E> {
        let is_later = |change: &Value| change["entry"].as_u64().is_some_and(|at| at > entry);
        let log = NodeLog::read(entry, entry, |last| {
            page(last).inspect(|page| page.0.iter().filter(|it| is_later(it)).for_each(&mut visit))
        })?;
        if log.forgotten > 0 {
            self.statements_from(Some(log.forgotten), &mut |change| {
                let Ok(change) = change else {
                    visit(&json!({ "sql": history::TRUNCATED }));
                    return true;
                };
                if !is_later(&change) {
                    return false;
                }
                visit(&change);
                true
            })?;
        }
        Ok(())
    }

    /// Reads the requests of an entry. An entry without a write has none.
    pub(crate) fn requests(&self, entry: u64) -> Result<ArchivedRequests, ArchiveError> {
        let mut cursor = self.after(entry.saturating_sub(1))?;
        let entries = cursor.next()?.unwrap_or_else(|| Err(cursor.why_missing()));
        let entries = entries.map_err(|why| {
            ArchiveError::Damaged(format!("the archive lacks entry {entry}: {why}"))
        })?;
        let body = entries
            .first()
            .filter(|found| !is_load(found))
            .and_then(crate::storage::Entry::command);
        let Some((body, Ok(command))) = body.map(|body| (body, Command::decode(body))) else {
            return Ok(ArchivedRequests(SharedEntry::default()));
        };
        let foreign_keys = matches!(command.work, Work::Pages(pages) if pages.foreign_keys);
        let (requests, stamp) = (history::by_request(entry, body), command.stamp);
        Ok(ArchivedRequests(SharedEntry { requests, stamp, foreign_keys }))
    }
}

impl ArchivedRequests {
    /// Leaves out the requests that only read or were undone. One that matched no row stays: it may
    /// be the one that the user means. A trigger can keep work of a statement that failed, so the
    /// caller says whether the schema `may_hide_changes`.
    pub(crate) fn changing(mut self, may_hide_changes: bool) -> Self {
        let is_idle = |statement: &Value| {
            let sql = statement["sql"].as_str().unwrap_or_default().trim().to_ascii_lowercase();
            let is_undone = statement["failed"] == true && !sql.contains("fail");
            let counts_none = !may_hide_changes && is_undone;
            // The outcome of a text is that of its last statement.
            let is_single = !sql.trim_end_matches(';').contains(';');
            statement["rolled_back"] == true
                || (is_single && (counts_none || sql.starts_with("select")))
        };
        self.0.requests.retain(|statements| !statements.iter().all(is_idle));
        self
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.0.requests.len() > 1
    }

    pub(crate) fn to_json(&self) -> Value {
        self.0.requests.iter().cloned().map(Value::Array).collect()
    }

    /// The numbers of those that [`Self::lines`] shows. A request that is alone has none.
    pub(crate) fn numbers(&self) -> Value {
        self.0.requests.iter().take(NAMED_MAX).map(|all| all[0]["request"].clone()).collect()
    }

    /// One indented line for each request.
    pub(crate) fn lines(&self) -> String {
        let mut lines = String::new();
        for statements in self.0.requests.iter().take(NAMED_MAX) {
            let texts = statements.iter().map(|one| match &one["parameters"] {
                Value::Array(none) if none.is_empty() => text_of(&one["sql"]).to_owned(),
                parameters => format!("{} {parameters}", text_of(&one["sql"])),
            });
            let text = texts.collect::<Vec<_>>().join("; ");
            let mut text = text.split_whitespace().collect::<Vec<_>>().join(" ");
            if let Some((end, _)) = text.char_indices().nth(CHARACTERS_MAX) {
                text.replace_range(end.., "...");
            }
            let user = statements.first().and_then(|first| first["user"].as_str());
            let user = user.map(|user| format!(" (by {user})")).unwrap_or_default();
            let number = statements.first().and_then(|first| first["request"].as_u64());
            let number = number.map(|number| format!("request {number}: ")).unwrap_or_default();
            writeln!(lines, "  {number}{text}{user}").expect("a String takes everything");
        }
        if let Some(more @ 1..) = self.0.requests.len().checked_sub(NAMED_MAX) {
            writeln!(lines, "  and {more} more").expect("a String takes everything");
        }
        lines
    }
}

impl NodeLog {
    /// Reads the log back to entry `known`, and looks for a load from `entry` on.
    pub(crate) fn read<E>(
        entry: u64,
        known: u64,
        mut page: impl FnMut(u64) -> Result<HistoryPage, E>,
    ) -> Result<Self, E> {
        let (mut log, mut last) = (Self::default(), u64::MAX);
        loop {
            let (changes, next, has_more) = page(last)?;
            for change in changes {
                let at = change["entry"].as_u64().unwrap_or(0);
                log.newest = log.newest.max(at);
                if at >= entry && change["sql"] == history::LOAD {
                    log.load = Some(at);
                }
            }
            if next <= known {
                return Ok(log);
            }
            if !has_more {
                return Ok(Self { forgotten: next, ..log });
            }
            last = next;
        }
    }
}

fn text_of(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_that_may_have_changed_data_share_an_entry() {
        let shares = |other: Value, may_hide_changes| {
            let mistake = json!({ "sql": "DELETE FROM t", "rows": 9 });
            ArchivedRequests(SharedEntry {
                requests: vec![vec![mistake], vec![other]],
                ..SharedEntry::default()
            })
            .changing(may_hide_changes)
            .is_shared()
        };
        assert!(shares(json!({ "sql": "INSERT INTO u VALUES(1)", "rows": 1 }), false));
        assert!(shares(json!({ "sql": "DROP TABLE u", "rows": null }), false));
        assert!(shares(json!({ "sql": "DELETE FROM u; DELETE FROM v", "rows": 0 }), false));
        assert!(shares(json!({ "sql": "UPDATE OR FAIL u SET a=1", "failed": true }), false));
        assert!(shares(json!({ "sql": "DELETE FROM a_view", "rows": 0 }), true));
        assert!(shares(json!({ "sql": "DELETE FROM u;", "rows": 0 }), false));
        assert!(!shares(json!({ "sql": "INSERT INTO u VALUES(1)", "failed": true }), false));
        assert!(!shares(json!({ "sql": "SELECT 1" }), true));
    }
}
