//! Checks the source tree's rules: layering, restricted words, module docs, dependencies.
//!
//! Each rule maps a file's text to the offending lines, and is itself tested on bad input. Nothing
//! here parses Rust. A rule that needs more than text matching belongs in a lint.

mod backup_library;
mod cycles;
mod layers;
mod lists;
mod manual;
mod planted;
mod structure;

use std::fs;
use std::path::{Path, PathBuf};

use self::lists::{DATA_OWNERS, DEPENDENCIES, FENCES, NEVER, UNSAFE, UNWATCHED};

/// The line that opens the unit tests of a file.
const INLINE_TESTS: &str = "mod tests {";

/// Line (from 1) and what is wrong with it.
type Finding = (usize, String);

/// Strips comments and blanks string literals, preserving byte offsets.
fn code(line: &str) -> String {
    let mut found = String::with_capacity(line.len());
    let (mut is_text, mut is_escaped) = (false, false);
    for (at, letter) in line.char_indices() {
        if !is_text && line[at..].starts_with("//") {
            break;
        }
        let is_quote = letter == '"' && !is_escaped && !line[..at].ends_with('\'');
        is_text ^= is_quote;
        is_escaped = is_text && letter == '\\' && !is_escaped;
        found.push(if is_text && !is_quote { ' ' } else { letter });
    }
    found
}

/// Whether `text` contains `word` other than as part of a longer identifier.
fn names(text: &str, word: &str) -> bool {
    let is_part = |letter: char| letter.is_alphanumeric() || letter == '_';
    text.match_indices(word).any(|(at, _)| {
        let before = text[..at].chars().next_back().is_some_and(is_part);
        let after = text[at + word.len()..].chars().next().is_some_and(is_part);
        let is_open = !word.ends_with(is_part);
        !before && (is_open || !after)
    })
}

fn fences(path: &str, text: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let code = code(line);
        for (word, places) in FENCES {
            let is_allowed = places.iter().any(|place| path.starts_with(place));
            if !is_allowed && names(&code, word) {
                findings.push((number + 1, format!("{word} only in {places:?}")));
            }
        }
        for (place, words) in NEVER {
            for word in words {
                if path.starts_with(place) && names(&code, word) {
                    findings.push((number + 1, format!("{word} never in {place}")));
                }
            }
        }
        let is_allowed = UNSAFE.contains(&path);
        if !is_allowed && names(&code, "unsafe") && !line.contains("unsafe_code") {
            findings.push((number + 1, format!("unsafe only in {UNSAFE:?}")));
        }
    }
    findings
}

/// Finds file access that goes around `os::fs`. A hang in it would not be noticed.
fn file_access(path: &str, text: &str) -> Vec<Finding> {
    let is_in = |places: &[&str]| places.iter().any(|place| path.starts_with(place));
    if is_in(UNWATCHED) || path.contains("/tests") || path.ends_with("fuzz.rs") {
        return Vec::new();
    }
    let of_paths =
        [".exists()", ".try_exists()", ".read_dir()", ".canonicalize()", "path.metadata()"];
    let goes_around = |line: &str| {
        names(line, "std::fs")
            || (line.contains("use std::{") && names(line, "fs"))
            || (is_in(DATA_OWNERS) && of_paths.iter().any(|call| line.contains(call)))
    };
    let lines = text.lines().enumerate().take_while(|(_, line)| *line != INLINE_TESTS);
    let found = lines.filter(|(_, line)| goes_around(&code(line)));
    found.map(|(number, _)| (number + 1, "use crate::os::fs".to_owned())).collect()
}

/// A file's unit tests end it. Those of a whole folder are its module `tests`.
fn unit_tests(path: &str, text: &str) -> Vec<Finding> {
    if path.ends_with("/tests.rs") || path.contains("/tests/") {
        return Vec::new();
    }
    let lines = text.lines().enumerate().take_while(|(_, line)| *line != INLINE_TESTS);
    let stray = lines.filter(|(_, line)| line.trim() == "#[test]");
    stray.map(|(number, _)| (number + 1, "a test outside the module `tests`".to_owned())).collect()
}

fn module_doc(text: &str) -> Vec<Finding> {
    if text.starts_with("//! ") {
        return Vec::new();
    }
    vec![(1, "no module doc: a file begins by saying what it is".to_owned())]
}

/// Finds non-ASCII lines. Golden files are exempt, because they hold real client output.
fn ascii(text: &str) -> Vec<Finding> {
    let lines = text.lines().enumerate().filter(|(_, line)| !line.is_ascii());
    lines.map(|(number, _)| (number + 1, "not ASCII".to_owned())).collect()
}

