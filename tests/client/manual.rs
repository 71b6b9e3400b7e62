//! Checks the manual and README.md: both programs print the pages, links resolve, and examples
//! produce the output shown.
//!
//! In a `console` block, `$ ` starts a command, and the lines up to the next command are its full
//! output. The blocks of a page run in order in one directory, against one server that replaces
//! `localhost:4001`. `UPDATE_GOLDEN=1` writes the actual output into the pages.
//!
//! These are quick tests.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorlite::manual::{PAGES, find};
use regex_lite::Regex;

use crate::client::program::quorlite_alone;
use crate::support::programs::client_program;
use crate::support::server::{self, Server};
use crate::support::skipping::skip_if_missing;

const README_LINES_MAX: usize = 150;

/// Maximum width of text and tables, so that they fit any terminal.
const COLUMNS_MAX: usize = 80;

/// The date that the examples show in place of the real one.
const DAY: &str = "20261121";

/// The time that the examples show for a log entry in place of the real one.
const TIME: &str = "2026-11-21 10:42:00.000+00:00";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// README.md and the files of all pages.
fn files() -> Vec<PathBuf> {
    let pages = PAGES.iter().map(|page| root().join(format!("src/manual/{}.md", page.name)));
    [root().join("README.md")].into_iter().chain(pages).collect()
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).expect("the page can be read")
}

/// Returns the numbered lines outside code blocks.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    text.lines().enumerate().filter_map(move |(number, line)| {
        let is_fence = line.starts_with("```");
        is_code ^= is_fence;
        (!is_code && !is_fence).then_some((number + 1, line))
    })
}

#[test]
fn both_programs_list_and_print_every_page() {
    let home = tempfile::tempdir().unwrap();
    let client = |words: &[&str]| quorlite_alone(home.path(), words).run();
    let client_help = client(&["help"]).expect();
    let (code, server_help, err) = server::run(&["help"]);
    assert_eq!((code, err.as_str()), (Some(0), ""));
    assert!(server_help.contains("\n  -http-addr "), "the flags are there: {server_help}");
    for page in PAGES {
        let listed = format!("\n  {:<13} {}\n", page.name, page.about);
        assert!(
            client_help.contains(&listed) && server_help.contains(&listed),
            "{listed} is listed"
        );
        assert_eq!(client(&["help", page.name]).expect(), page.text);
        let printed = server::run(&["help", page.name]);
        assert_eq!(printed, (Some(0), page.text.to_owned(), String::new()));
    }
    client(&["help", "nonsense"]).fails(2, PAGES[0].about);
    client(&["nonsense", "help", "api"]).fails(2, "unrecognized subcommand 'nonsense'");
    for words in [&["help", "nonsense"][..], &["help", "api", "cluster"]] {
        let (code, out, err) = server::run(words);
        assert_eq!((code, out.as_str()), (Some(2), ""), "{words:?}: {err}");
    }
    let files = fs::read_dir(root().join("src/manual")).unwrap().map(|entry| entry.unwrap().path());
    let pages = files.filter(|file| file.extension().is_some_and(|ending| ending == "md"));
    assert_eq!(pages.count(), PAGES.len(), "a file is no page");
}

#[test]
fn links_lead_to_files_and_every_page_is_in_the_readme() {
    let mut linked = Vec::new();
    for file in files() {
        let text = read(&file);
        for (number, line) in prose(&text) {
            for link in line.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
                let target = file.parent().unwrap().join(link);
                assert!(target.is_file(), "{}:{number}: {link} is not there", file.display());
                if file.ends_with("README.md") {
                    linked.push(target);
                } else {
                    let page = link.strip_suffix(".md").and_then(find);
                    assert!(page.is_some(), "{}:{number}: {link} is no page", file.display());
                }
            }
        }
    }
    let unlinked: Vec<_> =
        files().into_iter().skip(1).filter(|file| !linked.contains(file)).collect();
    assert!(unlinked.is_empty(), "README.md does not name {unlinked:?}");
}

