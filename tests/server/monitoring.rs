//! Tests that `/metrics` provides what the alert rules need. `scripts/testing/check-alerts` runs the rules
//! themselves in Prometheus.
//!
//! These are quick tests.

use std::collections::BTreeSet;
use std::time::Duration;

use rustix::process::Signal;

use crate::client::program::quorlite;
use crate::support::eventually;
use crate::support::server::{Options, Server};

const RULES: &str = include_str!("../../scripts/quorlite-alerts.yml");
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Returns the value of a series. `series` includes the labels.
fn metric(server: &Server, series: &str) -> Option<f64> {
    value_in(&server.get("/metrics").text(), series)
}

fn value_in(scrape: &str, series: &str) -> Option<f64> {
    scrape.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

fn with_backups() -> Server {
    let server = Options::default().flags(&["-node-id", "1"]).start();
    server.execute(&["CREATE TABLE t (a)"]);
    let target = format!("file://{}?same_disk=true", server.temp_dir().join("backups").display());
    quorlite(&server, &["-q", "backups", "add", &target]).run().expect();
    server
}

fn join(first: &Server, id: &str) -> Server {
    Options::default().flags(&["-node-id", id, "-join", &first.raft().to_string()]).start()
}

#[test]
fn each_metric_and_finding_of_the_alert_rules_exists() {
    let metrics = with_backups().get("/metrics").text();
    let words = RULES.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let names: BTreeSet<&str> = words.filter(|word| word.starts_with("quorlite_")).collect();
    assert!(names.contains("quorlite_problems"), "{names:?}");
    for name in names {
        assert!(metrics.contains(&format!("# TYPE {name} ")), "/metrics lacks {name}");
    }
    // Another test compares the manual's table of kinds with the program's.
    let manual = include_str!("../../src/manual/monitoring.md");
    let matchers = RULES.split("kind=").skip(1).filter_map(|rest| rest.split('"').nth(1));
    for kind in matchers.flat_map(|pattern| pattern.split('|')) {
        assert!(manual.contains(&format!("\n| `{kind}` ")), "no finding has the kind {kind}");
    }
}

#[test]
fn a_scrape_counts_the_problems_of_doctor_with_and_without_a_majority() {
    let first = with_backups();
    let (second, third) = (join(&first, "2"), join(&first, "3"));
    let agrees_on = |server: &Server, kind: &str| {
        eventually(kind, WAIT_MAX, || {
            let problems = server.get("/doctor").json()["problems"].as_array()?.clone();
            let count = f64::from(u32::try_from(problems.len()).ok()?);
            let series = format!("quorlite_findings{{kind=\"{kind}\",level=\"problem\"}}");
            let scrape = server.get("/metrics").text();
            let scraped = Vec::from_iter(scrape.lines().filter(|line| line.contains("problem")));
            eprintln!("{problems:?} {scraped:?}");
            value_in(&scrape, &series)?;
            (count > 0.0 && value_in(&scrape, "quorlite_problems") == Some(count)).then_some(())
        });
    };
    for server in [&first, &second, &third] {
        eventually("no problem", WAIT_MAX, || {
            (metric(server, "quorlite_problems") == Some(0.0)).then_some(())
        });
    }
    // A frozen member accepts connections, and never answers.
    third.signal(Signal::STOP);
    for server in [&first, &second] {
        agrees_on(server, "voter-missing");
        let series = "quorlite_member_problems{kind=\"unreachable\",member=\"3\"}";
        let scrape = server.get("/metrics").text();
        assert_eq!(value_in(&scrape, series), Some(1.0), "{scrape}");
    }
    second.signal(Signal::STOP);
    agrees_on(&first, "no-majority");
    for server in [&second, &third] {
        server.signal(Signal::CONT);
    }
}

#[test]
fn histograms_count_each_request_once_and_each_sync() {
    let first = Server::fresh();
    let second = join(&first, "2");
    let requests = |server, class: &str| {
        metric(server, &format!("quorlite_request_duration_seconds_count{{class=\"{class}\"}}"))
    };
    let syncs = || metric(&first, "quorlite_log_sync_duration_seconds_count");
    let before = (requests(&first, "execute"), syncs());
    second.execute(&["CREATE TABLE t (a)"]);
    second.get("/db/query?q=SELECT%201");
    assert_eq!(requests(&second, "execute"), Some(1.0));
    assert_eq!(requests(&first, "execute"), before.0, "the leader counts a forwarded request");
    eventually("the query is counted", WAIT_MAX, || {
        (requests(&second, "query") == Some(1.0)).then_some(())
    });
    assert!(syncs() > before.1);
    assert_eq!(metric(&first, "quorlite_log_sync_duration_seconds_bucket{le=\"+Inf\"}"), syncs());
}
