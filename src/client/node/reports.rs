//! `status`, `nodes`, `leader` and `ready`: the read-only commands that report on nodes.
//!
//! Each fetches one HTTP route and formats the response. They also work with rqlite and with older
//! nodes, so most response fields are optional. `nodes` adds warnings about risks, such as a
//! cluster that cannot survive the loss of another voter.

use std::io::Write;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::Value;
use unicode_width::UnicodeWidthStr as _;

use super::raw;
use super::summary::NodeStatus;
use crate::api::LEADER_LINE;
use crate::client::command_line::values::read_duration;
use crate::client::connection::{ClientCall, TimeoutPolicy};
use crate::client::failure::{self, Failure};
use crate::client::session::Session;
use crate::client::terminal;
use crate::common::duration;
use crate::common::util::advice::advice;

/// Help text below the options.
const EXAMPLE: &str = "\
Prints a short summary on a terminal, and all values to a pipe or with --json or --format.

  quorlite status --json
  quorlite status store.raft.state store.raft.applied_index";

/// The polling interval.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Timeout of one poll, regardless of `--wait`. A stuck node may be restarted meanwhile.
const TIME_MAX: Duration = Duration::from_secs(60);

/// The start of a successful `/readyz` response.
const NODE_OK: &[u8] = b"[+]node ok";

/// The failed `/readyz` check after which the response may have a line with the reason.
const NO_LEADER: &str = "leader does not exist";

/// Help text below the options.
const READY_EXAMPLE: &str = "\
Exits with status 0 if the node is ready, 4 if it is not, and 3 if it is unreachable.

  quorlite ready --wait 1m && quorlite execute ...
  quorlite ready >/dev/null && quorlite ready --leader >/dev/null 2>&1 && nightly-job";

#[derive(Debug, clap::Args)]
pub(in crate::client) struct NodesCommand {
    /// Also list nodes that do not vote
    #[arg(long)]
    all: bool,
    /// table or json
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    #[arg(hide_possible_values = true)]
    format: NodesFormat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum NodesFormat {
    Table,
    Json,
}

#[derive(Debug, clap::Args)]
pub(in crate::client) struct LeaderCommand {}

/// The response of `/nodes`. The members are kept as raw JSON for `--format json`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct MemberList {
    nodes: Option<Vec<Value>>,
    /// An explanation, if a takeover (manual failover) has replaced this node's cluster.
    superseded: Option<String>,
    settings_differ: Option<Vec<Difference>>,
}

/// A setting in which the members differ.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Difference {
    text: String,
    fix: String,
}

/// A member in `/nodes` or `/leader`. rqlite sends fewer keys.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Member {
    id: Option<String>,
    /// The address of the HTTP API.
    api_addr: Option<String>,
    /// The Raft address.
    addr: Option<String>,
    leader: bool,
    voter: Option<bool>,
    reachable: Option<bool>,
    version: Option<String>,
    quorlite_version: Option<String>,
    /// The number of entries that the member has yet to apply.
    behind: Option<u64>,
    /// Sent only if the priority is not the default.
    priority: Option<u64>,
    /// The number of damaged pages that the member has repaired.
    pages_healed: Option<u64>,
    /// The member's warning about lost writes, if it has one.
    lost_writes: Option<String>,
}

fn read<'v, T: Deserialize<'v>>(response: &'v Value) -> Result<T, Failure> {
    T::deserialize(response).map_err(|_| Failure::not_of_this_api())
}

impl NodesCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let list: MemberList = read(&session.client.fetch("nodes?ver=2&nonvoters")?)?;
        let json = list.nodes.ok_or(Failure::refused("this server does not list its nodes"))?;
        let nodes = json.iter().map(read).collect::<Result<Vec<Member>, _>>()?;
        let warnings = match list.superseded {
            // The node still lists the members from before the takeover, so their state is
            // meaningless.
            Some(reason) => [Some(format!("warning: {reason}")), None, None],
            None => [quorum_warning(&nodes), unreachable_replicas(&nodes), bad_disks(&nodes)],
        };
        let mut alarms: Vec<String> = nodes.iter().filter_map(lost_writes).collect();
        for Difference { text, fix } in list.settings_differ.into_iter().flatten() {
            alarms.push(format!("warning: {text}; {fix}"));
        }
        let shown =
            nodes.into_iter().zip(json).filter(|pair| self.all || pair.0.voter != Some(false));
        let (nodes, json): (Vec<Member>, Vec<Value>) = shown.unzip();
        let output = &mut session.output;
        match self.format {
            NodesFormat::Json => writeln!(output, "{:#}", Value::Array(json))?,
            NodesFormat::Table => write_table(output, &nodes)?,
        }
        output.flush()?;
        warnings.into_iter().flatten().chain(alarms).for_each(terminal::warn);
        Ok(())
    }
}

