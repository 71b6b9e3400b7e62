//! Judges the cluster from its members' reports, for `/doctor` and the console.
//!
//! This module does no I/O. What is not known never counts as good. The reports stay JSON, because
//! those of older releases lack fields.

mod duties;
mod members;
#[cfg(test)]
mod tests;

use std::time::Duration;

use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Map, Value};

use super::differences::compare::{MemberSettings, SettingsInEffect, differences, lagging};
use crate::duration;
use crate::util::advice::advice;
use crate::util::json::json;
use crate::util::trees::CollectTree as _;

/// All that the judgement rests on.
pub(super) struct ClusterFacts<'a> {
    /// As in `/overview`.
    pub(super) overview: &'a Value,
    /// As in `/nodes?ver=2&nonvoters`.
    pub(super) nodes: &'a [Value],
    pub(super) settings: &'a [MemberSettings],
}

impl ClusterFacts<'_> {
    fn report_of(&self, node: &Value) -> &Value {
        &self.overview["members"][text(&node["id"])]
    }

    fn voters(&self) -> impl Iterator<Item = &Value> {
        self.nodes.iter().filter(|node| node["voter"] == true)
    }
}

/// How well something is. The worst comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Tone {
    Neutral,
    Good,
    Warn,
    Bad,
}

/// The judgement of one part of the cluster, or of one member.
#[derive(Serialize)]
struct HealthCheck {
    name: String,
    tone: Tone,
    /// A few words for the worst problem, or for the state without one.
    state: String,
    detail: String,
    problems: Vec<HealthProblem>,
}

#[derive(Serialize)]
struct HealthProblem {
    /// The name of its check.
    check: String,
    tone: Tone,
    state: &'static str,
    text: String,
    /// What to do. A command comes last, so that it can be copied.
    fix: String,
}

impl HealthCheck {
    fn new(name: &str, tone: Tone, state: &str, detail: &str) -> Self {
        let [name, state, detail] = [name, state, detail].map(str::to_owned);
        Self { name, tone, state, detail, problems: Vec::new() }
    }

    fn add(&mut self, tone: Tone, state: &'static str, text: &str, fix: &str) {
        if tone > self.tone {
            (self.tone, self.state) = (tone, state.to_owned());
        }
        let [check, text, fix] = [&self.name, text, fix].map(str::to_owned);
        self.problems.push(HealthProblem { check, tone, state, text, fix });
    }

    fn warn(&mut self, state: &'static str, text: &str, fix: &str) {
        self.add(Tone::Warn, state, text, fix);
    }

    fn fail(&mut self, state: &'static str, text: &str, fix: &str) {
        self.add(Tone::Bad, state, text, fix);
    }
}

/// Returns the body of `/doctor`.
pub(super) fn judge(facts: &ClusterFacts<'_>) -> Value {
    let mut members: Vec<_> = facts.nodes.iter().map(|node| members::judge(facts, node)).collect();
    let superseded = facts.overview["superseded"].as_str();
    let mut checks = Vec::new();
    if let Some(why) = superseded {
        let detail = "The members are those from before it.";
        let mut check = HealthCheck::new("Takeover", Tone::Neutral, "", detail);
        check.fail("left out", why, "quorlite rejoin");
        checks.push(check);
        for member in &mut members {
            member.problems.clear();
        }
    } else {
        checks.push(majority(facts));
        checks.extend(duties::judge(facts));
        if facts.nodes.len() > 1 {
            checks.extend([settings(facts), releases(facts)]);
        }
    }
    let problems: Vec<_> = checks.iter().chain(&members).flat_map(|it| &it.problems).collect();
    // The cluster outlives a member, so the trouble of one is only a warning for the whole.
    let least = if problems.is_empty() { Tone::Good } else { Tone::Warn };
    let title = match facts.overview["leader"].as_str() {
        _ if superseded.is_some() => "Another node has taken over",
        None => "There is no leader",
        Some(_) if problems.is_empty() => "The cluster is up",
        Some(_) => "The cluster needs attention",
    };
    let ids = facts.nodes.iter().map(|node| text(&node["id"]).to_owned());
    json!({
        "ok": problems.is_empty(),
        "tone": checks.iter().map(|it| it.tone).fold(least, Tone::max),
        "title": title,
        "problems": problems,
        "checks": checks,
        "members": ids.zip(members.iter().map(|it| json!(it))).collect_tree::<Map<_, _>>(),
    })
}

