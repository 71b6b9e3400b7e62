//! `scrub` checks a node's database for damage. `repair` replaces it with the leader's.
//!
//! Both may take hours, so the client starts the operation and then polls. It stays with the first
//! node that answers, because the state of another says nothing about the operation.

use std::io::{BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::backup;
use crate::client::connection::{CallBody, ClientCall, ServerResponse, SideEffect};
use crate::client::failure::Failure;
use crate::client::input::FilesBeside;
use crate::client::local::LocalDatabase;
use crate::client::point_in_time::{self, ArchiveOptions};
use crate::client::session::Session;
use crate::client::{inspect, terminal};
use crate::db::scrub::Finding;
use crate::os::fs::File;
use crate::util::stop::Stop;
use crate::util::target_url::url_in;

/// The request for the node's scrub state.
const STATE: &str = "status?key=store.quorlite.scrub";

/// How long a healed node may take to apply the entries that waited, and to clear its alarm.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The polling interval.
const POLL_EVERY: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
pub(in crate::client) struct ScrubCommand {
    /// Do not wait until it is done
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, clap::Args)]
pub(in crate::client) struct RepairCommand {
    /// Take only the damaged pages, from a backup, a URL or a file of targets
    #[arg(long, value_name = "URL|FILE", conflicts_with = "no_wait")]
    from: Option<PathBuf>,
    /// Do not wait until it is done
    #[arg(long)]
    no_wait: bool,
}

impl ScrubCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        if self.no_wait {
            return begin(session, "scrub");
        }
        let members = session.client.fetch("status?key=store.nodes")?;
        let state = scrub(session)?;
        let report = &state["last"];
        writeln!(
            session.output,
            "{} pages in {}; other nodes: {}",
            report["pages"],
            text(&report["took"]),
            text(&report["comparison"]["result"])
        )?;
        for finding in report["findings"].as_array().into_iter().flatten() {
            writeln!(session.output, "{}", finding_of(finding))?;
        }
        session.output.flush()?;
        warn_of_gaps(report, members.as_array().map_or(0, Vec::len));
        damage(&state)?;
        check_replicas_agree(&report["comparison"])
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
        let state = loop {
            sleep(POLL_EVERY);
            let state = session.client.fetch(STATE)?;
            if state["repairing"] == false {
                break state;
            }
        };
        if let Some(why) = state["last_repair_failure"].as_str() {
            return Err(Failure::refused(why.to_owned()));
        }
        writeln!(session.output, "repaired")?;
        session.output.flush()?;
        damage(&state)
    }
}

/// Runs a scrub to its end, and returns the node's state after it.
fn scrub(session: &mut Session) -> Result<Value, Failure> {
    let before = session.client.fetch(STATE)?["finished"].as_u64();
    session.client.pin_node();
    begin(session, "scrub")?;
    loop {
        let state = session.client.fetch(STATE)?;
        if state["finished"].as_u64() > before {
            return Ok(state);
        }
        if state["running"] == false
            && let Some(why) = state["last_failure"].as_str()
        {
            return Err(Failure::refused(why.to_owned()));
        }
        sleep(POLL_EVERY);
    }
}

/// Whether the node is damaged, and only an archive can give it the pages.
fn needs_archive(session: &mut Session) -> bool {
    let members = session.client.fetch("status?key=store.nodes").unwrap_or_default();
    members.as_array().is_some_and(|all| all.len() == 1)
        && session.client.fetch(STATE).is_ok_and(|state| damage(&state).is_err())
        && point_in_time::targets(None, session).is_ok()
}

