//! Runs golden files that list shell commands and their full output.
//!
//! `$ ` starts an `sh` command and `> ` continues it. In a command, `quorlite` connects to a server
//! started for this file. Standard output follows, then standard error with the prefix `2> `, then
//! the exit status as in `[3]`. A trailing `\c` marks a missing newline. `# ` starts a comment, and
//! the first comment describes the test. `UPDATE_GOLDEN=1` writes the actual output into the files.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::support::programs::client_program;
use crate::support::server::Server;

/// Runs a transcript on a fresh server. Returns the difference, if any.
pub(crate) fn check(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).expect("the transcript can be read");
    let server = Server::fresh();
    let mut blocks = Vec::new();
    for block in commands(&text) {
        match block {
            Block::Comment(line) => blocks.push(line),
            Block::Command(lines) => blocks.push(format!("{lines}\n{}", run(&server, &lines))),
        }
    }
    let actual = blocks.join("\n") + "\n";
    if actual == text {
        return None;
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(path, actual).expect("the transcript can be written");
        return None;
    }
    let line = actual.lines().zip(text.lines()).take_while(|(new, old)| new == old).count();
    let show = |text: &str| text.lines().nth(line).unwrap_or("the end").to_owned();
    let (path, number) = (path.display(), line + 1);
    Some(format!("{path}:{number}:\n  expected {}\n  found    {}", show(&text), show(&actual)))
}

enum Block {
    Comment(String),
    /// A command, including its `$ ` and `> ` prefixes.
    Command(String),
}

fn commands(text: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    // Inside a command's output, a `#` line is output and not a comment.
    let mut is_output = false;
    for line in text.lines() {
        if line.starts_with("$ ") {
            blocks.push(Block::Command(line.to_owned()));
            is_output = false;
        } else if line.starts_with("> ") && !is_output {
            let Some(Block::Command(lines)) = blocks.last_mut() else { panic!("stray {line}") };
            lines.push('\n');
            lines.push_str(line);
        } else if line.starts_with("# ") {
            blocks.push(Block::Comment(line.to_owned()));
            is_output = false;
        } else {
            is_output = true;
        }
    }
    blocks
}

/// Runs a command and returns its output followed by an empty line.
fn run(server: &Server, lines: &str) -> String {
    let typed: Vec<&str> = lines.lines().map(|line| &line[2..]).collect();
    let mut command = Command::new("sh");
    let dir = Path::new(client_program()).parent().expect("it is in a folder").display();
    let path = std::env::var("PATH").expect("there is a PATH");
    command.env_clear().env("PATH", format!("{dir}:{path}"));
    command.env("HOME", server.temp_dir()).env("QUORLITE_HOST", server.http().to_string());
    command.args(["-c", &typed.join("\n")]).current_dir(server.temp_dir()).stdin(Stdio::null());
    let ran = command.output().expect("the shell starts");
    let mut printed = String::from_utf8_lossy(&ran.stdout).into_owned();
    if !printed.is_empty() && !printed.ends_with('\n') {
        printed.push_str("\\c\n");
    }
    for line in String::from_utf8_lossy(&ran.stderr).lines() {
        printed.push_str(&format!("2> {line}\n"));
    }
    match ran.status.code() {
        Some(0) => {}
        Some(status) => printed.push_str(&format!("[{status}]\n")),
        None => printed.push_str("[killed]\n"),
    }
    printed
}