fn majority(facts: &ClusterFacts<'_>) -> HealthCheck {
    let voters = facts.voters().count();
    let (up, needed) =
        (facts.voters().filter(|it| it["reachable"] == true).count(), voters / 2 + 1);
    let detail = format!("Voters that answer: {up} of {voters}. Writes need {needed}.");
    let state = format!("survives {}", count(up.saturating_sub(needed) as u64, "failure"));
    let mut check = HealthCheck::new("Majority", Tone::Good, &state, &detail);
    if up < needed {
        let fix = facts.overview["network_fault"].as_str().unwrap_or(
            "start or reconnect the missing voters; only if they are gone for good: quorlite takeover",
        );
        check.fail("lost", "too few voters answer", fix);
    } else if facts.overview["leader"].is_null() {
        let fix = "wait for the election: quorlite ready --wait 1m";
        check.fail("no leader", "this node knows of no leader", fix);
    } else if facts.nodes.len() == 1 {
        check = HealthCheck::new("Majority", Tone::Neutral, "one node", &detail);
    } else if (voters, facts.nodes.len()) == (1, 2) {
        // Two boxes can do no better, and are safer than one.
        check = HealthCheck::new("Majority", Tone::Neutral, "one voter and a replica", &detail);
    } else if up == needed {
        let is_spare = |node: &&Value| node["voter"] == false && node["reachable"] == true;
        let spare: Vec<_> = facts.nodes.iter().filter(is_spare).collect();
        let fix = if up < voters {
            "start the missing voters, or replace them: quorlite help three-boxes".to_owned()
        } else if voters + spare.len() >= 3 {
            advice!("quorlite promote {}", text(&spare[0]["id"])).to_string()
        } else {
            "on two boxes, make one a replica (see quorlite help two-boxes); or start a third \
             voter with -join or, in a cluster of init, after: quorlited join TOKEN DIR"
                .to_owned()
        };
        let why = "the cluster survives no failure: writes stop if a voter fails";
        check.warn("survives no failure", why, &fix);
    }
    for id in facts.overview["members"].as_object().into_iter().flat_map(Map::keys) {
        if facts.nodes.iter().all(|node| node["id"] != *id) {
            let fix = "ask a member, or let this node join: quorlite help cluster";
            check.warn("not a member", &format!("node {id} is not a member"), fix);
        }
    }
    check
}

fn settings(facts: &ClusterFacts<'_>) -> HealthCheck {
    let told = || facts.settings.iter().filter_map(|it| it.in_effect.as_ref());
    let compared = told().count();
    let mut detail = format!("Members that were compared: {compared} of {}.", facts.nodes.len());
    let mut is_whole = compared == facts.nodes.len();
    if told().any(SettingsInEffect::withholds_passwords) {
        detail += " Plain passwords were left out: see quorlite help operations.";
        is_whole = false;
    }
    let (tone, state) = if is_whole { (Tone::Good, "equal") } else { (Tone::Neutral, "unknown") };
    let mut check = HealthCheck::new("Settings", tone, state, &detail);
    for difference in differences(facts.settings) {
        check.warn("different", &difference.text, &difference.fix);
    }
    let is_silent = |node: &&Value| {
        facts.report_of(node)["id"].is_string()
            && facts.settings.iter().all(|it| node["id"] != it.id)
    };
    let silent = facts.nodes.iter().filter(is_silent).map(|node| text(&node["id"]));
    for id in silent.chain(lagging(facts.settings)) {
        let why = format!("node {id} has not confirmed the newest settings");
        check.warn("unknown", &why, "on that box: quorlite ready --sync --wait 1m");
    }
    check
}

fn releases(facts: &ClusterFacts<'_>) -> HealthCheck {
    let release = |node: &Value| node["quorlite_version"].as_str().unwrap_or("unknown").to_owned();
    let up: Vec<_> = facts.nodes.iter().filter(|node| node["reachable"] == true).collect();
    let first = up.first().map(|node| release(node)).unwrap_or_default();
    let mut check = HealthCheck::new("Releases", Tone::Good, &first, "");
    let is_old = |node: &Value| {
        facts.settings.iter().any(|it| node["id"] == it.id && it.in_effect.is_none())
    };
    if up.iter().any(|node| release(node) != first || is_old(node)) {
        let describe = |node: &&Value| {
            let remark = if is_old(node) { " (too old for some checks)" } else { "" };
            format!("node {} runs {}{remark}", text(&node["id"]), release(node))
        };
        let all = up.iter().map(describe).collect::<Vec<_>>().join(", ");
        check.warn("mixed", &all, "upgrade the older ones, one at a time: quorlite help upgrading");
    }
    check
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Reads a time as milliseconds since 1970.
fn time(value: &Value) -> Option<i64> {
    text(value).parse().ok().map(Timestamp::as_millisecond)
}

/// Writes milliseconds to the second.
fn span(milliseconds: i64) -> String {
    duration::print(Duration::from_secs((milliseconds / 1000).max(1).unsigned_abs()))
}

fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