#[test]
fn each_mention_of_help_names_a_page_or_a_command() {
    // A string literal may continue on the next line, and so may a comment.
    let gap = r"(?:\s|\\\n|//[/!]?|#)+";
    let mention = Regex::new(&format!(r"(?:quorlited?{gap}help|`help){gap}([a-z][a-z0-9-]*)"));
    let (mention, mut topics) = (mention.unwrap(), BTreeMap::new());
    let mut paths = Vec::from(["README.md", "src", "scripts"].map(|name| root().join(name)));
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if let Ok(text) = fs::read_to_string(&path) {
            let names = mention.captures_iter(&text).map(|found| found[1].to_owned());
            topics.extend(names.map(|name| (name, path.clone())));
        }
    }
    // The help text says "quorlite help lists its pages".
    topics.remove("lists");
    assert!(topics.contains_key("cluster") && topics.contains_key("sqlite3"), "{topics:?}");
    let home = tempfile::tempdir().unwrap();
    topics.retain(|name, _| quorlite_alone(home.path(), &["help", name]).run().status != Some(0));
    assert!(topics.is_empty(), "these are neither pages nor commands: {topics:#?}");
}

#[test]
fn the_readme_is_short_and_pages_fit_a_terminal() {
    let readme = read(&root().join("README.md"));
    let lines = readme.lines().count();
    assert!(lines <= README_LINES_MAX, "README.md has {lines} lines of {README_LINES_MAX}");
    let checks = read(&root().join("scripts/check"));
    for command in ["cargo run -- data", "cargo test --locked"] {
        let is_there = readme.contains(&format!("\n```sh\n{command}\n```\n"));
        assert!(is_there, "README.md has {command} as a block of its own");
    }
    assert!(
        checks.contains("\n    cargo test --locked --no-fail-fast\n"),
        "it is what scripts/check runs"
    );
    for page in PAGES {
        for (number, line) in prose(page.text) {
            let columns = line.chars().count();
            assert!(columns <= COLUMNS_MAX, "{}.md:{number}: {columns} columns", page.name);
        }
    }
}

#[test]
fn the_page_of_the_api_has_every_endpoint_and_parameter() {
    let page = find("api").unwrap().text;
    let source = |name: &str| read(&root().join("src/api").join(name));
    let mut rows = Vec::new();
    for line in source("routes.rs").lines().filter_map(|line| line.trim().strip_prefix("route(")) {
        let method = line.split(',').next().unwrap().to_uppercase();
        let path = line.split('"').nth(1).unwrap();
        rows.push(format!("| `{method} {path}` "));
    }
    assert!(rows.len() > 20, "the table of routes is read: {rows:?}");
    let (routes, params) = (rows.len(), source("params.rs"));
    let (names, _) = params.split_once("\nfn decode(").unwrap();
    let arms =
        names.lines().map(str::trim).filter(|line| line.starts_with('"') && line.contains(" => "));
    rows.extend(arms.map(|arm| format!("| `{}", arm.split('"').nth(1).unwrap())));
    assert!(rows.len() > routes + 40, "the parameters are read: {rows:?}");
    for row in rows {
        let follows = |rest: &&str| row.ends_with(' ') || rest.starts_with(['`', '=']);
        assert!(page.split(&row).skip(1).any(|rest| follows(&rest)), "{row} is not in api.md");
    }
}

#[test]
fn examples_print_what_the_pages_show() {
    if skip_if_missing("curl") {
        return;
    }
    let mut differences = Vec::new();
    for file in files() {
        let text = read(&file);
        if !text.contains("\n```console\n") {
            continue;
        }
        let actual = replay(&text);
        if actual != text && std::env::var_os("UPDATE_GOLDEN").is_some() {
            fs::write(&file, &actual).unwrap();
        } else if actual != text {
            let line = actual.lines().zip(text.lines()).take_while(|(new, old)| new == old).count();
            let show = |text: &str| text.lines().nth(line).unwrap_or("the end").to_owned();
            let (path, expected, actual) = (file.display(), show(&text), show(&actual));
            differences.push(format!("{path}:{}:\n  {expected}\n  {actual}", line + 1));
        }
    }
    assert!(differences.is_empty(), "expected, and found:\n{}", differences.join("\n"));
}

