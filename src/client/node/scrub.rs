//! The `scrub` command checks a node's whole database for corruption and compares it with other
//! nodes. The `repair` command replaces a damaged database with the leader's.
//!
//! With `--from`, or on a single node that has backup targets, `repair` instead reads only the
//! damaged pages from backups and sends them to the node.
//!
//! Both commands may take hours, so the client starts the operation and then polls. It stays with
//! the first node that responds, because no other node knows the state of the operation.

use std::io::{BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use crate::api::cluster::messages::{
    LastScrub, PageOffer, PageOutcome, ScrubComparison, ScrubFinding, ScrubState, SkippedTable,
};
use crate::client::answers::read;
use crate::client::connection::{CallBody, ClientCall, ServerResponse, SideEffect};
use crate::client::failure::Failure;
use crate::client::input::CheckedInput;
use crate::client::input::inspect;
use crate::client::input::local::LocalDatabase;
use crate::client::point_in_time::{self, ArchiveOptions};
use crate::client::session::Session;
use crate::client::terminal;
use crate::common::os::fs::File;
use crate::common::os::{self, SpaceSource};
use crate::common::util::stop::Stop;
use crate::common::util::target_url::url_in;
use crate::engine::check::scrub::Finding;
use crate::recovery::cluster;

/// The request for the node's scrub state.
const STATE: &str = "status?key=store.quorlite.scrub";

/// How long a repaired node may take to apply its pending entries and to clear its damage report.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub(in crate::client) struct ScrubCommand {
    /// Do not wait for the check to finish
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, clap::Args)]
pub(in crate::client) struct RepairCommand {
    /// Replace only the damaged pages, from a backup file, a target URL or a file of targets
    #[arg(long, value_name = "URL|FILE", conflicts_with = "no_wait")]
    from: Option<PathBuf>,
    /// Do not wait for the repair to finish
    #[arg(long)]
    no_wait: bool,
}

impl ScrubCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        if self.no_wait {
            return begin(session, "scrub");
        }
        let members = session.client.fetch("status?key=store.nodes")?;
        let mut state = scrub(session)?;
        let report = state.last.take().ok_or_else(Failure::not_of_this_api)?;
        let LastScrub { pages, took, findings, skipped, comparison, .. } = report;
        writeln!(session.output, "{pages} pages in {took}; other nodes: {}", comparison.result)?;
        for ScrubFinding { page, table, what } in findings {
            writeln!(session.output, "{}", Finding { page, table, what })?;
        }
        session.output.flush()?;
        warn_of_gaps(&skipped, &comparison, members.as_array().map_or(0, Vec::len));
        check_undamaged(&state)?;
        check_replicas_agree(&comparison)
    }
}

impl RepairCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let file = self.from.as_deref();
        if file.is_some() || !self.no_wait && needs_archive(session) {
            return heal_from(file, session);
        }
        begin(session, "repair")?;
        session.client.pin_node();
        if self.no_wait {
            return Ok(());
        }
        let began = Instant::now();
        let state = loop {
            sleep(os::poll_pause(began));
            let state = fetch_state(session)?;
            if !state.repairing {
                break state;
            }
        };
        if let Some(reason) = state.last_repair_failure {
            return Err(Failure::refused(reason));
        }
        writeln!(session.output, "repaired")?;
        session.output.flush()?;
        check_undamaged(&state)
    }
}

fn fetch_state(session: &mut Session) -> Result<ScrubState, Failure> {
    read(&session.client.fetch(STATE)?)
}

/// Runs a scrub to its end, and returns the node's state after it.
fn scrub(session: &mut Session) -> Result<ScrubState, Failure> {
    // `finished` counts completed scrubs, so a higher value shows that this one has ended.
    // Ignore an unparsable state: a server without scrubs returns its own error from `begin`.
    let before = read(&session.client.fetch(STATE)?).ok().map(|state: ScrubState| state.finished);
    session.client.pin_node();
    begin(session, "scrub")?;
    let began = Instant::now();
    loop {
        let state = fetch_state(session)?;
        if Some(state.finished) > before {
            return Ok(state);
        }
        if !state.running
            && let Some(reason) = state.last_failure
        {
            return Err(Failure::refused(reason));
        }
        sleep(os::poll_pause(began));
    }
}

/// Whether the node is damaged and has no peers, so that only its backup targets can supply pages.
fn needs_archive(session: &mut Session) -> bool {
    let members = session.client.fetch("status?key=store.nodes").unwrap_or_default();
    members.as_array().is_some_and(|nodes| nodes.len() == 1)
        && fetch_state(session).is_ok_and(|state| check_undamaged(&state).is_err())
        && point_in_time::targets(None, session).is_ok()
}

