//! Makes the database of a past moment from an archive.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::failure::{Failure, Status};
use super::history::name_shared;
use super::interrupt::Unfinished;
use super::local::Broken;
use super::session::Session;
use super::terminal::{Terminal, show_logged_warnings, warn};
use super::{inspect, private, witness};
use crate::db::lineage::Lineage;
use crate::fields::Fields;
use crate::os;
use crate::past::{
    self, Archive, ArchiveError, Choice, Copies, FetchError, Fetched, Location, Moment, Point,
    Step, Wish,
};
use crate::stop::Stop;
use crate::storage::copies;

/// The variable that stands in for `--from`.
const VARIABLE: &str = "QUORLITE_ARCHIVE";

/// States that stay in the cache. A diff needs two.
const CACHED_MAX: usize = 2;

/// Databases are private.
const FOLDER_MODE: u32 = 0o700;

/// The options that name an archive.
#[derive(Debug, clap::Args)]
pub(super) struct Origin {
    /// The file of -auto-backup that names the archive
    #[arg(long, value_name = "CONFIG")]
    from: Option<PathBuf>,
    /// The history, as quorlite backups names it, if there are rivals or it is another cluster's
    #[arg(long, value_name = "NAME")]
    timeline: Option<String>,
}

/// The options that name a moment of an archive.
#[derive(Debug, clap::Args)]
pub(super) struct Past {
    #[command(flatten)]
    origin: Origin,
    /// The archived state at a time: '2026-12-18 10:42', '1 hour ago' or latest
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    at: Option<Moment>,
    /// The archived state just before an entry of the history
    #[arg(long, value_name = "ENTRY", conflicts_with = "at")]
    before: Option<u64>,
}

/// A moment that was found in an archive.
pub(super) struct PastState {
    archive: Archive,
    pub(super) point: Point,
    terminal: Terminal,
    /// Whether the user has named the timeline.
    is_named: bool,
    /// The entry of `--before`, if the archive does not have its statements yet.
    unarchived: Option<u64>,
}

impl Origin {
    pub(super) fn is_given(&self) -> bool {
        self.from.is_some() || self.timeline.is_some()
    }

    pub(super) fn is_in_environment() -> bool {
        std::env::var_os(VARIABLE).is_some()
    }

    pub(super) fn of(file: &Path) -> Self {
        Self { from: Some(file.to_owned()), timeline: None }
    }

    pub(super) fn locations(&self, session: &Session) -> Result<Vec<Location>, Failure> {
        let targets = targets(self.from.as_deref(), session)?;
        let locations: Vec<_> = targets.into_iter().map(|(location, _)| location).collect();
        if locations.iter().any(Location::has_keys) {
            private::enter()?;
        }
        Ok(locations)
    }

    fn open_all(&self, session: &Session) -> Result<Choice, Failure> {
        Ok(Choice::open(&self.locations(session)?, self.wish(), &Stop::default(), &mut warn)?)
    }

    fn wish(&self) -> Wish {
        Wish { timeline: self.timeline.clone(), command: command_line(), takes_any: false }
    }

    /// Opens the timeline that the live cluster writes, if it is at this place.
    pub(super) fn open_live(&self, session: &mut Session) -> Result<Option<Archive>, Failure> {
        let mut choice = self.open_all(session)?;
        let is_there = witness::prefer_own(&mut choice, &mut session.client);
        Ok(is_there.then(|| choice.pick(Moment::Latest, &mut warn)).transpose()?)
    }

    pub(super) fn open(&self, moment: Moment, session: &mut Session) -> Result<Archive, Failure> {
        let mut choice = self.open_all(session)?;
        // An entry's number comes from the history of the live cluster.
        if choice.timelines().count() > 1
            && let Moment::Before(entry) = moment
            && witness::prefer_own(&mut choice, &mut session.client)
        {
            return Ok(choice.pick(moment, &mut warn)?.or_ancestor(entry.saturating_sub(1))?);
        }
        let archive = choice.pick(moment, &mut warn)?;
        if self.timeline.is_none()
            && let Some(others) = archive.others()
        {
            warn(others);
        }
        Ok(archive)
    }

