//! Help, the manual, completions, and usage errors.

use std::process::{Command, Stdio};

use crate::client::fake::{Fake, reply};
use crate::client::program::{command, quorlite};
use crate::support::server::{Server, free_port};

use super::run;
use crate::support::programs::client_program;

const COMMANDS: [&str; 31] = [
    "query",
    "watch",
    "execute",
    "script",
    "schema",
    "tables",
    "import",
    "history",
    "backup",
    "dump",
    "restore",
    "boot",
    "undo",
    "diff",
    "status",
    "nodes",
    "ready",
    "leader",
    "remove",
    "promote",
    "demote",
    "stepdown",
    "snapshot",
    "scrub",
    "repair",
    "hash-password",
    "keygen",
    "bench",
    "shell",
    "completions",
    "man",
];

#[test]
fn help_lists_commands_options_and_statuses() {
    let home = tempfile::tempdir().unwrap();
    let help = run(home.path(), &["--help"], &[]).expect();
    let expected = COMMANDS.iter().map(|command| format!("\n  {command} "));
    let statuses = (0..=10).map(|status| format!("\n  {status:>2}  "));
    let options = ["-H, --host", "    --password-file", "-t, --http-timeout", "--batch"];
    for text in expected.chain(statuses).chain(options.map(str::to_owned)) {
        assert!(help.contains(&text), "{text} in {help}");
    }
    assert!(help.lines().count() <= 122, "two printed pages at most");
    for command in COMMANDS {
        let command_help = run(home.path(), &[command, "-h"], &[]).expect();
        assert!(command_help.contains(&format!("Usage: quorlite {command}")), "{command_help}");
        assert!(command_help.contains("--password-file"), "{command_help}");
    }
    run(home.path(), &["-v", "keygen"], &[]).fails(2, "nothing was run");
    let version = run(home.path(), &["-v"], &[]).expect();
    let (number, commit) = (env!("CARGO_PKG_VERSION"), env!("QUORLITE_COMMIT"));
    assert_eq!(version, format!("quorlite {number} (commit {commit})\n"));
}

#[test]
fn the_first_screen_has_the_commands_for_files_and_for_a_server() {
    let home = tempfile::tempdir().unwrap();
    let help = run(home.path(), &["--help"], &[]).expect();
    let screen = help.lines().take(24).collect::<Vec<_>>().join("\n");
    let (files, server) = screen.split_once("\nFor a server").unwrap();
    assert!(files.contains("quorlite protect ") && files.contains("quorlite restore "), "{files}");
    assert!(server.contains("quorlite query ") && server.contains("quorlite backup "), "{server}");
}

#[test]
fn commands_are_grouped_and_all_have_a_manual_and_completions() {
    let home = tempfile::tempdir().unwrap();
    let help = run(home.path(), &["--help"], &[]).expect();
    let (_, rest) = help.split_once("\nCommands:\n").unwrap();
    let (list, _) = rest.split_once("\nOptions").unwrap();
    assert!(list.starts_with(" Common commands\n  shell "), "{list}");
    assert!(list.lines().nth(13).unwrap().starts_with(" More "), "a dozen come first: {list}");
    let listed: Vec<&str> =
        list.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next()).collect();
    assert!(COMMANDS.iter().all(|command| listed.contains(command)), "{list}");
    let page = run(home.path(), &["man"], &[]).expect().replace("\\-", "-");
    let completions = complete(&[""], &[]);
    for command in listed.into_iter().filter(|command| *command != "help") {
        assert!(page.contains(&format!("\n.SS quorlite {command}")), "{command} in {page}");
        assert!(completions.iter().any(|word| word == command), "{command} in {completions:?}");
    }
}

#[test]
fn a_word_that_looks_like_a_command_is_not_taken_for_a_path() {
    let home = tempfile::tempdir().unwrap();
    run(home.path(), &["backup", "list"], &[]).fails(2, "write ./list");
    let mut server = Command::new(crate::support::programs::server_program());
    let output = server.arg("version").current_dir(home.path()).output().unwrap();
    assert!(output.status.code() == Some(2) && !home.path().join("version").exists(), "{output:?}");
}

#[test]
fn help_is_a_command_too() {
    let home = tempfile::tempdir().unwrap();
    let same = |words: &[&str], option: &[&str]| {
        let help = run(home.path(), words, &[]).expect();
        assert_eq!(help, run(home.path(), option, &[]).expect());
    };
    let with_index = run(home.path(), &["--help"], &[]).expect() + &quorlite::manual::topics();
    assert_eq!(run(home.path(), &["help"], &[]).expect(), with_index);
    same(&["help", "backup"], &["backup", "--help"]);
    same(&["help", "backups", "add"], &["backups", "--help"]);
}

