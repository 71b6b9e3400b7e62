//! Checks that the list of a node's files is complete, because `uninstall --purge` reads that list.

use std::fs;
use std::path::Path;

use regex_lite::Regex;

const LIST: &str = include_str!("../../scripts/packaging/node-files");

/// Asserts that the list has every name in the data directory of a stopped node.
pub(super) fn assert_documented(directory: &Path) {
    // A data directory that was adopted from rqlite still contains rqlite's files.
    if ["raft.db", "db.sqlite"].iter().any(|name| directory.join(name).exists()) {
        return;
    }
    let rows = LIST.lines().filter(|row| !row.is_empty() && !row.starts_with('#'));
    let names = rows.filter_map(|row| row.split([' ', '/']).next());
    let pattern = Vec::from_iter(names).join("|");
    let pattern = pattern.replace('.', r"\.").replace('*', ".*").replace('N', "[0-9]+");
    let known = Regex::new(&format!(r"^(lost\+found|{pattern})$")).expect("the names are plain");
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name();
        assert!(
            known.is_match(&name.to_string_lossy()),
            "the data directory has {name:?}: add it to scripts/packaging/node-files"
        );
    }
}
