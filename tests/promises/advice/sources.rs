//! Finds every `quorlite` and `quorlited` command in the string literals of the source, and runs it
//! with the real program, which must accept its arguments. This catches messages that suggest a
//! misspelt or outdated command.
//!
//! The examples in the help text contain hosts and paths, so they are not run here. A unit test in
//! `client::help` parses them instead.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use regex_lite::Regex;

use super::message::commands;
use crate::client::program::Running;
use crate::promises::terminal::shell;
use crate::support::server::START_MAX;
use crate::support::{database, eventually};

/// Sample values for the placeholders that a user or the program fills in. Any other `{}`
/// becomes 1.
const SAMPLES: [(&str, &str); 14] = [
    ("--from {}", "--from URL"),
    ("--from FILE", "--from URL"),
    ("--from CONFIG", "--from URL"),
    ("--from TARGET", "--from URL"),
    ("add FILE", "add URL"),
    ("backups add {}", "backups add URL"),
    ("help {}", "help TOPIC"),
    ("users {}", "users token"),
    ("quorlited {}", "quorlited -version DIR"),
    ("URL", "\"file://$PWD/nas\""),
    ("ENTRY", "1"),
    ("TOPIC", "backups"),
    ("PERMS", "query"),
    ("{}", "1"),
];

/// Strings that begin with a program's name but are not commands: version lines, and a label for a
/// key.
const NO_COMMANDS: [&str; 3] =
    ["quorlited {VERSION}", "quorlited {} {} {} sqlite{}", "quorlite lan 1"];

fn source_files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| path.file_stem().unwrap() != "tests");
    let paths = paths.flat_map(|path| if path.is_dir() { source_files(&path) } else { vec![path] });
    paths
        .filter(|path| {
            path.extension().is_some_and(|extension| extension == "rs" || extension == "js")
        })
        .collect()
}

/// Returns the string literals that mention a program, each with whether it is the format string of
/// an `advice!` call.
fn literals(source: &str) -> Vec<(String, bool)> {
    let source = source.split("\nmod tests {").next().unwrap();
    let (mut found, mut at) = (Vec::new(), 0);
    let through = |from: usize, end: &str| from + source[from..].find(end).unwrap() + end.len();
    while at < source.len() {
        at = match &source.as_bytes()[at..] {
            [b'/', b'/', ..] => through(at, "\n"),
            [b'r', b'#', b'"', ..] => through(at + 3, "\"#"),
            [b'\'', b'"', b'\'', ..] => at + 3,
            [b'"', ..] => {
                let (text, length) = unescape(&source[at + 1..]);
                if text.contains("quorlite") {
                    found.push((text, source[..at].trim_end().ends_with("advice!(")));
                }
                at + 1 + length
            }
            _ => at + 1,
        };
    }
    found
}

/// Reads a literal after its opening quote. Also returns its length in the source.
fn unescape(source: &str) -> (String, usize) {
    let (mut text, mut letters) = (String::new(), source.char_indices().peekable());
    while let Some((at, letter)) = letters.next() {
        match letter {
            '"' => return (text, at + 1),
            '\\' => match letters.next().unwrap().1 {
                '\n' => while letters.next_if(|next| next.1 == ' ').is_some() {},
                'n' => text.push('\n'),
                other => text.push(other),
            },
            _ => text.push(letter),
        }
    }
    (text, source.len())
}

struct SourceCommand {
    file: PathBuf,
    line: String,
    is_advice: bool,
    /// Whether the sentence only mentions a command by name, as in "the rows that quorlite restore
    /// loads".
    is_name: bool,
}