    /// Finds a moment, and says which entry it is.
    pub(super) fn locate(
        &self,
        moment: Moment,
        session: &mut Session,
    ) -> Result<PastState, Failure> {
        let (mut state, is_end) = self.find(moment, session)?;
        let before = if let Moment::Before(entry) = moment { Some(entry) } else { None };
        // Behind the shared entries, an ancestor has other statements than the live cluster.
        let before = before.filter(|entry| *entry <= state.archive.last_shared());
        let left_out = before.map(|entry| changes_of(&state.archive, entry)).transpose()?;
        let left_out = left_out.unwrap_or_default();
        let end = if is_end { ", where the archive ends" } else { "" };
        session.terminal.remark(format_args!(
            "the state after {}{}{end}",
            state.point,
            state.archive.origin()
        ));
        name_shared(&left_out);
        state.unarchived = before.filter(|_| left_out.is_empty());
        Ok(state)
    }

    /// Finds a moment. Also returns whether the archive ends there.
    pub(super) fn find(
        &self,
        moment: Moment,
        session: &mut Session,
    ) -> Result<(PastState, bool), Failure> {
        let (archive, terminal) = (self.open(moment, session)?, session.terminal);
        let _waiting = terminal.waiting("searching the archive");
        let was_idle = |entry, time| witness::was_idle(&archive, entry, time, &mut session.client);
        let (point, is_end) = archive.locate_asking(moment, was_idle)?;
        let is_named = self.timeline.is_some();
        Ok((PastState { archive, point, terminal, is_named, unarchived: None }, is_end))
    }
}

fn file_of(from: Option<&Path>) -> Option<PathBuf> {
    from.map(PathBuf::from).or_else(|| std::env::var_os(VARIABLE).map(PathBuf::from))
}

/// The command that is running, as a shell takes it. It leaves out passwords.
fn command_line() -> String {
    let mut words = vec!["quorlite".to_owned()];
    for word in std::env::args_os().skip(1) {
        let mut word = word.to_string_lossy().replace("--at=latest", "--at latest");
        let is_user = |word: &str| {
            word.starts_with("--user")
                || word.starts_with('-') && !word.starts_with("--") && word.contains('u')
        };
        if is_user(&word) || words.last().is_some_and(|last| is_user(last)) {
            word.truncate(word.find(':').unwrap_or(word.len()));
        }
        let is_plain = |letter: char| letter.is_alphanumeric() || "-_./:=@,+".contains(letter);
        let is_plain = word == "--at latest" || !word.is_empty() && word.chars().all(is_plain);
        words.push(if is_plain { word } else { format!("'{}'", word.replace('\'', r"'\''")) });
    }
    words.join(" ")
}

/// Reads the targets in the file of `--from`, each with its other fields.
pub(super) fn targets(
    from: Option<&Path>,
    session: &Session,
) -> Result<Vec<(Location, Fields)>, Failure> {
    let file = file_of(from).ok_or_else(|| {
        Failure::usage(format!("name the file of -auto-backup with --from, or in {VARIABLE}"))
    })?;
    Ok(Location::read(&file, session.identities()?)?)
}

/// The statements of one entry, as far as the archive has them.
fn changes_of(archive: &Archive, entry: u64) -> Result<Vec<Value>, ArchiveError> {
    let mut changes = Vec::new();
    let read = archive.statements_from(Some(entry), &mut |change| {
        let own = change.ok().filter(|change| change["entry"] == entry);
        own.map(|change| changes.push(change)).is_some()
    });
    // The entry may be the first under a newer key. The state before it does not need that key.
    read.or_else(|why| if why.is_locked() { Ok(()) } else { Err(why) })?;
    Ok(changes)
}

impl Past {
    /// Fetches the newest sound copy of all targets into a temporary folder, beside `output` if
    /// there is one. Returns the file, where it was, and that folder.
    pub(super) fn newest_copy(
        &self,
        output: Option<&Path>,
        session: &Session,
    ) -> Result<(PathBuf, Fetched, Unfinished), Failure> {
        let locations = self.origin.locations(session)?;
        let folder = output.map(folder_of_new).transpose()?.unwrap_or_else(inspect::scratch_folder);
        let (path, scratch) = scratch_in(&folder)?;
        let file = path.join("copy.db");
        show_logged_warnings();
        let fetched = Copies::of(&locations, self.origin.wish(), &Stop::default())?.fetch(&file)?;
        session.terminal.remark(format_args!("the newest sound copy is {}", fetched.place));
        let failed =
            |error| Failure::local(format!("cannot write in {}", folder.display()), &error);
        copies::make_private(&file).map_err(failed)?;
        output
            .map(|output| copies::rename_new(&file, &std::path::absolute(output)?))
            .transpose()
            .map_err(failed)?;
        Ok((file, fetched, scratch))
    }

