//! `restore --delta`: sends only the pages that the live database lacks.
//!
//! The leader builds the file from its database and the delta. It refuses the result if a write has
//! meanwhile changed a page that the delta relies on. If a delta cannot work, the client says why
//! and sends the whole file. It sends nothing after a delta whose outcome is unknown.

use std::io::{self, Read as _};
use std::time::Duration;

use super::source::Source;
use super::upload::{Sent, accepted, explain, send, transfer};
use crate::client::connection::{Call, Client, Patience};
use crate::client::failure::Failure;
use crate::client::interrupt::Unfinished;
use crate::client::session::Session;
use crate::client::{ancestry, inspect};
use crate::db::delta::{self, Checksums};
use crate::db::lineage::Lineage;
use crate::db::upload::{GZIP, may_be_file};

/// A second delta gets past a single write. Steady writes would spoil further ones too.
const ATTEMPTS: u32 = 2;

/// A node begins to send its checksums at once, so this only has to outlast a busy machine.
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// Bytes used to detect the file type: the size of a database header.
const START_BYTES: u64 = 100;

/// The status of a delta that does not fit the database.
const CONFLICT: u16 = 409;

const NO_DELTAS: &str = "the server has no deltas";

/// Why no delta was loaded.
enum Stop {
    /// Nothing was changed, and the whole file may succeed.
    Whole(String),
    Failed(Failure),
}

/// Loads `source` by a delta, or else uploads all of it. Fails on an error status.
pub(super) fn send_delta(
    session: &mut Session,
    origin: &Lineage,
    source: &Source,
) -> Result<Sent, Failure> {
    match patch(session, &ancestry::target("db/patch", origin), source) {
        Ok(sent) => accepted(sent, source),
        Err(Stop::Whole(why)) => {
            session.terminal.remark(format_args!("{why}, so the whole file is sent"));
            send(session, &ancestry::target("db/load", origin), source)
        }
        Err(Stop::Failed(failure)) => Err(failure),
    }
}

fn patch(session: &mut Session, target: &str, source: &Source) -> Result<Sent, Stop> {
    let name = &source.name;
    if source.path().is_none() {
        return Err(Stop::Whole(format!("{name} can be read only once")));
    }
    let unmade = |error| Stop::Whole(format!("cannot make a delta of {name} ({error})"));
    let start = source.start(START_BYTES).map_err(unmade)?;
    if !may_be_file(&start) || start.starts_with(&GZIP) {
        return Err(Stop::Whole(format!("{name} is no plain SQLite file")));
    }
    for _ in 0..ATTEMPTS {
        let waiting = session.terminal.waiting("comparing");
        let live = checksums(&mut session.client, source)?;
        let Some(spooled) = spool(live, source).map_err(unmade)? else {
            return Err(Stop::Whole(format!("{name} has nothing in common with the database")));
        };
        drop(waiting);
        let delta = Source::at(spooled.path()).map_err(unmade)?;
        let sent = transfer(session, target, &delta, b"").map_err(Stop::Failed)?;
        if sent.answer.lacks_route() {
            return Err(Stop::Whole(NO_DELTAS.to_owned()));
        }
        if sent.answer.status != CONFLICT {
            return Ok(sent);
        }
    }
    Err(Stop::Whole("the database changes while a delta is made".to_owned()))
}

/// Fetches the checksums of the live database.
fn checksums(client: &mut Client, source: &Source) -> Result<Checksums, Stop> {
    let answer = client.send(Call::get("db/checksums").waiting(Patience::Moving(ANSWER_MAX)));
    let answer = answer.map_err(|failure| Stop::Failed(explain(failure, source)))?;
    if answer.lacks_route() {
        return Err(Stop::Whole(NO_DELTAS.to_owned()));
    }
    if answer.status == 401 {
        return Err(Stop::Whole("a delta also needs the permission backup".to_owned()));
    }
    // A damaged database has no checksums, and needs a restore most of all.
    let missing = |why| Stop::Whole(format!("the server sent no list of checksums ({why})"));
    let mut answer = answer.successful().map_err(|failure| missing(failure.text))?;
    Checksums::read(answer.reader()).map_err(|error| missing(error.to_string()))
}

/// Writes the delta to a temporary file. Returns `None` if it is no smaller than `source`.
///
/// A delta that was made during the upload could fall below the server's minimum rate.
fn spool(live: Checksums, source: &Source) -> io::Result<Option<Unfinished>> {
    let made = inspect::make_scratch(&inspect::scratch_folder());
    let (mut file, spooled) = made.map_err(|failure| io::Error::other(failure.text))?;
    let (new, length) = source.open()?;
    let length = length.expect("only a stream has no length");
    let bytes = io::copy(&mut delta::difference(live, new, length).take(length), &mut file)?;
    Ok((bytes < length).then_some(spooled))
}
