//! Finds and opens the historical state for a point in time (`Moment`), on behalf of all
//! time-travel routes.
//!
//! There are two sources. The undo log reconstructs recent states from the live database on demand.
//! The archive (the Raft log stored at a backup target) reaches further back, but a state from it
//! must first be rebuilt in a temporary file.
//!
//! The policy is in `restore::choose_source`. `plan` gathers the facts for that function and
//! carries out its decision, which may be to defer to the leader, or to copy older undo records
//! from other members and try again. In both cases the opened state has a path that SQLite can open
//! like a database file.

use std::sync::Arc;
use std::time::Duration;

use super::borrowing::{self, PeerUndoLogs};
use crate::api::Api;
use crate::api::backups::origin::FetchedOrigin;
use crate::api::call::RouteCall;
use crate::api::encode::errors::ApiError;
use crate::api::params::QueryFlag;
use crate::api::temp_db::{self, RebuiltState, TempGuard, TempSource};
use crate::common::os;
use crate::common::util::advice::advice;
use crate::common::util::stop::Stop;
use crate::engine::check::upload::Room;
use crate::engine::history::{self, HistoryPage};
use crate::engine::state_pages::StatePages;
use crate::engine::undo_log::{UndoError, UndoPoint, UndoReader};
use crate::engine::virtual_file::VirtualDatabase;
use crate::node::{EarlierState, Level};
use crate::recovery::backup::BackupHandle;
use crate::recovery::restore::{
    Archive, ArchiveError, Downloads, Moment, Point, SourceChoice, SourceFacts, Step, choose_source,
};

pub(super) const ARCHIVE_ENCRYPTED: &str = "the archive is encrypted, and the leader does not have \
    the key. Use the client with --identity, or give \"encrypt\" an \"identity_file\" with old and \
    new keys";

pub(super) const NO_UNDO_LOG: &str = "the undo log is disabled, and the leader keeps no archive \
    for this request. To enable time travel from now on: quorlite settings set past-keep 7d";

const EXPIRED: &str = "the leader no longer has the database that it fetched, because of a pause, \
    another request or a new leader; nothing was done, so fetch it again";

const UNDO_LOG_EMPTY: &str = "the undo log is empty: it begins with the next write";

/// The source from which the state at a point in time can be read.
pub(in crate::api) enum StateSource {
    /// The undo log, which covers everything from that point in time to the last applied entry.
    Local(UndoReader),
    /// The archive, in which the point in time has not been located yet.
    Archive(Box<Archive>),
}

/// A point in time that was found in the undo log, with the pages of its state.
pub(super) struct LocalMoment {
    pub(super) undo_log: UndoReader,
    /// The last entry that the state includes, and its time.
    pub(super) point: Point,
    pub(super) pages: Arc<dyn StatePages>,
}

/// An open historical state. The path in `database` is valid until this value is dropped.
pub(in crate::api) struct OpenState {
    pub(in crate::api) database: EarlierState,
    pub(super) point: Point,
    /// Serves the pages behind that path.
    pub(super) virtual_database: Arc<VirtualDatabase>,
    /// The lock on the node's temporary directory. Held only for a state from the archive.
    pub(super) temp_guard: Option<TempGuard>,
    /// Set if `/backups/fetch` has provided the state.
    pub(super) fetched: Option<Arc<FetchedOrigin>>,
}

impl OpenState {
    fn new(timeline: &str, point: Point, virtual_database: Arc<VirtualDatabase>) -> Self {
        let (entry, tag) = (point.entry, format!("{timeline}-{}", point.entry));
        let database = EarlierState { path: virtual_database.path().to_owned(), entry, tag };
        Self { database, point, virtual_database, temp_guard: None, fetched: None }
    }