/// Runs a scrub, and offers the node a replacement for each damaged page from a backup file or from
/// the backup targets. The node verifies each page that it receives.
fn heal_from(from: Option<&Path>, session: &mut Session) -> Result<(), Failure> {
    let (locations, backup_file) = match from {
        Some(file) if url_in(file).is_none() && !is_configuration(file) => {
            (Vec::new(), Some(LocalDatabase::unverified(file, CheckedInput::for_repair, session)?))
        }
        Some(_) | None => (ArchiveOptions::with_from(from).locations(session)?, None),
    };
    let state = scrub(session)?;
    let mut wanted = state.pages_unhealed.ok_or_else(Failure::not_of_this_api)?;
    let (count, mut failure, mut has_unread_target) = (wanted.len(), None, false);
    let mut offer = |page: u32, bytes: &[u8]| {
        if failure.is_some() {
            return false;
        }
        let body = json!(PageOffer { page, bytes: STANDARD.encode(bytes) }).to_string();
        match post(session, "repair/page", CallBody::Json(body.as_bytes()))
            .and_then(|response| read(&response.json()?))
        {
            Ok(PageOutcome { healed }) => healed,
            Err(error) => {
                failure = Some(error);
                false
            }
        }
    };
    if let Some(backup_file) = &backup_file {
        cluster::offer_file(&backup_file.path, &mut wanted, &mut offer)
            .map_err(|error| Failure::local(format!("cannot read {}", backup_file.name), &error))?;
    } else {
        let (temp_dir, _remove_on_drop) = point_in_time::temp_dir_in(&inspect::temp_file_dir())?;
        let context = (temp_dir.as_path(), &Stop::default());
        let applied = state.applied.unwrap_or(u64::MAX);
        let unread = cluster::offer_targets(
            (&locations, applied),
            context,
            &SpaceSource::default(),
            &mut wanted,
            &mut offer,
        );
        has_unread_target = !unread.is_empty();
        for error in unread {
            terminal::warn(error.with_dir_advice(&temp_dir, os::SET_TMPDIR));
        }
    }
    failure.map_or(Ok(()), Err)?;
    let healed = format!("{} of {count} damaged pages are healed", count - wanted.len());
    if !wanted.is_empty() {
        let reason = if has_unread_target {
            "a target could not be read: fix that, and try again"
        } else {
            "the others have changed since that backup, or it is a dump or was vacuumed: try another"
        };
        return Err(Failure::not_ready(format!("{healed}; {reason}")));
    }
    writeln!(session.output, "{healed}")?;
    session.output.flush()?;
    let (mut state, began) = (scrub(session)?, Instant::now());
    while check_undamaged(&state).is_err() && began.elapsed() < RECOVERY_TIMEOUT {
        sleep(os::poll_pause(began));
        state = fetch_state(session)?;
    }
    check_undamaged(&state)
}

/// Whether the file begins like JSON, and so is a list of targets instead of a backup.
fn is_configuration(file: &Path) -> bool {
    let bytes = File::open(file).map(|file| BufReader::new(file).bytes().map_while(Result::ok));
    bytes.is_ok_and(|mut bytes| matches!(bytes.find(u8::is_ascii_graphic), Some(b'{' | b'[')))
}

/// Starts the operation at the route `target`, which is `scrub` or `repair`.
fn begin(session: &mut Session, target: &str) -> Result<(), Failure> {
    post(session, target, CallBody::Empty).map(drop)
}

fn post<'a>(
    session: &mut Session,
    target: &'a str,
    body: CallBody<'a>,
) -> Result<ServerResponse, Failure> {
    let call = ClientCall::post(target, body, SideEffect::Some);
    session.client.send(call)?.successful()
}

/// Fails if the database is damaged, so that scripts notice.
fn check_undamaged(state: &ScrubState) -> Result<(), Failure> {
    let damage = state.damage.as_ref();
    damage.map_or(Ok(()), |description| {
        Err(Failure::not_ready(format!("the database is damaged: {description}")))
    })
}

/// Warns about what the scrub skipped. That is not a failure, because another node may be down or
/// being upgraded.
fn warn_of_gaps(skipped: &[SkippedTable], comparison: &ScrubComparison, members: usize) {
    for SkippedTable { table, why: reason } in skipped {
        terminal::warn(format_args!("table {table} was checked only by its checksums: {reason}"));
    }
    if let Some(reason) = &comparison.why {
        terminal::warn(format_args!("no other node was compared: {reason}"));
    } else if let Some(with) = comparison.with.as_ref().filter(|with| with.len() + 1 < members) {
        let with = with.join(", ");
        terminal::warn(format_args!("compared only with {with}: the node's log says why"));
    }
}

/// Fails if the nodes' databases differ. Without a majority, the correct one is unknown.
fn check_replicas_agree(comparison: &ScrubComparison) -> Result<(), Failure> {
    let names = comparison.nodes.as_deref().unwrap_or_default().join(", ");
    match comparison.result.as_str() {
        "split" => Err(Failure::not_ready(format!(
            "no majority of the nodes holds the same ({names} were compared): do not repair any; \
                 take a backup of each with noleader and compare them first"
        ))),
        "differ" => Err(Failure::not_ready(format!(
            "this node matches the majority, unlike {names}: run quorlite repair there"
        ))),
        _ => Ok(()),
    }
}