/// Offers the node each page that a scrub finds damaged. The node checks what it gets.
fn heal_from(from: Option<&Path>, session: &mut Session) -> Result<(), Failure> {
    let (locations, copy) = match from {
        Some(file) if url_in(file).is_none() && !is_configuration(file) => {
            (Vec::new(), Some(LocalDatabase::unverified(file, FilesBeside::Ignore, session)?))
        }
        Some(_) | None => (ArchiveOptions::of_option(from).locations(session)?, None),
    };
    let mut state = scrub(session)?;
    let wanted = serde_json::from_value(state["pages_unhealed"].take());
    let old = "this node runs a release that cannot take single pages: upgrade it";
    let mut wanted: Vec<u32> = wanted.map_err(|_| Failure::refused(old))?;
    let (count, mut failure, mut is_unread) = (wanted.len(), None, false);
    let mut offer = |page: u32, bytes: &[u8]| {
        if failure.is_some() {
            return false;
        }
        let body = json!({ "page": page, "bytes": STANDARD.encode(bytes) }).to_string();
        match post(session, "repair/page", CallBody::Json(body.as_bytes()))
            .and_then(ServerResponse::json)
        {
            Ok(answer) => answer["healed"] == true,
            Err(why) => {
                failure = Some(why);
                false
            }
        }
    };
    if let Some(copy) = &copy {
        backup::offer_file(&copy.path, &mut wanted, &mut offer)
            .map_err(|error| Failure::local(format!("cannot read {}", copy.name), &error))?;
    } else {
        let (scratch, _removed) = point_in_time::scratch_in(&inspect::scratch_folder())?;
        let place = (scratch.as_path(), &Stop::default());
        let applied = state["applied"].as_u64().unwrap_or(u64::MAX);
        let unread = backup::offer_targets((&locations, applied), place, &mut wanted, &mut offer);
        is_unread = !unread.is_empty();
        for error in unread {
            terminal::warn(error.in_folder(&scratch, crate::os::SET_TMPDIR));
        }
    }
    failure.map_or(Ok(()), Err)?;
    let healed = format!("{} of {count} damaged pages are healed", count - wanted.len());
    if !wanted.is_empty() {
        let why = if is_unread {
            "a target could not be read: mend that, and try again"
        } else {
            "the others have changed since that backup, or it is a dump or was vacuumed: try another"
        };
        return Err(Failure::not_ready(format!("{healed}; {why}")));
    }
    writeln!(session.output, "{healed}")?;
    session.output.flush()?;
    let (mut state, until) = (scrub(session)?, Instant::now() + RECOVERY_TIMEOUT);
    while damage(&state).is_err() && Instant::now() < until {
        sleep(POLL_EVERY);
        state = session.client.fetch(STATE)?;
    }
    damage(&state)
}

/// Whether the file begins as JSON does.
fn is_configuration(file: &Path) -> bool {
    let bytes = File::open(file).map(|file| BufReader::new(file).bytes().map_while(Result::ok));
    bytes.is_ok_and(|mut bytes| matches!(bytes.find(u8::is_ascii_graphic), Some(b'{' | b'[')))
}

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
fn damage(state: &Value) -> Result<(), Failure> {
    let damage = state["damage"].as_str();
    damage
        .map_or(Ok(()), |what| Err(Failure::not_ready(format!("the database is damaged: {what}"))))
}

/// Says what the scrub has left out. That is no failure: a node may be down, or being upgraded.
fn warn_of_gaps(report: &Value, members: usize) {
    for skipped in report["skipped"].as_array().into_iter().flatten() {
        let (table, why) = (text(&skipped["table"]), text(&skipped["why"]));
        terminal::warn(format_args!("table {table} was checked only by its checksums: {why}"));
    }
    let (why, with) = (&report["comparison"]["why"], &report["comparison"]["with"]);
    if let Some(why) = why.as_str() {
        terminal::warn(format_args!("no other node was compared: {why}"));
    } else if with.as_array().is_some_and(|with| with.len() + 1 < members) {
        terminal::warn(format_args!("compared only with {}: the node's log says why", names(with)));
    }
}

/// Fails if the nodes' databases differ. Without a majority, the correct one is unknown.
fn check_replicas_agree(comparison: &Value) -> Result<(), Failure> {
    let names = names(&comparison["nodes"]);
    match text(&comparison["result"]) {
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

fn names(nodes: &Value) -> String {
    nodes.as_array().into_iter().flatten().map(text).collect::<Vec<_>>().join(", ")
}

fn finding_of(finding: &Value) -> Finding {
    let page = finding["page"].as_u64().and_then(|page| page.try_into().ok());
    let table = finding["table"].as_str().map(str::to_owned);
    Finding { page, table, what: text(&finding["what"]).to_owned() }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or("?")
}