#[test]
fn the_man_page_covers_all_commands_and_sections() {
    let home = tempfile::tempdir().unwrap();
    let page = run(home.path(), &["man"], &[]).expect();
    for command in COMMANDS {
        let shown = command.replace('-', "\\-");
        assert!(page.contains(&format!("\n.SS quorlite {shown}")), "{command} in {page}");
    }
    for text in [
        "\n.TH quorlite 1",
        "\n.SH EXIT STATUS",
        "\n.SH ENVIRONMENT",
        "\n.SH FILES",
        "\\fB10\\fR",
        "\\fBRQLITE_HOST\\fR",
        "\\fBQUORLITE_HISTFILESIZE\\fR",
        "~/.quorlite_history",
        "\\-\\-trailing\\-logs",
        "/etc/quorlite/config",
    ] {
        assert!(page.contains(text), "{text} in {page}");
    }
}

#[test]
fn unwritable_stdout_is_a_failure() {
    let home = tempfile::tempdir().unwrap();
    for line in [&["--help"][..], &["-v"], &["backup", "-h"], &["man"], &["completions", "bash"]] {
        let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
        let output = command(home.path()).args(line).stdout(full).output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(8), "{line:?}: {text}");
        assert!(text.contains("cannot write the output: No space left"), "{line:?}: {text}");
    }
}

/// Returns bash's completions for the last of `words`.
fn complete(words: &[&str], files: &[&str]) -> Vec<String> {
    let home = tempfile::tempdir().expect("a folder can be made");
    for name in files {
        std::fs::write(home.path().join(name), "").expect("the file is written");
    }
    // `compopt` fails outside a real completion, so it is stubbed.
    let script = "compopt() { :; }; source <(\"$1\" completions bash); shift\n\
         COMP_WORDS=(\"$@\"); COMP_CWORD=$(($# - 1)); COMPREPLY=()\n\
         _quorlite quorlite \"${COMP_WORDS[COMP_CWORD]}\" \"${COMP_WORDS[COMP_CWORD-1]}\"\n\
         printf '%s\\n' \"${COMPREPLY[@]}\"";
    let mut command = Command::new("bash");
    command.args(["--norc", "-c", script, "bash", client_program(), "quorlite"]).args(words);
    command.stdin(Stdio::null()).current_dir(home.path()).env_clear();
    command.env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", home.path());
    let output = command.output().expect("bash runs");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "", "{words:?}");
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

#[test]
fn bash_completes_commands_options_values_and_files() {
    for (words, expected) in [
        (&["st"][..], &["status", "stepdown"][..]),
        (&["-q", "sn"], &["snapshot"]),
        (&["ready", "--w"], &["--wait"]),
        (&["--pass"], &["--password-file"]),
        (&["ready", "--http"], &["--http-timeout"]),
        (&["--scheme", "h"], &["http", "https"]),
        (&["-s", "https"], &["https"]),
        (&["nodes", "--format", "t"], &["table"]),
        (&["completions", "z"], &["zsh"]),
        (&["--ca-cert", "ca"], &["ca.pem"]),
        (&["--password-file", "pass"], &["password"]),
    ] {
        assert_eq!(complete(words, &["ca.pem", "password"]), expected, "{words:?}");
    }
    let all = complete(&[""], &[]);
    for command in COMMANDS {
        assert!(all.iter().any(|word| word == command), "{command} in {all:?}");
    }
}

#[test]
fn the_other_shells_have_completions_too() {
    let home = tempfile::tempdir().unwrap();
    for shell in ["elvish", "fish", "powershell", "zsh"] {
        let text = run(home.path(), &["completions", shell], &[]).expect();
        assert!(text.contains("stepdown") && text.contains("trailing-logs"), "{shell}");
    }
    run(home.path(), &["completions", "ksh"], &[]).fails(2, "invalid value 'ksh'");
}