    /// What a database descends from that is restored from `state`.
    pub(super) fn origin(&self, state: &PastState, session: &Session) -> Result<Lineage, Failure> {
        let (locations, timeline) = (self.origin.locations(session)?, state.archive.timeline());
        show_logged_warnings();
        Ok(past::origin(&locations, timeline, state.point.entry, state.is_named, &Stop::default()))
    }

    /// Adds to a refusal where the user can see what there is.
    pub(super) fn pointing(&self, failure: Failure) -> Failure {
        let is_refusal =
            [Status::Usage, Status::BadFile, Status::Refused].contains(&failure.status);
        let file = file_of(self.origin.from.as_deref());
        let Some(file) = file.filter(|_| is_refusal) else { return failure };
        // A log of cron shows one line for one failure.
        let gap = if failure.text.contains('\n') { "\n" } else { ". " };
        Failure::new(failure.status, format!("{failure}{gap}{}", past::pointer(&file)))
    }

    /// Finds the moment; `None` if the options ask for none.
    pub(super) fn locate(&self, session: &mut Session) -> Result<Option<PastState>, Failure> {
        match self.at.or(self.before.map(Moment::Before)) {
            Some(moment) => self.origin.locate(moment, session).map(Some),
            None if self.origin.is_given() => Err(Failure::usage(
                "name a moment: --at TIME, --at latest or --before ENTRY. Without an archive, use restore --newest-copy",
            )),
            None => Ok(None),
        }
    }
}

impl PastState {
    /// Refuses a state that is not from the timeline of the live cluster, unless that cluster is
    /// new or the user has named the timeline.
    pub(super) fn require_cluster(&self, session: &mut Session) -> Result<(), Failure> {
        if self.is_named {
            return Ok(());
        }
        let client = &mut session.client;
        let why = match witness::page(self.unarchived.unwrap_or(1), client) {
            Ok(page) if witness::is_of(&page, &self.archive) => {
                let changes = page["changes"].as_array().into_iter().flatten();
                let left_out = changes.filter(|change| change["entry"].as_u64() == self.unarchived);
                name_shared(&left_out.cloned().collect::<Vec<_>>());
                return Ok(());
            }
            Err(failure) if failure.status == Status::Unreachable => return Err(failure),
            _ if witness::is_new(client) => return Ok(()),
            Ok(_) => Failure::refused("it writes another timeline, with entry numbers of its own"),
            Err(failure) => failure,
        };
        let (node, timeline) = (client.node(), self.archive.timeline());
        let text = format!(
            "this state is not known to be from the cluster of {node}: {why}. Nothing was changed. \
             Check the host, and --from or {VARIABLE}. To use this archive on purpose, add \
             --timeline {timeline}"
        );
        Err(Failure::new(why.status, text))
    }

    /// Says what becomes of the state if an index is broken in it. It is refused by default.
    pub(super) fn with(mut self, broken: Broken) -> Self {
        self.archive.reindexes = broken == Broken::Reindex;
        self
    }

    /// Builds the database in a temporary folder within `folder`. Returns its file and that folder.
    pub(super) fn build(&self, folder: &Path) -> Result<(PathBuf, Unfinished), Failure> {
        let (path, scratch) = scratch_in(folder)?;
        let failed =
            |error| Failure::local(format!("cannot write in {}", folder.display()), &error);
        let (waiting, last) = (self.terminal.waiting("fetching the copy"), self.point.entry);
        let tell = &mut |step| match step {
            Step::Skipped(why) => warn(format_args!("{why}; an older one is tried")),
            Step::Reached(at) => waiting.say(format!("at {at}, {} to go", last - at.entry)),
        };
        let built = self.archive.rebuild_anywhere(self.point, &path, tell, &mut warn);
        let built = built.map_err(|error| match error {
            ArchiveError::Local(why) => ArchiveError::Local(format!(
                "cannot build the state in {}: {why}. Nothing was changed. Make room there, or \
                 choose another disk with -o, TMPDIR or XDG_CACHE_HOME",
                folder.display()
            )),
            error => error,
        })?;
        let file = path.join(format!("entry-{last}.db"));
        copies::make_private(&built).map_err(failed)?;
        fs::rename(&built, &file).map_err(failed)?;
        Ok((file, scratch))
    }

