//! Keeps the write path readable: no huge types, and a core that does not know the features.

use std::collections::{BTreeMap, BTreeSet};

use super::lists::{FEATURES, SQLITE_CALLBACKS, STATEMENT_CODE, TEST_HOOKS};
use super::{INLINE_TESTS, code, each, names, root};

const METHODS_MAX: usize = 60;

/// Most files that may have methods of one type. Each of them can change all of its fields.
const FILES_MAX: usize = 5;

/// Raft's rules all concern one state, and a model and a simulation check them together.
const EXEMPT_TYPE: &str = "replication::Core";

/// Most files that may know that release 0.1.0 logged SQL instead of pages.
const LEGACY_FILES_MAX: usize = 3;

/// A file's path below `src/`, and its code without comments, strings and tests.
pub(super) type Source = (String, String);

pub(super) fn sources(folder: &str) -> Vec<Source> {
    let mut files = each(folder, ".rs");
    files.retain(|(path, _)| {
        let is_test = |part: &str| part.ends_with("tests") || part == "fuzz";
        !path.trim_end_matches(".rs").split('/').any(is_test)
    });
    for (_, text) in &mut files {
        let lines = text.lines().take_while(|line| *line != INLINE_TESTS);
        *text = Vec::from_iter(lines.map(code)).join("\n");
    }
    files
}