fn commands_in_source() -> Vec<SourceCommand> {
    let imperative = Regex::new(r#"(?i)(\brun|:) ["`]?$"#).unwrap();
    let name = Regex::new(r"^quorlited?( [a-z][a-z0-9-]*)+$").unwrap();
    let mut found = Vec::new();
    for file in source_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src")) {
        let source = fs::read_to_string(&file).unwrap();
        let has_help = source.contains("after_help");
        for (text, is_advice) in literals(&source) {
            for (before, line) in commands(&text) {
                let start = before.rsplit('\n').next().unwrap();
                let is_example = has_help
                    && (start.starts_with("  ") || start.starts_with("Example"))
                    || file.ends_with("command_line/manual.rs");
                if !is_example && !line.contains('[') && !NO_COMMANDS.contains(&line) {
                    let is_name = name.is_match(line) && !imperative.is_match(before);
                    let (file, line) = (file.clone(), line.to_owned());
                    found.push(SourceCommand { file, line, is_advice, is_name });
                }
            }
        }
    }
    found
}

/// Runs a command in an empty directory, until it exits or connects to a node. Returns its message
/// if it fails with a usage error.
fn usage_error(line: &str) -> Option<String> {
    // Drop the address that the program would fill in. The settings file supplies a socket instead.
    let line = line.replace(" -H {}", "");
    assert!(!line.contains(" -H ") && !line.contains('/'), "{line} names a host or a path");
    let dir = tempfile::tempdir().unwrap();
    let [socket, settings, errors] =
        ["socket", "config", "errors"].map(|name| dir.path().join(name));
    let node = UnixListener::bind(&socket).unwrap();
    node.set_nonblocking(true).unwrap();
    fs::write(&settings, format!("--host={}", socket.display())).unwrap();
    database::create(&dir.path().join("FILE"), "CREATE TABLE t(v)");
    let line = SAMPLES.iter().fold(line, |line, (old, new)| line.replace(old, new));
    let mut command = shell(dir.path(), &format!("exec {line} <<END\nsome input\nEND"));
    command.env("QUORLITE_CONFIG", settings).stdout(Stdio::null());
    let mut program = Running(command.stderr(File::create(&errors).unwrap()).spawn().unwrap());
    let status = eventually(&line, START_MAX, || match node.accept() {
        Ok(_) => Some(None),
        Err(_) => program.0.try_wait().unwrap().map(|status| status.code()),
    });
    let stderr = fs::read_to_string(errors).unwrap();
    (status == Some(2) || stderr.starts_with("fatal: ")).then_some(stderr)
}

#[test]
fn a_command_with_a_variable_part_is_an_advice() {
    let plain = commands_in_source()
        .into_iter()
        .filter(|command| !command.is_advice && command.line.contains('{'));
    let plain: Vec<_> =
        plain.map(|command| format!("{}: {}", command.file.display(), command.line)).collect();
    assert!(plain.is_empty(), "a shell may split these values; use advice!: {plain:#?}");
}

#[test]
fn the_programs_accept_each_command() {
    let help = crate::support::server::run(&["-h"]).2;
    let (mut lines, mut wrong) = (BTreeMap::new(), Vec::new());
    for SourceCommand { file, line, is_name, .. } in commands_in_source() {
        // The server would treat an unknown single word as its data directory, so check the help
        // text instead of running the command.
        if line.strip_prefix("quorlited ").is_some_and(|rest| rest.chars().all(char::is_lowercase))
        {
            if !is_name || !help.contains(&format!("  {line} ")) {
                wrong.push(format!("{}: {line}", file.display()));
            }
        } else if is_name && !line.contains(" help") {
            lines.insert(line + " --help", file);
        } else {
            lines.insert(line, file);
        }
    }
    println!("{} different commands", lines.len());
    assert!(lines.contains_key("quorlite remove {}") && lines.contains_key("quorlite backups now"));
    for (line, file) in lines {
        wrong
            .extend(usage_error(&line).map(|error| format!("{}: {line}: {error}", file.display())));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn wrong_commands_are_noticed() {
    for line in [
        "quorlite restore --before --table",
        "quorlite users add NAME",
        "quorlite backups nwo --help",
        "quorlite help nothing",
        "quorlited rescue DIR",
        "quorlited frget DIR",
    ] {
        assert!(usage_error(line).is_some(), "{line}");
    }
}
