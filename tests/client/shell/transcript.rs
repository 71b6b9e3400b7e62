//! Runs golden files of piped shell sessions with `--keep-going`, and compares the output byte for
//! byte.
//!
//! Leading `#` lines describe the test, and the shell's banner follows them. A line that starts
//! with `> ` is input, and the lines up to the next input are its output. `> ^D` ends the input.
//! `normalise` replaces values that vary between runs with placeholders. `UPDATE_GOLDEN=1` writes
//! the actual output into the files.

use std::fs;
use std::path::Path;

use crate::client::program::quorlite;
use crate::support::server::Server;

/// The end of the input.
const END: &str = "^D";

/// The text before and after each number that varies between runs.
const VOLATILE: [(&str, &str); 6] = [
    ("Run Time: ", " seconds"),
    ("affected (", " sec)"),
    ("  time: ", "\n"),
    ("  time_s: ", "\n"),
    ("snapshots reaped: ", ","),
    ("WALs checkpointed: ", "\n"),
];

/// Runs a transcript on a fresh server, in a directory with `files`. Returns the difference, if
/// any.
pub(crate) fn check(path: &Path, files: &[(&str, &str)]) -> Option<String> {
    let text = fs::read_to_string(path).expect("the transcript can be read");
    let description: String = text.lines().take_while(|line| line.starts_with('#')).collect();
    let inputs: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("> ")).collect();
    let server = Server::fresh();
    for (name, content) in files {
        fs::write(server.temp_dir().join(name), content).expect("a file can be written");
    }
    let lines = inputs.iter().filter(|line| **line != END).map(|line| format!("{line}\n"));
    let ran = quorlite(&server, &["--keep-going"]).input(lines.collect::<String>()).run();
    let has_error = ran.stdout.contains("Error: ") || ran.stdout.contains("ERR! ");
    assert_eq!(ran.status != Some(0), has_error, "{ran:?}");
    let output = normalise(&ran.stdout, &server);
    let mut parts = output.split("{http}> ");
    let mut actual = format!("{description}\n{}", parts.next().unwrap_or_default());
    let mut remaining_inputs = inputs.iter();
    for part in parts {
        let input = remaining_inputs.next().unwrap_or(&"<a prompt too many>");
        actual.push_str(&format!("> {input}\n{part}"));
    }
    actual.extend(remaining_inputs.map(|input| format!("> {input}\n<never asked for>\n")));
    if actual == text {
        return None;
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(path, actual).expect("the transcript can be written");
        return None;
    }
    Some(difference(path, &text, &actual))
}

fn difference(path: &Path, expected: &str, actual: &str) -> String {
    let mut input = "";
    for (number, (old, new)) in expected.lines().zip(actual.lines()).enumerate() {
        if old.starts_with("> ") {
            input = old;
        }
        if old != new {
            let at = format!("{}:{}", path.display(), number + 1);
            return format!("{at}: {input}\n  expected {old}\n  found    {new}");
        }
    }
    format!("{}: longer or shorter than expected, found:\n{actual}", path.display())
}

fn normalise(text: &str, server: &Server) -> String {
    let text = text.replace(&server.http().to_string(), "{http}");
    let mut text = text.replace(&server.raft().to_string(), "{raft}");
    for (before, after) in VOLATILE {
        let mut parts = text.split(before);
        let mut rest = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let kept = part.find(after).map_or(part, |end| &part[end..]);
            rest.push_str(&format!("{before}T{kept}"));
        }
        text = rest;
    }
    text
}
