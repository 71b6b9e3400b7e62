//! Checks that `table.txt`, which has a row for each entry point and a column for each promise, is
//! complete. Its rows must match the commands and routes that the programs themselves list, and
//! each cell must have a test or give a reason why it needs none.
//!
//! These are quick tests.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use super::aimed::calls;
use super::terminal::{enter, output};
use crate::support::server::Server;

const TABLE: &str = include_str!("table.txt");

/// The module with the tests of each column.
const PROMISES: [&str; 8] = [
    "last_copy",
    "checked_input",
    "restorable",
    "all_writes",
    "kept_past",
    "aimed",
    "advice",
    "running",
];

/// Returns the prefix that the tests of an entry point have in their names: `POST /db/load` becomes
/// `post_db_load`.
pub(super) fn test_name(entry_point: &str) -> String {
    let entry_point = if entry_point == "GET /" { "GET /root" } else { entry_point }.to_lowercase();
    let words = entry_point
        .split(|character: char| !character.is_alphanumeric())
        .filter(|word| !word.is_empty());
    let words = words.map(|word| match word {
        "quorlite" => "client",
        "quorlited" => "server",
        _ => word,
    });
    words.collect::<Vec<_>>().join("_")
}

fn rows() -> BTreeMap<&'static str, Vec<&'static str>> {
    let rows = TABLE.lines().filter(|line| !line.starts_with('#'));
    let rows = rows.filter_map(|line| line.split_once('|'));
    rows.map(|(name, cells)| (name.trim(), cells.split('|').map(str::trim).collect())).collect()
}

/// The first word after `prefix` in each line that begins with it.
fn words_after<'a>(text: &'a str, prefix: &str) -> Vec<&'a str> {
    let words = text.lines().filter_map(|line| line.strip_prefix(prefix)?.split(' ').next());
    words.filter(|word| word.starts_with(|first: char| first.is_ascii_lowercase())).collect()
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    text.split_once(start).unwrap().1.split_once(end).unwrap().0
}

fn entry_points() -> BTreeSet<String> {
    let server = Server::fresh();
    let mut all = BTreeSet::from(["quorlited start".to_owned()]);
    let mut add = |kind: &str, names: &[&str]| {
        all.extend(names.iter().map(|name| format!("{kind}{name}")));
    };
    let help = enter(&server, "quorlite -h").expect();
    add("quorlite ", &words_after(between(&help, "\nCommands:\n", "\nOptions"), "  "));
    add("quorlited ", &words_after(&enter(&server, "quorlited -h").stderr, "       quorlited "));
    add("shell .", &words_after(&enter(&server, "echo .help | quorlite --batch").expect(), "."));
    // A unit test checks this help text against the table of these dot commands.
    let help = enter(&server, "quorlite sqlite3 -h").expect();
    let names: Vec<_> = between(&help, "Dot-commands:", "Anything").split_whitespace().collect();
    add("script ", &names);
    add("sqlite3 ", &names);
    for route in server.get("/status?key=http.routes").json().as_array().unwrap() {
        let [method, path] = ["method", "path"].map(|key| route[key].as_str().unwrap());
        add(&format!("{method} "), &[path]);
    }
    all
}

/// Returns the pairs of promise and entry point that a test or a call in `calls.txt` covers.
fn tested_cells() -> BTreeSet<(&'static str, &'static str)> {
    let list = output(Command::new(std::env::current_exe().unwrap()).arg("--list")).expect();
    let tests =
        list.lines().filter_map(|line| line.strip_prefix("promises::")?.strip_suffix(": test"));
    let calls =
        calls::entry_points().map(|entry_point| format!("aimed::{}", test_name(&entry_point)));
    let names: Vec<_> = rows().into_keys().map(|row| (row, test_name(row) + "_")).collect();
    let mut cells = BTreeSet::new();
    for path in tests.map(str::to_owned).chain(calls) {
        let promise = PROMISES.into_iter().find(|promise| path.split("::").next() == Some(promise));
        let test = format!("{}_", path.rsplit("::").next().unwrap());
        let fitting = names.iter().filter(|(_, name)| test.starts_with(name));
        cells.extend(promise.zip(fitting.max_by_key(|(_, name)| name.len()).map(|best| best.0)));
    }
    cells
}

#[test]
fn each_entrance_has_a_row() {
    let (real, listed) = (entry_points(), rows().into_keys().map(str::to_owned).collect());
    let odd: Vec<_> = real.symmetric_difference(&listed).collect();
    assert!(odd.is_empty(), "add or remove these rows of table.txt: {odd:#?}");
}

#[test]
fn each_cell_has_a_test_or_a_reason() {
    let (tested, mut wrong) = (tested_cells(), Vec::new());
    for (entry_point, cells) in rows() {
        assert_eq!(cells.len(), PROMISES.len(), "{entry_point}");
        for (promise, cell) in PROMISES.into_iter().zip(cells) {
            let has_test = tested.contains(&(promise, entry_point));
            let has_reason = TABLE.contains(&format!("\n#   {cell}: "));
            let is_right = if has_test { cell == "TEST" } else { has_reason };
            if !is_right {
                wrong.push(format!("{entry_point}, {promise}: {cell}, has a test: {has_test}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