    /// Opens a state whose files are in the temporary directory.
    pub(in crate::api) fn rebuilt(state: RebuiltState, guard: TempGuard) -> Self {
        let RebuiltState { timeline, point, database, fetched } = state;
        Self { temp_guard: Some(guard), fetched, ..Self::new(&timeline, point, database) }
    }

    pub(super) fn source(&self) -> &'static str {
        if self.temp_guard.is_some() { "archive" } else { "local" }
    }

    pub(super) fn header(&self) -> String {
        format!("{}, source={}", self.point.to_header(), self.source())
    }

    /// Fails if a page could not be read.
    pub(super) fn check(&self) -> Result<(), ApiError> {
        check(&self.virtual_database)
    }
}

/// Fails with the cause if a page of `database` could not be read. SQLite itself only knows that an
/// error occurred.
pub(super) fn check(database: &VirtualDatabase) -> Result<(), ApiError> {
    let Some(error) = database.failure() else { return Ok(()) };
    Err(ApiError::NotDone(format!("cannot read the undo log: {error}; try again")))
}

/// Returns the backup targets, if one of them has an archive and the request does not forbid its
/// use.
pub(super) fn archives<'a>(call: &RouteCall<'a, '_>) -> Option<&'a BackupHandle> {
    let backups = call.api.settings.backups.as_ref()?;
    (backups.has_archive() && !call.has(QueryFlag::NoArchive)).then_some(backups)
}

/// Returns the name of the timeline (the sequence of log entries) that the undo log belongs to.
pub(in crate::api) fn local_timeline(api: &Api) -> String {
    api.node.raft().cluster_name()
}

/// Finds the source that covers `moment`, for a caller that needs several states from it.
pub(in crate::api) fn find(
    call: &RouteCall<'_, '_>,
    moment: Moment,
    stop: &Stop,
) -> Result<StateSource, ApiError> {
    Ok(match plan(call, moment, archives(call))? {
        ChosenSource::Local(local) => StateSource::Local(local.undo_log),
        ChosenSource::Archive(backups, refusal) => {
            StateSource::Archive(Box::new(open_archive(call, backups, moment, refusal, stop)?))
        }
    })
}

/// Like [`find`], but searches only the undo log.
pub(super) fn find_local(call: &RouteCall<'_, '_>, at: Moment) -> Result<LocalMoment, ApiError> {
    match plan(call, at, None)? {
        ChosenSource::Local(local) => Ok(local),
        ChosenSource::Archive(..) => unreachable!("there is none to choose"),
    }
}

/// Opens the state at `moment`. Fails with `NotLeader` if only the leader can determine that state.
pub(in crate::api) fn open(
    call: &RouteCall<'_, '_>,
    moment: Moment,
) -> Result<OpenState, ApiError> {
    match plan(call, moment, archives(call))? {
        ChosenSource::Local(LocalMoment { point, pages, .. }) => {
            // Include the time, because a cluster whose data directory was rolled back by hand
            // keeps its name and reuses entry numbers.
            let timeline = format!("{}.{:x}", local_timeline(call.api), point.time);
            Ok(OpenState::new(&timeline, point, Arc::new(VirtualDatabase::read_only(pages))))
        }
        ChosenSource::Archive(backups, refusal) => {
            let mut guard = call.api.temp_db.lock(call.params.timeout())?;
            let state = find_or_build(call, backups, moment, refusal, &mut guard)?;
            Ok(OpenState::rebuilt(state, guard))
        }
    }
}

/// Opens the database that `/backups/fetch` has returned `ticket` for.
pub(super) fn open_fetched(call: &RouteCall<'_, '_>, ticket: &str) -> Result<OpenState, ApiError> {
    if !call.node.raft().is_leader() {
        return Err(ApiError::NotLeader);
    }
    let mut guard = call.api.temp_db.lock(call.params.timeout())?;
    let state = guard
        .find_fetched(ticket, call.api.verified_user(call.request).as_deref())
        .ok_or_else(|| ApiError::Text(412, EXPIRED.into()))?;
    Ok(OpenState::rebuilt(state, guard))
}

