//! The steps of a revert, for the client and for the API. They differ only in their [`Site`].

use std::path::PathBuf;

use serde_json::Value;

use super::reader::Archive;
use super::requests::{NodeLog, Page, Requests};
use super::store::ArchiveError;
use crate::db::mend::{Choices, MendError, Plan};

/// Where a revert gets its files and the node's history. The files must last as long as it does.
pub(crate) trait Site {
    type Error: From<ArchiveError> + From<Refusal>;

    /// The history from the entry `last` backwards.
    fn page(&mut self, last: u64) -> Result<Page, Self::Error>;
    /// Builds the state after an entry.
    fn state(&mut self, entry: u64) -> Result<PathBuf, Self::Error>;
    /// Makes a copy of the live database, which the rehearsal changes.
    fn live(&mut self) -> Result<PathBuf, Self::Error>;
    /// Names a file that may be written.
    fn scratch(&mut self) -> Result<PathBuf, Self::Error>;
}

/// What the user wants to take back.
pub(crate) struct Revert {
    pub(crate) entry: u64,
    /// One request of it, by its number in the history.
    pub(crate) request: Option<usize>,
    pub(crate) choices: Choices,
}

/// Why an entry is not taken back.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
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
        "entry {0} is reverted, but a write at the same moment has set a sum or may have reused a \
         key in one of its tables. Check the rows of the last writes in quorlite history"
    )]
    Overtaken(u64),
    #[error("{0}")]
    Mend(MendError),
}

/// The way back from an entry.
pub(crate) struct Planned {
    pub(crate) plan: Plan,
    /// The requests that it takes back.
    pub(crate) requests: Requests,
    /// The statements of the same entry that came after them, the newest first.
    following: Vec<Value>,
}

impl Revert {
    /// Fails unless the archive has the entry, and all that the node's log lacks, or if the database
    /// was loaded since. No load is left to find up to entry `checked`; the result is the next such.
    pub(crate) fn reach<E: From<ArchiveError>>(
        &self,
        archive: &mut Archive,
        checked: u64,
        page: impl FnMut(u64) -> Result<Page, E>,
    ) -> Result<Result<u64, Refusal>, E> {
        let (entry, end) = (self.entry, archive.catch_up()?);
        let NodeLog { newest, forgotten, load } = NodeLog::read(entry, end.max(checked), page)?;
        let wanted = entry.max(forgotten);
        Ok(match load.or(archive.load_since(entry)) {
            Some(load) if load == entry => Err(Refusal::IsLoad(entry)),
            Some(load) => Err(Refusal::Loaded { entry, load }),
            None if forgotten == 0 && end.max(newest) < entry => {
                Err(Refusal::NoEntry { entry, end })
            }
            None if wanted > archive.last_shared() => Err(Refusal::Takeover(entry)),
            None if end < wanted => Err(Refusal::Behind { end, wanted }),
            None => Ok(end.max(newest)),
        })
    }

    /// Finds what the entry or its request has changed.
    pub(crate) fn plan<S: Site>(
        &self,
        archive: &Archive,
        site: &mut S,
    ) -> Result<Planned, S::Error> {
        let mut states = [site.state(self.entry - 1)?, site.state(self.entry)?];
        let (mut requests, mut following) = (archive.requests(self.entry)?, Vec::new());
        let all = &mut requests.0.requests;
        let request = self.request.filter(|number| (*number, all.len()) != (1, 1));
        if let Some(number) = request {
            let place = number.checked_sub(1).filter(|place| *place < all.len());
            let place = place.ok_or(Refusal::NoRequest(self.entry))?;
            let files = [site.scratch()?, site.scratch()?, site.scratch()?];
            requests.0.separate(place, [&states[0], &states[1]], &files).map_err(Refusal::Mend)?;
            let ([before, after, _], all) = (files, &mut requests.0.requests);
            following = all.drain(number..).flatten().rev().collect();
            all.drain(..place);
            states = [before, after];
        }
        let plan =
            Plan::of_entry((self.entry, request), [&states[0], &states[1]], self.choices.clone());
        let plan = plan.map_err(Refusal::Mend)?;
        Ok(Planned { requests: requests.changing(plan.may_hide_changes()), plan, following })
    }

    /// Returns the file of a script that has worked on a copy of the live database.
    pub(crate) fn rehearse<S: Site>(
        &self,
        planned: &mut Planned,
        archive: &Archive,
        site: &mut S,
    ) -> Result<Result<PathBuf, MendError>, S::Error> {
        let (copy, script) = (site.live()?, site.scratch()?);
        self.read_later(planned, archive, |last| site.page(last), None)?;
        Ok(planned.plan.rehearse(&copy, &script).map(|()| script))
    }

    /// Fails if the script no longer fits what was written during the rehearsal, or a question.
    pub(crate) fn confirm<E: From<ArchiveError> + From<Refusal>>(
        &self,
        planned: &mut Planned,
        archive: &Archive,
        page: impl FnMut(u64) -> Result<Page, E>,
    ) -> Result<(), E> {
        let holds = self.read_later(planned, archive, page, None)?;
        if holds { Ok(()) } else { Err(Refusal::Outdated.into()) }
    }

    /// Fails if such a write has slipped in just before the script ran.
    pub(crate) fn review<E: From<ArchiveError> + From<Refusal>>(
        &self,
        planned: &mut Planned,
        archive: &mut Archive,
        page: impl FnMut(u64) -> Result<Page, E>,
    ) -> Result<(), E> {
        if !planned.plan.assumes() {
            return Ok(());
        }
        archive.catch_up()?;
        let until = Some(planned.plan.comment());
        let holds = self.read_later(planned, archive, page, until)?;
        if holds { Ok(()) } else { Err(Refusal::Overtaken(self.entry).into()) }
    }

    /// With `until`, only the statements before the newest script that begins so count.
    fn read_later<E: From<ArchiveError>>(
        &self,
        Planned { plan, following, .. }: &mut Planned,
        archive: &Archive,
        page: impl FnMut(u64) -> Result<Page, E>,
        mut until: Option<String>,
    ) -> Result<bool, E> {
        plan.read_later(|note| {
            archive.visit_since(self.entry, page, |change| match &until {
                Some(start) if change["sql"].as_str().is_some_and(|it| it.starts_with(start)) => {
                    until = None;
                }
                Some(_) => {}
                None => note(change),
            })?;
            following.iter().for_each(note);
            Ok(())
        })
    }
}