/// Finds machine-specific paths and markers of unfinished work.
fn private(text: &str) -> Vec<Finding> {
    let words = ["/wo", "rk/", "/ro", "ot/", "/ho", "me/", "TO", "DO", "FIX", "ME"];
    let words: Vec<String> = words.chunks(2).map(<[&str]>::concat).collect();
    let mut findings = Vec::new();
    for (number, line) in text.lines().enumerate() {
        for word in &words {
            if names(line, word) {
                findings.push((number + 1, format!("{word} does not belong here")));
            }
        }
    }
    findings
}

fn dependencies(manifest: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut found = Vec::new();
    let mut is_inside = false;
    for (number, line) in manifest.lines().enumerate() {
        if line.starts_with('[') {
            is_inside = line == "[dependencies]";
        } else if is_inside && let Some((name, _)) = line.split_once(" =") {
            if !DEPENDENCIES.contains(&name) {
                findings.push((number + 1, format!("{name} is not in the list of dependencies")));
            }
            found.push(name);
        }
    }
    for name in DEPENDENCIES.iter().filter(|name| !found.contains(*name)) {
        findings.push((1, format!("{name} is listed as a dependency and is none")));
    }
    findings
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let Ok(entries) = fs::read_dir(folder) else { return found };
    for entry in entries {
        let path = entry.expect("the tree can be read").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the relative path and text of each file under `folder` with this suffix.
fn each(folder: &str, ending: &str) -> Vec<(String, String)> {
    let base = root().join(folder);
    let wanted = files(&base).into_iter().filter(|path| path.to_string_lossy().ends_with(ending));
    wanted
        .map(|path| {
            let name =
                path.strip_prefix(&base).expect("it is below").to_string_lossy().into_owned();
            (name, fs::read_to_string(&path).unwrap_or_default())
        })
        .collect()
}

fn assert_tidy(findings: &[(String, Finding)]) {
    let lines: Vec<String> =
        findings.iter().map(|(path, (line, what))| format!("{path}:{line}: {what}")).collect();
    assert!(lines.is_empty(), "\n{}", lines.join("\n"));
}

fn all(
    folder: &str,
    ending: &str,
    rule: impl Fn(&str, &str) -> Vec<Finding>,
) -> Vec<(String, Finding)> {
    let mut findings = Vec::new();
    for (path, text) in each(folder, ending) {
        let found = rule(&path, &text);
        findings.extend(found.into_iter().map(|finding| (format!("{folder}/{path}"), finding)));
    }
    findings
}

#[test]
fn words_stay_behind_their_fences() {
    assert_tidy(&all("src", ".rs", fences));
}

#[test]
fn files_are_reached_through_one_layer() {
    assert_tidy(&all("src", ".rs", file_access));
    let planted = "use std::fs::File;\nuse std::{fs, io};\na.exists()\nuse crate::os::fs;";
    assert_eq!(file_access("engine/x.rs", planted).len(), 3);
}

#[test]
fn files_are_documented_and_ascii() {
    for folder in ["src", "tests"] {
        assert_tidy(&all(folder, ".rs", |_, text| module_doc(text)));
        assert_tidy(&all(folder, ".rs", |_, text| ascii(text)));
    }
}

#[test]
fn unit_tests_stand_in_a_module_called_tests() {
    assert_tidy(&all("src", ".rs", unit_tests));
    assert_eq!(unit_tests("a/b_tests.rs", "#[test]\nmod tests {\n    #[test]").len(), 1);
}

#[test]
fn nothing_private_is_in_the_tree() {
    for (folder, ending) in [("src", ""), ("tests", ""), ("scripts", ""), (".cargo", ".toml")] {
        assert_tidy(&all(folder, ending, |_, text| private(text)));
    }
}

#[test]
fn dependencies_are_the_listed_ones() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let findings = dependencies(&manifest);
    let named: Vec<_> =
        findings.into_iter().map(|finding| ("Cargo.toml".to_owned(), finding)).collect();
    assert_tidy(&named);
}

#[test]
fn every_counter_is_counted_by_somebody() {
    for (table, prefix) in [("common/stats/table.rs", "Stat"), ("common/http/counters.rs", "Count")]
    {
        let texts = each("src", ".rs");
        let rows = texts.iter().find(|(path, _)| path == table).expect("the table is there");
        let start = format!("{prefix}::");
        let named = rows.1.match_indices(&start).map(|(at, _)| {
            let rest = &rows.1[at..];
            let end = rest[start.len()..].find(|c: char| !c.is_alphanumeric());
            &rest[..end.map_or(rest.len(), |end| start.len() + end)]
        });
        let listed = rows.1.lines().filter_map(|line| line.trim().split_once(" = \""));
        let listed: Vec<String> = listed.map(|(name, _)| format!("{start}{name}")).collect();
        let counters: Vec<&str> = named.chain(listed.iter().map(String::as_str)).collect();
        assert!(counters.len() > 10, "{table} has its rows");
        for counter in counters {
            let is_counted = texts.iter().any(|(path, text)| path != table && names(text, counter));
            assert!(is_counted, "nobody counts {counter}: delete its row in src/{table}");
        }
    }
}