/// Like `History::page`, but a leader that reaches the end of its undo log continues with
/// records copied from a member whose log reaches further back.
pub(in crate::api) fn history_page(api: &Api, last: u64) -> Result<HistoryPage, ApiError> {
    let read = || api.node.history().page(last).map_err(ApiError::InResults);
    let page @ (_, next, has_more) = read()?;
    if has_more || next == 0 || !api.node.raft().is_leader() {
        return Ok(page);
    }
    let before = api.node.time_travel().oldest_undo_point();
    borrowing::extend_undo_log(api, Moment::Before(next), &|| false);
    if api.node.time_travel().oldest_undo_point() == before { Ok(page) } else { read() }
}

/// The source that `plan` has chosen.
enum ChosenSource<'a> {
    Local(LocalMoment),
    /// The archive, with the error that the request would get if there were no archive.
    Archive(&'a BackupHandle, Option<ApiError>),
}

/// Chooses the source for `moment`, copying undo records from other members if that helps.
fn plan<'a>(
    call: &RouteCall<'_, '_>,
    moment: Moment,
    archives: Option<&'a BackupHandle>,
) -> Result<ChosenSource<'a>, ApiError> {
    if moment == Moment::Before(0) {
        return Err(ApiError::Text(
            400,
            "there is no such entry: entries are numbered from 1".to_owned(),
        ));
    }
    let leadership = if call.node.raft().is_leader() {
        let wait_max = call.api.settings.apply_timeout;
        call.node.leadership().await_leader(Level::Linearizable, wait_max).map_err(ApiError::from)
    } else {
        Err(ApiError::NotLeader)
    };
    let (is_current, has_archive) = (leadership.is_ok(), archives.is_some());
    let (mut has_asked, mut peers) = (false, PeerUndoLogs::default());
    loop {
        let lookup = look_up(call.api, moment);
        let local = lookup.as_ref().map(|local| local.undo_log.newest().into());
        let facts =
            SourceFacts { moment, local, is_current, has_asked_members: has_asked, has_archive };
        let choice = choose_source(&facts);
        // A rollback begins a new term, and leaves no trace in the undo log of the writes it lost.
        if let (SourceChoice::Local, Moment::At(time), Ok(local), Some(backups)) =
            (choice, moment, &lookup, archives)
            && local
                .undo_log
                .is_between_terms(UndoPoint { entry: local.point.entry, time: local.point.time })
        {
            leadership.as_ref().map_err(|_| ApiError::NotLeader)?;
            backups.check_no_fork(call.node, local.point, time)?;
        }
        let lookup = lookup.map_err(|error| match error {
            UndoError::Off if call.node.time_travel().undo_log().limits().is_on() => {
                ApiError::Text(409, UNDO_LOG_EMPTY.to_owned())
            }
            error => undo_error_to_api(error, &peers),
        });
        match (choice, archives) {
            (SourceChoice::Leader, _) => return leadership.and(Err(ApiError::NotLeader)),
            (SourceChoice::Members, _) => {
                (has_asked, peers) =
                    (true, borrowing::extend_undo_log(call.api, moment, &*call.gone()));
            }
            (SourceChoice::Archive, Some(backups)) => {
                return Ok(ChosenSource::Archive(backups, lookup.err()));
            }
            (SourceChoice::Local | SourceChoice::Archive, _) => {
                return lookup.map(ChosenSource::Local);
            }
        }
    }
}

