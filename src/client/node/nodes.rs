//! `nodes` and `leader` list the cluster's members.

use std::io::Write;

use serde_json::Value;
use unicode_width::UnicodeWidthStr as _;

use super::{fetch, raw};
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::terminal;

#[derive(Debug, clap::Args)]
pub(in crate::client) struct Nodes {
    /// Also list nodes that do not vote
    #[arg(long)]
    all: bool,
    /// table or json
    #[arg(
        short,
        long,
        default_value = "table",
        value_name = "FORMAT",
        hide_possible_values = true
    )]
    format: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    Table,
    Json,
}

#[derive(Debug, clap::Args)]
pub(in crate::client) struct Leader {}

impl Nodes {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let mut answer = fetch(&mut session.client, "nodes?ver=2&nonvoters")?;
        let Value::Array(mut nodes) = answer["nodes"].take() else {
            return Err(Failure::refused("this server does not list its nodes"));
        };
        let warnings = match answer["superseded"].as_str() {
            // Its members are those from before the takeover, so their state says nothing.
            Some(why) => [Some(format!("warning: {why}")), None, None],
            None => [warning(&nodes), silent_replicas(&nodes), bad_disks(&nodes)],
        };
        nodes.retain(|node| self.all || node["voter"] != false);
        let output = &mut session.output;
        match self.format {
            Format::Json => writeln!(output, "{:#}", Value::Array(nodes))?,
            Format::Table => write_table(output, &nodes)?,
        }
        output.flush()?;
        warnings.into_iter().flatten().for_each(terminal::warn);
        Ok(())
    }
}

/// Warns of a cluster of several members that cannot lose another voter.
fn warning(nodes: &[Value]) -> Option<String> {
    let voters = nodes.iter().filter(|node| node["voter"] == true);
    let all = voters.clone().count();
    let (up, needed) = (voters.filter(|node| node["reachable"] == true).count(), all / 2 + 1);
    let state = if up < needed { "has no majority" } else { "survives no failure" };
    (nodes.len() > 1 && up <= needed).then(|| {
        format!(
            "warning: this cluster {state} (voters: {all}, reachable: {up}, needed: {needed}); see \
             quorlite help two-boxes"
        )
    })
}

/// Warns of read replicas that do not answer. Without `--all`, the list does not show them.
fn silent_replicas(nodes: &[Value]) -> Option<String> {
    let silent = nodes.iter().filter(|node| node["voter"] == false && node["reachable"] == false);
    let ids: Vec<String> = silent.map(|node| raw(&node["id"])).collect();
    (!ids.is_empty()).then(|| {
        format!(
            "warning: read replicas that do not answer: {}; start them, or run quorlite remove ID",
            ids.join(", ")
        )
    })
}

/// Warns of nodes whose disks have damaged pages.
fn bad_disks(nodes: &[Value]) -> Option<String> {
    let count = |node: &Value| {
        Some(format!("{} on node {}", node["pages_healed"].as_u64()?, raw(&node["id"])))
    };
    let counts: Vec<String> = nodes.iter().filter_map(count).collect();
    (!counts.is_empty()).then(|| {
        format!(
            "warning: damaged pages that were healed: {}; replace a disk whose count grows",
            counts.join(", ")
        )
    })
}

impl Leader {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let leader = fetch(&mut session.client, "leader")?;
        let Some(id) = leader["id"].as_str() else {
            return Err(Failure::new(Status::NotReady, "the server does not say who leads"));
        };
        Ok(writeln!(session.output, "{id} {}", raw_or_dash(&leader["api_addr"]))?)
    }
}

fn write_table(output: &mut dyn Write, nodes: &[Value]) -> Result<(), Failure> {
    let mut rows = vec![
        ["id", "api", "raft", "role", "state", "version", "behind"].map(str::to_owned).to_vec(),
    ];
    rows.extend(nodes.iter().map(|node| row(node).to_vec()));
    // The server names only a priority that is not the default.
    if nodes.iter().any(|node| !node["priority"].is_null()) {
        let cells = nodes.iter().map(|node| raw_or_dash(&node["priority"]));
        for (row, cell) in rows.iter_mut().zip(["priority".to_owned()].into_iter().chain(cells)) {
            row.push(cell);
        }
    }
    let mut widths = [0; 8];
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.width().max(*width);
        }
    }
    for row in &rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(widths) {
            line.push_str(cell);
            line.push_str(&" ".repeat(width - cell.width() + 2));
        }
        writeln!(output, "{}", line.trim_end())?;
    }
    Ok(())
}

fn row(node: &Value) -> [String; 7] {
    let is = |name: &str| node[name].as_bool().unwrap_or_default();
    let role = match (is("leader"), is("voter")) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "non-voter",
    };
    let state = if is("reachable") { "reachable" } else { "unreachable" };
    [
        raw_or_dash(&node["id"]),
        raw_or_dash(&node["api_addr"]),
        raw_or_dash(&node["addr"]),
        role.to_owned(),
        state.to_owned(),
        raw_or_dash(node.get("quorlite_version").unwrap_or(&node["version"])),
        // Entries that it has yet to apply.
        raw_or_dash(&node["behind"]),
    ]
}

/// Shows a missing or empty value as a dash, so that all lines have the same number of words.
fn raw_or_dash(value: &Value) -> String {
    match raw(value) {
        text if value.is_null() || text.is_empty() => "-".to_owned(),
        text => text,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_several_members_without_a_spare_voter_get_a_warning() {
        // `v` is a voter, `x` one that is down, and `r` a replica.
        let warned = |members: &str| {
            let node = |kind| json!({ "voter": kind != 'r', "reachable": kind != 'x' });
            warning(&members.chars().map(node).collect::<Vec<_>>()).unwrap_or_default()
        };
        for members in ["v", "vvv", "vvvvx", "vvvr"] {
            assert_eq!(warned(members), "", "{members}");
        }
        for members in ["vv", "vr", "vvx", "vvvx", "vvr"] {
            assert!(warned(members).contains("survives no failure"), "{members}");
        }
        assert!(warned("vx").contains("has no majority"));
    }
}
