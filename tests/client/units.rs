//! Tests that every duration accepts `7d` and every size accepts `10MB`. The lists of flags,
//! options and parameters are read from the programs and their source, so new ones are covered
//! automatically.

use serde_json::json;

use super::program::{quorlite, quorlite_alone};
use crate::backups::test_target::TestTarget;
use crate::support::server::{Options, Server, run};

/// Returns the options in a help text that accept a duration or a size, each with a sample value.
fn options_in(help: &str) -> Vec<(&str, &'static str)> {
    let words: Vec<_> = help.split_whitespace().collect();
    let options = words.windows(2).filter(|pair| pair[0].starts_with('-'));
    let with_values = options.filter_map(|pair| match pair[1] {
        // A lease lasts for a day at most.
        "<DURATION>" if pair[0] == "--lease" => Some((pair[0], "1d")),
        "duration" | "<DURATION>" | "<TIME>" => Some((pair[0], "7d")),
        "bytes" | "<BYTES>" | "<SIZE>" => Some((pair[0], "10MB")),
        _ => None,
    });
    with_values.collect()
}

#[test]
fn flags() {
    let (status, _, help) = run(&["-h"]);
    assert!(options_in(&help).len() > 25 && run(&["-memory-max", "7x", "-h"]).2 != help);
    for (flag, value) in options_in(&help) {
        let ran = run(&[flag, value, "-h"]);
        assert!(ran.0 == status && ran.2 == help, "{}", ran.2);
    }
}

#[test]
fn options() {
    let (home, mut count) = (tempfile::tempdir().unwrap(), 0);
    let help = |words: &[&str]| quorlite_alone(home.path(), &[words, &["--help"]].concat()).run();
    help(&["verify", "--max-age", "7x"]).fails(2, "7x");
    let all = help(&[]).expect();
    let lines = all.lines().skip_while(|line| *line != "Commands:");
    let lines = lines.take_while(|line| !line.starts_with("Options"));
    let commands = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    for command in commands.filter(|name| !["", "help", "sqlite3"].contains(name)) {
        for (option, value) in options_in(&help(&[command]).expect()) {
            help(&[command, option, value]).expect();
            count += usize::from(option != "--http-timeout");
        }
    }
    assert!(count >= 20, "{count}");
}

#[test]
fn settings_and_parameters_accept_days_and_megabytes() {
    let (node, mut count) = (Server::fresh(), 0);
    for setting in node.get("/settings").json()["settings"].as_array().unwrap() {
        let set =
            |value| node.post("/settings", &json!({ "name": setting["name"], "value": value }));
        for (older, value) in [("168h", "7d"), ("10240K", "10MB")] {
            let expected = set(older);
            assert_eq!(set(value).text(), expected.text());
            count += usize::from(expected.status() == 200);
        }
    }
    let arms =
        include_str!("../../src/api/params.rs").lines().filter(|line| line.contains("\" =>"));
    for name in arms.filter_map(|arm| arm.split('"').nth(1)) {
        let status = |value| node.get(&format!("/settings?{name}={value}")).status();
        assert_eq!(status("7d"), status("168h"), "{name}");
        count += usize::from(status("7d") != status("7x"));
    }
    assert!(count >= 18, "{count}");
}

#[test]
fn target_files_and_urls_accept_days_and_megabytes() {
    let target = TestTarget::new();
    let file = target.config(&json!({
        "interval": "7d", "log": "7d", "keep": "7.5d", "min_free": "10MB", "max_rate": "10MB",
        "timestamp": true,
    }));
    let node = Options::default().flags(&["-auto-backup", &file]).start();
    let url = format!("file://{}?same_disk=true&", target.sibling("usb").display());
    let add = |more| quorlite(&node, &["backups", "add", &format!("{url}{more}")]).run().expect();
    add("interval=7d&log=7d&keep=7.5d&min_free=10MB&max_rate=10MB");
    let hours = 3_600_000;
    for target in node.get("/backups/targets").json()["targets"].as_array().unwrap() {
        let times = ["every_ms", "log_ms", "keep_ms"].map(|name| target[name].as_u64());
        assert_eq!(times, [168, 168, 180].map(|count| Some(count * hours)), "{target}");
    }
}