#[test]
fn code_blocks_are_valid_in_their_language() {
    for file in files() {
        let text = read(&file);
        for block in text.split("\n```").skip(1).step_by(2) {
            let (language, code) = block.split_once('\n').expect("a block has lines");
            let is_right = match language {
                "json" => serde_json::from_str::<serde_json::Value>(code).is_ok(),
                "sh" => Command::new("bash").args(["-n", "-c", code]).status().unwrap().success(),
                // `scripts/testing/check-applications` runs the programs of that page.
                "js" | "python" => file.ends_with("applications.md"),
                _ => ["console", "crontab", "text"].contains(&language),
            };
            assert!(is_right, "{}: this is no {language}:\n{code}", file.display());
        }
    }
}

/// Runs the examples of a page and returns the page with their actual output.
fn replay(text: &str) -> String {
    let server = Server::fresh();
    let mut page = String::new();
    let mut is_example = false;
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        page.push_str(line);
        page.push('\n');
        if line.starts_with("```") {
            is_example = line == "```console";
        }
        let Some(typed) = line.strip_prefix("$ ").filter(|_| is_example) else { continue };
        let mut typed = typed.to_owned();
        while is_open(&typed) {
            let more = lines.next().expect("the command ends");
            typed.push('\n');
            typed.push_str(more);
            page.push_str(more);
            page.push('\n');
        }
        let is_output = |line: &&str| !line.starts_with("$ ") && !line.starts_with("```");
        while lines.next_if(is_output).is_some() {}
        page.push_str(&run(&server, &typed));
        if lines.peek().is_some_and(|next| next.starts_with("$ ")) {
            page.push('\n');
        }
    }
    page
}

/// Whether a command continues on the next line (open quote, backslash or here-document).
fn is_open(typed: &str) -> bool {
    let is_quoted = typed.matches('\'').count() % 2 == 1;
    let has_document = typed.contains("<< END") || typed.contains("<< 'END'");
    is_quoted || typed.ends_with('\\') || (has_document && !typed.ends_with("\nEND"))
}

/// Runs a command. Returns its output with the date and address replaced by those in the manual.
pub(super) fn run(server: &Server, typed: &str) -> String {
    let dir = Path::new(client_program()).parent().expect("it is in a folder").display();
    let path = std::env::var("PATH").expect("there is a PATH");
    let address = server.http().to_string();
    let mut typed = typed.replace("localhost:4001", &address);
    if let Some(day) = day_of_backup(server.temp_dir()) {
        typed = typed.replace(DAY, &day);
    }
    let mut command = Command::new("sh");
    command.env_clear().env("PATH", format!("{dir}:{path}")).env("QUORLITE_HOST", &address);
    command.args(["-c", &format!("exec 2>&1\n{typed}")]).env("HOME", server.temp_dir());
    let ran = command.current_dir(server.temp_dir()).stdin(Stdio::null()).output();
    let mut printed = String::from_utf8(ran.expect("the shell starts").stdout).expect("it is text");
    if let Some(day) = day_of_backup(server.temp_dir()) {
        printed = printed.replace(&day, DAY);
    }
    // The client adds connection options to a suggested command only for a non-default node. The
    // manual assumes the default one.
    printed = printed.replace(&format!(" -H 127.0.0.1 -p {} -s http", server.http().port()), "");
    printed = printed.replace(&address, "127.0.0.1:4001");
    let mut normalised = String::new();
    for line in printed.lines() {
        if let Some((start, time)) = line.rsplit_once(" of ")
            && time.parse::<jiff::Timestamp>().is_ok()
        {
            normalised.push_str(&format!("{start} of {TIME}\n"));
            continue;
        }
        // Normalize the duration at the end of the line, which varies between runs.
        let is_timed = |marker: &&&str| line.contains(**marker);
        let marker = ["verified, ", " bytes in "].iter().find(is_timed);
        let start = marker.and_then(|marker| Some((line.split_once(marker)?.0, marker)));
        match start {
            Some((start, marker)) => normalised.push_str(&format!("{start}{marker}1ms\n")),
            None => normalised.push_str(&format!("{line}\n")),
        }
    }
    normalised
}

/// Returns the date in the name of a backup that an example has made, if any.
fn day_of_backup(dir: &Path) -> Option<String> {
    let names =
        fs::read_dir(dir).ok()?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    names.filter_map(|name| Some(name.strip_prefix("app-")?.strip_suffix(".db")?.to_owned())).next()
}