/// Returns a warning if a cluster of several members cannot afford to lose another voter.
fn quorum_warning(nodes: &[Member]) -> Option<String> {
    let voters = nodes.iter().filter(|node| node.voter == Some(true));
    let total = voters.clone().count();
    let (up, needed) = (voters.filter(|node| node.reachable == Some(true)).count(), total / 2 + 1);
    let state = if up < needed { "has no majority" } else { "survives no failure" };
    (nodes.len() > 1 && up <= needed).then(|| {
        format!(
            "warning: this cluster {state} (voters: {total}, reachable: {up}, needed: {needed}); see \
             quorlite help cluster"
        )
    })
}

/// Returns a warning about unreachable read replicas, which the list omits without `--all`.
fn unreachable_replicas(nodes: &[Member]) -> Option<String> {
    let replicas =
        nodes.iter().filter(|node| node.voter == Some(false) && node.reachable == Some(false));
    let ids =
        replicas.map(|node| or_dash(node.id.as_ref())).reduce(|all, more| all + ", " + &more)?;
    let advice = "start them, or run quorlite remove ID";
    Some(format!("warning: read replicas that do not answer: {ids}; {advice}"))
}

fn lost_writes(node: &Member) -> Option<String> {
    Some(format!("warning: node {}: {}", or_dash(node.id.as_ref()), node.lost_writes.as_ref()?))
}

/// Returns a warning about nodes that have repaired damaged pages.
fn bad_disks(nodes: &[Member]) -> Option<String> {
    let count = |node: &Member| {
        Some(format!("{} on node {}", node.pages_healed?, or_dash(node.id.as_ref())))
    };
    let counts = nodes.iter().filter_map(count).reduce(|all, more| all + ", " + &more)?;
    let advice = "replace a disk whose count grows";
    Some(format!("warning: damaged pages that were healed: {counts}; {advice}"))
}

impl LeaderCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let leader: Member = read(&session.client.fetch("leader")?)?;
        let id = leader.id.ok_or(Failure::not_ready("the server does not say who leads"))?;
        Ok(writeln!(session.output, "{id} {}", or_dash(leader.api_addr))?)
    }
}

fn write_table(output: &mut dyn Write, nodes: &[Member]) -> Result<(), Failure> {
    let mut rows = vec![
        ["id", "api", "raft", "role", "state", "version", "behind"].map(str::to_owned).to_vec(),
    ];
    rows.extend(nodes.iter().map(|node| row(node).to_vec()));
    if nodes.iter().any(|node| node.priority.is_some()) {
        let cells = nodes.iter().map(|node| or_dash(node.priority));
        for (row, cell) in rows.iter_mut().zip(["priority".to_owned()].into_iter().chain(cells)) {
            row.push(cell);
        }
    }
    write_aligned(output, &rows)
}

/// Writes rows of equal length in columns.
pub(in crate::client) fn write_aligned(
    output: &mut dyn Write,
    rows: &[Vec<String>],
) -> Result<(), Failure> {
    let width = |column: usize| rows.iter().map(|row| row[column].width()).max().unwrap_or(0);
    let padded = |(column, cell): (usize, &String)| {
        cell.clone() + &" ".repeat(width(column) - cell.width() + 2)
    };
    for row in rows {
        writeln!(output, "{}", row.iter().enumerate().map(padded).collect::<String>().trim_end())?;
    }
    Ok(())
}

fn row(node: &Member) -> [String; 7] {
    let role = if node.leader {
        "leader"
    } else if node.voter == Some(true) {
        "voter"
    } else {
        "non-voter"
    };
    let state = if node.reachable == Some(true) { "reachable" } else { "unreachable" };
    [
        or_dash(node.id.as_ref()),
        or_dash(node.api_addr.as_ref()),
        or_dash(node.addr.as_ref()),
        role.to_owned(),
        state.to_owned(),
        or_dash(node.quorlite_version.as_ref().or(node.version.as_ref())),
        or_dash(node.behind),
    ]
}

