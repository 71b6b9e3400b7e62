//! Checks that the manual's table of a node's files is complete, because `uninstall --purge` reads
//! that table.

use std::fs;
use std::path::Path;

use regex_lite::Regex;

const PAGE: &str = include_str!("../../src/manual/formats.md");

/// Asserts that the table lists every name in the data directory of a stopped node.
pub(super) fn assert_documented(directory: &Path) {
    // A data directory that was adopted from rqlite still contains rqlite's files.
    if ["raft.db", "db.sqlite"].iter().any(|name| directory.join(name).exists()) {
        return;
    }
    let table = PAGE.split("\n## ").find(|section| section.starts_with("The data directory"));
    let rows = table.expect("the page has the section").lines();
    let names = rows.filter_map(|row| row.strip_prefix("| `")?.split(['`', '/']).next());
    let pattern = Vec::from_iter(names).join("|");
    let pattern = pattern.replace('.', r"\.").replace('*', ".*").replace('N', "[0-9]+");
    let known = Regex::new(&format!(r"^(lost\+found|{pattern})$")).expect("the names are plain");
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name();
        assert!(
            known.is_match(&name.to_string_lossy()),
            "the data directory has {name:?}: add it to the first table of src/manual/formats.md"
        );
    }
}