/// Removes the visibility from the start of an item.
fn without_visibility(line: &str) -> &str {
    let rest = line.strip_prefix("pub(").and_then(|rest| Some(rest.split_once(") ")?.1));
    rest.or(line.strip_prefix("pub ")).unwrap_or(line)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Member {
    Field,
    /// An inherent method.
    Method,
}

/// Lists the type of each field and each method in a file.
pub(super) fn members(text: &str) -> Vec<(&str, Member)> {
    fn first_name(text: &str) -> &str {
        text.split(['<', ' ']).next().unwrap_or_default()
    }
    let (mut found, mut block) = (Vec::new(), None);
    for line in text.lines().filter(|line| !line.is_empty()) {
        let Some(member) = line.strip_prefix("    ").map(without_visibility) else {
            let header = line.strip_prefix("impl").filter(|_| !line.contains(" for "));
            // The type follows either a space, or the generic parameters and a space.
            let subject =
                header.and_then(|rest| rest.strip_prefix(' ').or(rest.split("> ").nth(1)));
            let structure = without_visibility(line).strip_prefix("struct ");
            block = subject.map(|name| (first_name(name), Member::Method));
            block = block.or(structure.map(|name| (first_name(name), Member::Field)));
            continue;
        };
        found.extend(block.filter(|(_, kind)| match kind {
            Member::Method => {
                ["fn ", "const fn ", "unsafe fn "].iter().any(|start| member.starts_with(start))
            }
            Member::Field => member.starts_with(char::is_alphabetic) && member.contains(':'),
        }));
    }
    found
}

/// Returns a message for each type with too many methods, or with methods in too many files.
fn huge_types(sources: &[Source]) -> Vec<String> {
    let mut types = BTreeMap::<String, (usize, BTreeSet<&str>)>::new();
    for (path, text) in sources {
        let component = path.split('/').next().unwrap_or_default();
        for (name, _) in members(text).into_iter().filter(|(_, kind)| *kind == Member::Method) {
            let (count, files) = types.entry(format!("{component}::{name}")).or_default();
            *count += 1;
            files.insert(path);
        }
    }
    types.remove(EXEMPT_TYPE);
    types.retain(|_, (count, files)| *count > METHODS_MAX || files.len() > FILES_MAX);
    let describe = |(name, (count, files)): (String, (usize, BTreeSet<&str>))| {
        format!("{name} has {count} methods in {} files", files.len())
    };
    types.into_iter().map(describe).collect()
}

fn files_with(sources: &[Source], is_found: impl Fn(&str) -> bool) -> Vec<&str> {
    sources.iter().filter(|(_, text)| is_found(text)).map(|(path, _)| path.as_str()).collect()
}

/// The files of the replayer, and those that use it or have a flag for its entries.
fn legacy_files(sources: &[Source]) -> Vec<&str> {
    let knows = |(path, text): &&Source| {
        let text = text.replace("mod legacy;", "").to_lowercase();
        path.starts_with("engine/legacy") || text.contains("legacy")
    };
    sources.iter().filter(knows).map(|(path, _)| path.as_str()).collect()
}

/// Returns each use of a feature's module in the code that runs a statement.
fn feature_imports(sources: &[Source]) -> Vec<String> {
    let runs_statements = |path: &str| STATEMENT_CODE.iter().any(|place| path.starts_with(place));
    let mut found = Vec::new();
    for (path, text) in sources.iter().filter(|(path, _)| runs_statements(path)) {
        let imports: Vec<_> = text.split(';').filter(|item| names(item, "use")).collect();
        let is_used = |feature: &&&str| {
            names(text, &format!("{feature}::")) || imports.iter().any(|item| names(item, feature))
        };
        found.extend(FEATURES.iter().filter(is_used).map(|feature| format!("{path}: {feature}")));
    }
    found
}

#[test]
fn no_type_is_huge() {
    assert_eq!(huge_types(&sources("src")), [""; 0]);
}

#[test]
fn entries_of_the_first_release_are_known_in_few_files() {
    let sources = sources("src");
    let files = legacy_files(&sources);
    assert!(files.len() <= LEGACY_FILES_MAX, "{files:?}");
}

#[test]
fn thread_locals_serve_only_sqlite_and_tests() {
    let sources = sources("src");
    let found = files_with(&sources, |text| text.contains("thread_local!"));
    let listed = SQLITE_CALLBACKS.iter().map(|(path, _)| *path).chain(TEST_HOOKS.iter().copied());
    assert_eq!(BTreeSet::from_iter(found), BTreeSet::from_iter(listed));
}

#[test]
fn the_code_that_runs_a_statement_imports_no_feature() {
    let sources = sources("src");
    for place in STATEMENT_CODE {
        assert!(sources.iter().any(|(path, _)| path.starts_with(place)), "{place} is gone");
    }
    assert_eq!(feature_imports(&sources), [""; 0]);
}

#[test]
fn the_manual_follows_a_write_through_few_files() {
    let page = include_str!("../../src/manual/architecture.md");
    let (_, section) = page.split_once("## The path of a write").unwrap();
    let section = section.split("\n## ").next().unwrap();
    let files: Vec<_> = section.split('`').filter(|name| name.ends_with(".rs")).collect();
    assert!((1..=10).contains(&files.len()), "{files:?}");
    for file in files {
        assert!(root().join("src").join(file).is_file(), "{file} is gone");
    }
}

#[test]
fn planted_faults_of_structure_are_found() {
    let source = |path: &str, text: &str| (path.to_owned(), text.to_owned());
    let methods = |count| {
        format!("impl<'a, T: B> A<'a, T> {{\n{}}}\n", "    pub(super) fn f() {}\n".repeat(count))
    };
    let spread =
        |count| Vec::from_iter((0..count).map(|at| source(&format!("x/{at}.rs"), &methods(1))));
    assert_eq!(huge_types(&[source("x/a.rs", &methods(60))]), [""; 0]);
    assert_eq!(huge_types(&[source("x/a.rs", &methods(61))]), ["x::A has 61 methods in 1 files"]);
    assert_eq!(huge_types(&spread(5)), [""; 0]);
    assert_eq!(huge_types(&spread(6)), ["x::A has 6 methods in 6 files"]);

    let flags = [source("a.rs", "if self.is_legacy() {}"), source("b.rs", "mod legacy;")];
    assert_eq!(legacy_files(&flags), ["a.rs"]);

    let imports = [
        source("engine/run/a.rs", "use crate::engine::{cache, locks};"),
        source("engine/run/b.rs", "fn f() { super::super::undo_log::g() }"),
        source("engine/run/c.rs", "use self::recycled_blocks::Locks; let locks = 1;"),
        source("engine/stored/d.rs", "use crate::engine::undo_log::UndoLog;"),
    ];
    assert_eq!(feature_imports(&imports), ["engine/run/a.rs: locks", "engine/run/b.rs: undo_log"]);
}
