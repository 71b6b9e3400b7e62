//! Keeps the backup library readable: small types, one owner for the state of a target, and one
//! place that reads a target.

use std::collections::BTreeMap;

use super::structure::{Member, Source, members, sources};
use super::{INLINE_TESTS, each, names};

const METHODS_MAX: usize = 40;
const FIELDS_MAX: usize = 20;

/// The only files outside `protect` that may have a mutex. None guards the state of a target.
const LOCKING_FILES: [&str; 5] = [
    // How far all archives have got, and the cache of the log files' checksums.
    "archive/cluster.rs",
    "archive/receipts.rs",
    // One temporary copy at a time.
    "backup/jobs/stage.rs",
    // The list of the targets, and the byte count of a transfer.
    "backup/status.rs",
    "backup/transfer.rs",
];

/// The files of the library, without their tests.
fn library() -> Vec<Source> {
    let mut files = sources("src/recovery");
    files.retain(|(path, _)| !path.starts_with("cluster/") && !path.starts_with("revert/"));
    files
}

/// Returns a message for each type with too many inherent methods or fields.
fn large_types<'t>(texts: impl Iterator<Item = &'t str>) -> Vec<String> {
    let mut counts = BTreeMap::<_, usize>::new();
    for member in texts.flat_map(members) {
        *counts.entry(member).or_default() += 1;
    }
    let describe = |((name, kind), count)| match kind {
        Member::Field => (count > FIELDS_MAX).then(|| format!("{name} has {count} fields")),
        Member::Method => (count > METHODS_MAX).then(|| format!("{name} has {count} methods")),
    };
    counts.into_iter().filter_map(describe).collect()
}

#[test]
fn no_type_is_too_large() {
    assert_eq!(large_types(library().iter().map(|(_, text)| text.as_str())), [""; 0]);
    let methods = format!("impl<'a> A<'a> {{\n{}}}\n", "    pub(super) fn f() {}\n\n".repeat(21));
    let fields = format!("pub(crate) struct A {{\n{}}}\n", "    pub a: u8,\n".repeat(21));
    assert_eq!(
        large_types([&methods, &fields, &methods].into_iter().map(String::as_str)),
        ["A has 21 fields", "A has 42 methods"]
    );
}

/// A state can only be changed through a lock, or by the driver, which `FENCES` checks. Nothing can
/// set a finding unless a state holds one.
#[test]
fn only_the_core_changes_the_state_of_a_target() {
    for (path, text) in library() {
        let runs_targets =
            ["archive/", "backup/", "driver/"].iter().any(|dir| path.starts_with(dir));
        if runs_targets && !path.starts_with("backup/protect/") {
            let locks = names(&text, "Mutex") || names(&text, "RwLock");
            assert_eq!(locks, LOCKING_FILES.contains(&path.as_str()), "{path}: report an event");
        }
        assert!(!path.starts_with("core/") || !names(&text, "Finding"), "{path} stores a finding");
    }
}

/// Returns the first call by which this code inspects a target, or parses its catalogue. A `get`
/// only downloads a file that the caller has chosen.
fn first_read(text: &str) -> Option<String> {
    let text: String = text.split_whitespace().collect();
    let calls = ["stat(", "version(", "digest(", "read(", "read_compact(", "list(", "list_"];
    let on_backends = ["backend.", "backend().", "storage."]
        .into_iter()
        .flat_map(|receiver| calls.map(|call| format!("{receiver}{call}")));
    let parsers = ["Catalogue::read", "Catalogue::parse", "{CATALOGUE}"].map(str::to_owned);
    on_backends.chain(parsers).find(|call| text.contains(call))
}

#[test]
fn a_target_is_read_in_one_place() {
    let readers = ["backends/", "restore/reading/", "restore/format/catalogue"];
    // These parse a catalogue that is not at a target: in the data directory, or next to a file.
    let local = ["backup/local_catalogue.rs", "restore/building/checksum.rs"];
    for (path, text) in each("src/recovery", ".rs") {
        if !readers.iter().chain(&local).any(|start| path.starts_with(start))
            && !path.ends_with("tests.rs")
            && !path.ends_with("fuzz.rs")
        {
            let text = text.split(INLINE_TESTS).next().unwrap();
            assert_eq!(first_read(text), None, "{path}: read the target in restore/reading");
        }
    }
    assert_eq!(first_read("job.target\n    .backend\n    .stat(name)").unwrap(), "backend.stat(");
}