    /// Writes the database to a new file.
    pub(super) fn write(&self, file: &Path) -> Result<(), Failure> {
        let folder = folder_of_new(file)?;
        let failed = |error| Failure::local(format!("cannot write {}", file.display()), &error);
        let (built, _scratch) = if copies::only_streams(&folder) {
            let (local, _scratch) = self.build(&inspect::scratch_folder())?;
            let (path, scratch) = scratch_in(&folder)?;
            let sent = path.join("state.db");
            fs::File::create_new(&sent)
                .and_then(|mut it| io::copy(&mut fs::File::open(local)?, &mut it))
                .map_err(failed)?;
            (sent, scratch)
        } else {
            self.build(&folder)?
        };
        copies::rename_new(&built, &std::path::absolute(file).map_err(failed)?).map_err(failed)
    }

    /// Returns the database from the user's cache, and builds it there first if needed. Without a
    /// cache, it also returns the temporary folder that holds the file. What needs a key is not
    /// cached, because it would stay there in clear.
    pub(super) fn cached(&self) -> Result<(PathBuf, Option<Unfinished>), Failure> {
        let Some(folder) = cache().filter(|_| private::entered().is_none()) else {
            let (file, scratch) = self.build(&inspect::scratch_folder())?;
            return Ok((file, Some(scratch)));
        };
        let file = folder.join(format!("{}-{}.db", self.archive.timeline(), self.point.entry));
        let failed = |error| Failure::local(format!("cannot write {}", file.display()), &error);
        if !file.exists() {
            make_room(&folder).map_err(failed)?;
            let (built, _scratch) = self.build(&folder)?;
            fs::rename(built, &file).map_err(failed)?;
        }
        let now = std::time::UNIX_EPOCH + os::wall_clock();
        fs::File::open(&file).and_then(|used| used.set_modified(now)).map_err(failed)?;
        Ok((file, None))
    }
}

/// Checks the name of `-o`, and returns its folder.
fn folder_of_new(file: &Path) -> Result<PathBuf, Failure> {
    if file == "-" || file.extension().is_some_and(|it| it == "gz" || it == "zst") {
        return Err(Failure::usage("-o writes a plain SQLite file: give a name like app.db"));
    }
    let own = fs::symlink_metadata(file).is_ok().then(|| file.to_owned());
    if let Some(found) = own.or(inspect::companions(file).into_iter().flatten().next()) {
        let text = format!("{} exists already: give a new name", found.display());
        return Err(Failure::local_file(text));
    }
    let failed = |error| Failure::local(format!("cannot write {}", file.display()), &error);
    let file = std::path::absolute(file).map_err(failed)?;
    Ok(file.parent().unwrap_or(&file).to_owned())
}

/// Creates a private temporary folder within `folder`.
pub(super) fn scratch_in(folder: &Path) -> Result<(PathBuf, Unfinished), Failure> {
    let path = folder.join(format!(".quorlite-{}.tmp", os::random_name()));
    let failed = |error| Failure::local(format!("cannot write in {}", folder.display()), &error);
    let make = || DirBuilder::new().mode(FOLDER_MODE).create(&path);
    let (scratch, ()) = Unfinished::made(&path, make).map_err(failed)?;
    Ok((path, scratch))
}

/// Creates the cache's folder, if the user has a place for one.
fn cache() -> Option<PathBuf> {
    let path = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let all = path("XDG_CACHE_HOME").or_else(|| Some(path("HOME")?.join(".cache")))?;
    let folder = all.join("quorlite/states");
    DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(&folder).ok().map(|()| folder)
}

/// Removes the states that were used least recently, so that one more fits.
fn make_room(folder: &Path) -> io::Result<()> {
    let files = fs::read_dir(folder)?.flatten().filter(|found| found.path().is_file());
    let mut files: Vec<PathBuf> = files.map(|found| found.path()).collect();
    crate::sorting::by_key(&mut files, |file| fs::metadata(file).and_then(|it| it.modified()).ok());
    files.iter().rev().skip(CACHED_MAX - 1).try_for_each(|file| copies::remove(file))
}

impl From<FetchError> for Failure {
    fn from(error: FetchError) -> Self {
        ArchiveError::from(error).into()
    }
}

impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Usage(text) | ArchiveError::Locked(text) => Self::usage(text),
            ArchiveError::Target(text) => Self::unreachable(text),
            ArchiveError::Damaged(text) => Self::bad_file(text),
            ArchiveError::Local(text) => Self::local_file(text),
        }
    }
}