/// Looks up `moment` in the undo log. Detecting damage shortens the log, and the remainder may be
/// damaged too, so after such an error the remainder is checked repeatedly until it is intact.
fn look_up(api: &Api, moment: Moment) -> Result<LocalMoment, UndoError> {
    let lookup = look_up_once(api, moment);
    if matches!(lookup, Err(UndoError::Damaged(_))) {
        let rest = || {
            api.node
                .time_travel()
                .open()
                .and_then(|undo_log| undo_log.state(undo_log.oldest().entry))
        };
        let mut checked = None;
        while let oldest @ Some(_) =
            api.node.time_travel().oldest_undo_point().map(|point| point.entry)
            && oldest > checked
            && matches!(rest(), Err(UndoError::Damaged(_)))
        {
            checked = oldest;
        }
    }
    lookup
}

fn look_up_once(api: &Api, moment: Moment) -> Result<LocalMoment, UndoError> {
    let undo_log = api.node.time_travel().open()?;
    let point = match moment {
        Moment::Latest => undo_log.newest(),
        Moment::At(time) => undo_log.locate(time)?,
        Moment::Before(entry) => undo_log.point(entry - 1)?,
    };
    Ok(LocalMoment { pages: undo_log.state(point.entry)?, point: point.into(), undo_log })
}

/// Converts an error of the undo log into the error for the client.
fn undo_error_to_api(error: UndoError, peers: &PeerUndoLogs) -> ApiError {
    match error {
        UndoError::Off => ApiError::Text(409, NO_UNDO_LOG.to_owned()),
        UndoError::TooOld { oldest } => {
            let oldest = peers.oldest.unwrap_or(oldest.into());
            let remedy = match (&peers.holder, peers.unreachable.join(", ")) {
                (Some(id), _) => format!(
                    "Node {id} has it, but the leader could not copy it, or has too little free \
                     space for it: try again, or run {}",
                    advice!("quorlite stepdown {}", id)
                ),
                (None, ids) if ids.is_empty() => {
                    "Anything older needs a backup; quorlite history lists what came later".into()
                }
                (None, ids) => format!("Node {ids} has not answered, and may reach further back"),
            };
            let message = format!(
                "that point in time is older than the undo log. {remedy}. The oldest state is \
                 {oldest}: get it with before={}",
                oldest.entry + 1
            );
            ApiError::TooOld(oldest, message)
        }
        UndoError::NotYet { newest } => {
            let newest = Point::from(newest);
            ApiError::Text(400, format!("there is no such entry: the log ends at {newest}"))
        }
        UndoError::UnclearTime(message) => ArchiveError::Usage(message).into(),
        UndoError::Damaged(_) => ApiError::Text(500, error.to_string()),
        UndoError::Unavailable(message) => ApiError::NotDone(message),
    }
}

/// Waits until a leader that has just started knows its timelines. A target that hangs ends the wait
/// after `OPENING_WAIT_MAX`.
pub(super) fn await_archives(call: &RouteCall<'_, '_>, backups: &BackupHandle) {
    const OPENING_WAIT_MAX: Duration = Duration::from_secs(10);
    const POLL_EVERY: Duration = Duration::from_millis(20);
    let began = os::now();
    while call.node.raft().is_leader()
        && backups.is_opening()
        && os::since(began) < OPENING_WAIT_MAX
    {
        std::thread::sleep(POLL_EVERY);
    }
}

/// Opens the archive of this cluster's timeline. Downloads are cached for the duration of the
/// request.
pub(super) fn cluster_archive(
    call: &RouteCall<'_, '_>,
    backups: &BackupHandle,
    stop: &Stop,
) -> Result<Archive, ArchiveError> {
    let (archive, disk) =
        (backups.archive_of(&backups.own_timeline()?, stop)?, call.node.disk().status());
    // The download cache must not use up the free space that writes need.
    if disk.free_bytes / 2 < disk.free_bytes_min {
        return Ok(archive);
    }
    Ok(archive.caching(call.downloads.get_or_init(|| Downloads::new(call.node.folder()))))
}