#[test]
fn usage_errors_exit_with_status_2() {
    let home = tempfile::tempdir().unwrap();
    for (line, complaint) in [
        ("dance", "unrecognized subcommand 'dance'"),
        ("--bad", "unexpected argument '--bad'"),
        ("query --stored", "remove it, because every format prints the stored values"),
        ("--batch leader", "--batch applies only to the shell"),
        ("leader now", "unexpected argument 'now'"),
        ("remove", "<NODE_ID>"),
        ("bench a b", "unexpected argument 'b'"),
        ("bench --bad", "unexpected argument '--bad'"),
        ("bench --seconds", "a value is required for '--seconds <N>'"),
        ("bench --seconds 0", "not a number from 0.1 to 3600"),
        ("bench --json=1 a", "unexpected value '1'"),
        ("bench a --workload insert,flood", "flood"),
        ("bench a --clients 1,x", "invalid value 'x'"),
        ("bench a --clients 5000", "5000 is not in 1..=4096"),
        ("bench a --size 1P", "not a number of bytes"),
        ("bench a --customers 0", "0 is not in 1..=100000000"),
        ("bench https://a", "a benchmark connects by http:// only"),
        ("-s https bench", "a benchmark connects by http:// only"),
        ("-P /a bench", "without a prefix"),
    ] {
        let words: Vec<&str> = line.split_whitespace().collect();
        let ran = run(home.path(), &words, &[]);
        ran.fails(2, complaint);
        assert!(ran.stderr.starts_with("quorlite: "), "{}", ran.stderr);
    }
    let dead = free_port();
    let url = format!("http://127.0.0.1:{dead}");
    for words in [&["bench", &url, "--seconds", "1"][..], &["-p", &dead.to_string(), "bench"]] {
        run(home.path(), words, &[]).fails(3, &format!("cannot connect to 127.0.0.1:{dead}: "));
    }
}

#[test]
fn a_benchmark_that_fails_has_the_status_of_its_cause() {
    let home = tempfile::tempdir().unwrap();
    let done =
        |body: &[u8]| reply("200 OK", &[("Content-Length", body.len().to_string().as_str())], body);
    let refusing = || reply("401 Unauthorized", &[("Content-Length", "0")], b"");
    for (workload, status, answers) in [
        ("insert", 5, [refusing(), refusing(), refusing()]),
        ("insert", 3, [Vec::new(), Vec::new(), Vec::new()]),
        ("load", 6, [done(b"{}"), done(b"copy"), Vec::new()]),
    ] {
        let fake = Fake::start(move |head| match head {
            head if head.contains("/db/load") => answers[2].clone(),
            head if head.contains("/db/backup") => answers[1].clone(),
            _ => answers[0].clone(),
        });
        let url = format!("http://{}", fake.address);
        let mut arguments = vec!["bench", &url, "--workload", workload, "--seconds", "0.1"];
        if workload.starts_with("backup") || workload == "load" {
            arguments.extend(["--size", "1"]);
        }
        let temporary = home.path().to_str().unwrap();
        let ran = run(home.path(), &arguments, &[("TMPDIR", temporary)]);
        assert_eq!(ran.status, Some(status), "{workload}: {ran:?}");
        assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 0, "a copy is left");
    }
}

#[test]
fn a_benchmark_measures_the_server_of_its_url_or_of_the_connection() {
    let server = Server::fresh();
    let line = ["--workload", "insert,point-none", "--clients", "2", "--seconds", "0.1", "--json"];
    let url = format!("http://{}", server.http());
    let by_options = quorlite(&server, &[&["bench"], &line[..]].concat()).run().expect();
    let by_url = run(server.temp_dir(), &[&["bench", &url], &line[..]].concat(), &[]).expect();
    for text in [by_options, by_url] {
        let report: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(report["server"], server.http().to_string(), "{report}");
        assert!(text.contains("point-none"), "{text}");
    }
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 0, "its table is gone");
}

/// This is a quick test.
#[test]
fn the_startup_log_and_a_benchmark_report_an_unoptimised_server() {
    const NOTICE: &str = "server is an unoptimised build";
    let server = Server::fresh();
    let is_unoptimised = server.get("/status?key=runtime.optimised").json() == false;
    if std::env::var_os("TEST_PROGRAMS").is_none() {
        assert_eq!(is_unoptimised, env!("QUORLITE_OPT_LEVEL") == "0");
    }
    assert_eq!(server.log().matches(NOTICE).count(), usize::from(is_unoptimised));
    let arguments = ["bench", "--workload", "insert", "--clients", "1", "--seconds", "0.1"];
    let output = quorlite(&server, &arguments).run();
    assert_eq!(output.stderr.contains(NOTICE), is_unoptimised, "{output:?}");
    assert!(!output.stdout.contains(NOTICE), "{output:?}");
}