/// Shows a missing or empty value as a dash, so that all lines have the same number of words.
fn or_dash(value: Option<impl ToString>) -> String {
    value
        .map(|value| value.to_string())
        .filter(|text| !text.is_empty())
        .unwrap_or_else(|| "-".to_owned())
}

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLE)]
pub(in crate::client) struct StatusCommand {
    /// Print only these values, one per line; a key is a path such as store.raft.state
    #[arg(value_name = "KEY")]
    keys: Vec<String>,
    /// json, or text for one line per value with its path
    #[arg(short, long, value_name = "FORMAT", hide_possible_values = true)]
    format: Option<StatusFormat>,
    /// The same as --format json
    #[arg(long, conflicts_with = "format")]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum StatusFormat {
    Json,
    Text,
}

impl StatusCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let status = session.client.fetch("status")?;
        let wants_values = self.json || self.format.is_some() || !self.keys.is_empty();
        if let Some(files) = status["protect"]["files"].as_object() {
            if wants_values || !session.output.is_terminal() {
                self.write_values(&status, session)?;
            } else {
                write_files(files, &mut session.output)?;
            }
            session.output.flush()?;
            let is_ok = status["protect"]["ok"] == true;
            return is_ok.ok_or_else(|| Failure::not_ready("not everything is protected"));
        }
        if session.output.is_terminal()
            && !wants_values
            && let Some(status) = NodeStatus::from_json(&status)
        {
            let [doctor, all] = [advice!("quorlite doctor"), advice!("quorlite status --json")]
                .map(|command| session.client.settings().with_connection_options(command));
            let summary = status.summary();
            return Ok(writeln!(
                session.output,
                "{summary}\nAll risks:  {doctor}\nAll values: {all}"
            )?);
        }
        self.write_values(&status, session)
    }

    fn write_values(&self, status: &Value, session: &mut Session) -> Result<(), Failure> {
        let mut chosen = Vec::new();
        for key in &self.keys {
            let value = find(status, key);
            let text = || Failure::refused(format!("the status of this node has no {key}"));
            chosen.push((key.as_str(), value.ok_or_else(text)?));
        }
        if self.keys.is_empty() {
            chosen.push(("", status));
        }
        let output = &mut session.output;
        for (key, value) in chosen {
            match self.format.unwrap_or(StatusFormat::Json) {
                StatusFormat::Text => write_lines(output, key, value)?,
                StatusFormat::Json if value.is_object() || value.is_array() => {
                    writeln!(output, "{value:#}")?;
                }
                StatusFormat::Json => writeln!(output, "{}", raw(value))?,
            }
        }
        Ok(())
    }
}

/// Writes a line for each file of a running `protect`, and for each of its problems.
fn write_files(
    files: &serde_json::Map<String, Value>,
    output: &mut dyn Write,
) -> Result<(), Failure> {
    for (name, file) in files {
        writeln!(output, "{:10} {name}", raw(&file["state"]))?;
        for problem in file["problems"].as_array().into_iter().flatten() {
            writeln!(output, "  {}", raw(problem))?;
        }
    }
    Ok(())
}

/// Looks up a dotted path of keys and zero-based array indexes. Keys may contain dots.
fn find<'a>(value: &'a Value, path: &str) -> Option<&'a Value> {
    let inner = |name: &str| value.get(name).or_else(|| value.get(name.parse::<usize>().ok()?));
    let deeper = |(dot, _): (usize, _)| find(inner(&path[..dot])?, &path[dot + 1..]);
    inner(path).or_else(|| path.match_indices('.').find_map(deeper))
}

/// Writes a line `path: value` for each leaf of `value`.
fn write_lines(output: &mut dyn Write, path: &str, value: &Value) -> Result<(), Failure> {
    let below =
        |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (name, value) in fields {
                write_lines(output, &below(name), value)?;
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (number, value) in items.iter().enumerate() {
                write_lines(output, &below(&number.to_string()), value)?;
            }
        }
        value => writeln!(output, "{path}: {}", raw(value))?,
    }
    Ok(())
}

#[derive(Debug, clap::Args)]
#[command(after_help = READY_EXAMPLE)]
pub(in crate::client) struct ReadyCommand {
    /// Wait up to this long for the node to become ready
    #[arg(long, value_name = "DURATION", value_parser = read_duration)]
    wait: Option<Duration>,
    /// Do not require a leader
    #[arg(long, conflicts_with = "sync")]
    noleader: bool,
    /// Also require that the node has caught up with the leader
    #[arg(long)]
    sync: bool,
    /// Also require that this node is the leader; no other node is tried
    #[arg(long, conflicts_with = "noleader")]
    leader: bool,
}