/// Like `cluster_archive`. If the archive does not reach back to `moment` either, the error reports
/// whichever source begins earlier.
fn open_archive(
    call: &RouteCall<'_, '_>,
    backups: &BackupHandle,
    moment: Moment,
    refusal: Option<ApiError>,
    stop: &Stop,
) -> Result<Archive, ApiError> {
    if backups.timelines().is_empty() {
        await_archives(call, backups);
    }
    let archive = cluster_archive(call, backups, stop)?;
    let first = archive.first();
    match refusal {
        Some(ApiError::TooOld(oldest, message))
            if oldest.entry < first.entry && !first.reaches(moment) =>
        {
            Err(ApiError::TooOld(oldest, message))
        }
        Some(_) | None => Ok(archive),
    }
}

/// The suggested remedy when the node has too little free space to rebuild a state.
pub(in crate::api) const REBUILD_ELSEWHERE: &str = "run quorlite with --from on another machine";

/// Returns the state at `moment` from the archive, reusing an already rebuilt state if `guard` has
/// it.
fn find_or_build(
    call: &RouteCall<'_, '_>,
    backups: &BackupHandle,
    moment: Moment,
    refusal: Option<ApiError>,
    guard: &mut TempGuard,
) -> Result<RebuiltState, ApiError> {
    // An entry number identifies the state without a request to the backup target.
    if let Moment::Before(next @ 1..) = moment
        && let Some(state) = guard.find(&backups.own_timeline()?, next - 1)
    {
        return Ok(state);
    }
    let stop = Stop::default();
    let archive = open_archive(call, backups, moment, refusal, &stop)?;
    let timeline = archive.timeline().to_owned();
    let (point, _) =
        archive.locate_confirmed(moment, |entry, time| was_idle(call.api, entry, time))?;
    if let Some(state) = guard.find(&timeline, point.entry) {
        return Ok(state);
    }
    let build = |temp_space: &Room| {
        let built = archive.leaving(temp_space.reserve, &temp_space.source).build_checked(
            point.entry,
            &temp_space.folder,
            &mut |step| {
                if let Step::Skipped(reason) = step {
                    log::warn!("{reason}; an older one is tried");
                }
            },
        );
        Ok(built.map_err(|error| {
            error.with_space_advice(&temp_space.source, call.node.folder(), REBUILD_ELSEWHERE)
        })?)
    };
    let (_, file) = guard.fill(TempSource::External, call.gone(), move || stop.set(), build)?;
    let database = Arc::new(VirtualDatabase::from_file(file).map_err(temp_db::failed)?);
    let state = RebuiltState { timeline, point, database, fetched: None };
    guard.keep(state.clone())?;
    Ok(state)
}

/// Whether this node's history shows that nothing was written between `entry` and `time`.
pub(in crate::api) fn was_idle(api: &Api, entry: u64, time: i64) -> bool {
    let (mut last, mut is_in_log) = (u64::MAX, true);
    while is_in_log && last > entry {
        let Ok((changes, next, has_more)) = api.node.history().page(last) else { return false };
        if changes.iter().any(|change| history::is_between(change, entry, time)) {
            return false;
        }
        (last, is_in_log) = (next, has_more);
    }
    last <= entry
}

impl From<ArchiveError> for ApiError {
    fn from(error: ArchiveError) -> Self {
        // The messages mention command-line options of the client, so adapt them for HTTP.
        // `--timeline` is dropped because a node reads only its own timeline.
        let text = error.to_string();
        let words: Vec<&str> =
            text.split(' ').filter(|word| !word.starts_with("--timeline=")).collect();
        let text = words.join(" ").replace("with --before ", "with before=");
        match error {
            ArchiveError::Locked(_) => Self::Text(409, ARCHIVE_ENCRYPTED.to_owned()),
            ArchiveError::Usage(_) => Self::Text(400, text),
            ArchiveError::Target(_) => Self::NotDone(text),
            ArchiveError::Damaged(_) => Self::Text(500, text),
            ArchiveError::Local(_) => Self::NoSpace(format!("cannot rebuild that state: {text}")),
        }
    }
}
