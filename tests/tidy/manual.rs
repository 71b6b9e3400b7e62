//! Keeps the manual short, older releases on the pages `upgrading` and `releases`, and the words of
//! replication out of the guide `protect`.

use std::fs;

use super::{Finding, all, assert_tidy, root};

const PAGES_MAX: usize = 22;

/// The words of all pages, as `wc -w` counts them.
const WORDS_MAX: usize = 33_000;

/// The pages that may speak of older releases.
const WITH_RELEASES: [&str; 2] = ["upgrading.md", "releases.md"];

/// Words that speak of older releases without a number.
const PHRASES: [&str; 5] =
    ["old release", "older release", "earlier release", "previous release", "older server"];

/// Finds the lines that name a release before the present one.
fn old_releases(path: &str, text: &str) -> Vec<Finding> {
    if WITH_RELEASES.contains(&path) {
        return Vec::new();
    }
    let present: u32 = env!("CARGO_PKG_VERSION_MINOR").parse().expect("it is a number");
    let older: Vec<String> = (1..present).map(|minor| format!("0.{minor}.0")).collect();
    let is_old = |line: &str| {
        let mut numbers = line.split(|letter: char| !letter.is_ascii_digit() && letter != '.');
        numbers.any(|number| older.iter().any(|old| old == number.trim_end_matches('.')))
            || PHRASES.iter().any(|phrase| line.to_lowercase().contains(phrase))
    };
    let lines = text.lines().enumerate().filter(|(_, line)| is_old(line));
    lines.map(|(number, _)| (number + 1, "older releases go to releases.md".to_owned())).collect()
}

#[test]
fn only_two_pages_speak_of_older_releases() {
    let planted = "A node before 0.3.0.\nOlder releases fail.\n10.0.3.0 or 0.10.0 or 9.2.1\n";
    let lines: Vec<_> = old_releases("api.md", planted).iter().map(|(line, _)| *line).collect();
    assert_eq!(lines, [1, 2]);
    assert_tidy(&all("src/manual", ".md", old_releases));
}

#[test]
fn the_manual_is_short() {
    let files = fs::read_dir(root().join("src/manual")).unwrap().map(|entry| entry.unwrap().path());
    let pages = files.filter(|file| file.extension().is_some_and(|ending| ending == "md"));
    let counts: Vec<usize> =
        pages.map(|page| fs::read_to_string(page).unwrap().split_whitespace().count()).collect();
    let words: usize = counts.iter().sum();
    assert!(counts.len() <= PAGES_MAX, "{} pages of {PAGES_MAX}", counts.len());
    assert!(words <= WORDS_MAX, "{words} words of {WORDS_MAX}");
}

#[test]
fn the_guide_to_protect_needs_no_words_of_replication() {
    let page = fs::read_to_string(root().join("src/manual/protect.md")).unwrap().to_lowercase();
    for word in ["cluster", "leader", "raft", "node", "voter"] {
        assert!(!page.contains(word), "protect.md has the word {word}");
    }
}