impl ReadyCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        if self.leader {
            session.client.pin_node();
        }
        let began = Instant::now();
        let result = loop {
            let left = self.wait.map(|wait| wait.saturating_sub(began.elapsed()));
            let result = self.poll_once(session, left);
            let may_change = result.as_ref().is_err_and(|failure| {
                matches!(failure.status, failure::Status::NotReady | failure::Status::Unreachable)
            });
            let has_time = left.is_some_and(|left| left > POLL_EVERY);
            if !may_change || !has_time {
                break result;
            }
            sleep(POLL_EVERY);
        };
        match &result {
            Ok(()) => writeln!(session.output, "ready")?,
            Err(failure) if failure.status == failure::Status::NotReady => {
                writeln!(session.output, "not ready")?;
                session.output.flush()?;
            }
            Err(_) => {}
        }
        result
    }

    /// Polls once. The error message names the failed check.
    fn poll_once(&self, session: &mut Session, left: Option<Duration>) -> Result<(), Failure> {
        // Give the last poll enough time for a response.
        let left = left.map_or(Duration::MAX, |left| left.max(POLL_EVERY));
        let time = left.min(session.client.settings().timeout).min(TIME_MAX);
        let mut target = "readyz?".to_owned();
        let flags = [(self.noleader, "noleader&"), (self.sync, "sync&"), (self.leader, "leader&")];
        target.extend(flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)));
        // Make the server time out before the client does, so that it can report the reason.
        target.push_str(&format!("timeout={}", duration::print(time.mul_f64(0.9))));
        let response = session
            .client
            .send(ClientCall::get(&target).with_timeout(TimeoutPolicy::Within(time)))?;
        if response.status != 503 {
            let report = response.successful()?.bytes()?;
            // Check the body too, because any HTTP server may respond with 200.
            if !report.trim_ascii_start().starts_with(NODE_OK) {
                return Err(Failure::not_of_this_api());
            }
            // rqlite ignores the `leader` parameter, so fall back to its `/status`.
            let is_settled = !self.leader || report.ends_with(LEADER_LINE.as_bytes());
            let leads =
                |status| NodeStatus::from_json(&status).is_some_and(|parsed| parsed.is_leader());
            if is_settled || leads(session.client.fetch("status")?) {
                return Ok(());
            }
            return Err(Failure::not_ready("this node is not the leader"));
        }
        let report = response.bytes()?;
        let report = String::from_utf8_lossy(&report);
        let mut lines = report.trim_end().lines().rev().map(|line| line.trim_start_matches("[+]"));
        let last = lines.next().unwrap_or("the node is not ready");
        let reason = match lines.next() {
            Some(NO_LEADER) => format!("{NO_LEADER}; {last}"),
            _ => last.to_owned(),
        };
        Err(Failure::not_ready(reason))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_several_members_without_a_spare_voter_get_a_warning() {
        // `v` is a reachable voter, `x` an unreachable voter, and `r` a read replica.
        let warned = |members: &str| {
            let node = |kind| Member {
                voter: Some(kind != 'r'),
                reachable: Some(kind != 'x'),
                ..Member::default()
            };
            quorum_warning(&members.chars().map(node).collect::<Vec<_>>()).unwrap_or_default()
        };
        for members in ["v", "vvv", "vvvvx", "vvvr"] {
            assert_eq!(warned(members), "", "{members}");
        }
        for members in ["vv", "vr", "vvx", "vvvx", "vvr"] {
            assert!(warned(members).contains("survives no failure"), "{members}");
        }
        assert!(warned("vx").contains("has no majority"));
    }

    #[test]
    fn values_are_found_and_listed_by_their_paths() {
        let value = json!({"a": {"b.c": [1, {"d": "x"}], "e": null}, "f": {}});
        for (path, expected) in [
            ("a.e", Some(json!(null))),
            ("a.b.c.0", Some(json!(1))),
            ("a.b.c.1.d", Some(json!("x"))),
            ("a.b", None),
            ("a.b.c.2", None),
            ("a.e.x", None),
            ("", None),
        ] {
            assert_eq!(find(&value, path), expected.as_ref(), "{path}");
        }
        let mut lines = Vec::new();
        write_lines(&mut lines, "", &value).unwrap();
        let expected = "a.b.c.0: 1\na.b.c.1.d: x\na.e: null\nf: {}\n";
        assert_eq!(String::from_utf8(lines).unwrap(), expected);
    }
}
