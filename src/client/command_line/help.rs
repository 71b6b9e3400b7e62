//! Lays out `quorlite --help`: a first screen for each kind of user, and then all commands grouped
//! by task, the options and the exit statuses.

use clap::Command;
use clap::builder::styling::Style;

use crate::client::failure::STATUSES;

/// A command with its arguments, and its purpose.
type Call = (&'static str, &'static str);

/// The first screen: a heading and the main calls, for files and for a server.
const FIRST_SCREEN: [(&str, &[Call]); 2] = [
    (
        "For SQLite files, without a server (see: quorlite help protect)",
        &[
            ("protect PATH URL", "Back up a file or a directory"),
            ("doctor -H ./PATH", "Check that it is protected"),
            ("history --from URL", "List the changes of a file"),
            ("revert 412 --from URL --into FILE", "Revert one of them"),
            ("restore --from URL -o FILE", "Restore a file"),
            ("restore --all --from URL -o DIR", "Restore a directory"),
        ],
    ),
    (
        "For a server (see: quorlite help start)",
        &[
            ("query SQL", "Read rows"),
            ("execute SQL", "Write rows"),
            ("backup FILE", "Back up the database once"),
            ("backups add URL", "Back it up continuously"),
            ("restore FILE", "Replace it with a backup"),
            ("revert last", "Revert your last write"),
            ("doctor", "Check that the data is safe"),
        ],
    ),
];

/// Each group's heading with its commands. `clap` itself can print only a single list.
const GROUPS: [(&str, &[&str]); 3] = [
    (
        "Common commands",
        &[
            "shell", "query", "execute", "tables", "import", "backup", "backups", "restore",
            "history", "revert", "status", "doctor",
        ],
    ),
    (
        "More commands for SQL, scripts and backups",
        &[
            "schema", "script", "sqlite3", "watch", "mirror", "protect", "lock", "locks", "verify",
            "diff", "undo", "prune", "keygen",
        ],
    ),
    (
        "Users, nodes and tools. The last three are variants of restore, backup and nodes",
        &[
            "users",
            "settings",
            "nodes",
            "ready",
            "ps",
            "kill",
            "snapshot",
            "scrub",
            "repair",
            "remove",
            "promote",
            "demote",
            "stepdown",
            "takeover",
            "rejoin",
            "hash-password",
            "bench",
            "completions",
            "man",
            "help",
            "boot",
            "dump",
            "leader",
        ],
    ),
];

/// The description of the command `help`, which `clap` adds only when it parses.
const HELP_ABOUT: &str = "Print this text and the manual's index, a command's help, or a page";

/// Sets the top-level help text. The help of individual commands keeps the layout of `clap`.
pub(crate) fn with_overview(program: Command) -> Command {
    let heading = program.get_styles().get_header();
    let template = format!(
        "{{about}}. {{usage-heading}} {{usage}}\n\n{}\
         {heading}Commands:{heading:#}\n{}\
         {heading}Options{heading:#} (or set the connection in QUORLITE_HOST, QUORLITE_USER and \
         ~/.config/quorlite/config):\n{{options}}\n{}",
        first_screen(program.get_name(), heading),
        command_list(&program, program.get_styles().get_literal()),
        statuses_and_manual(heading)
    );
    program.help_template(template)
}

fn first_screen(name: &str, style: &Style) -> String {
    let mut text = String::new();
    for (heading, calls) in FIRST_SCREEN {
        text += &format!("{style}{heading}{style:#}\n");
        for (call, purpose) in calls {
            text += &format!("  {name} {call:<35} {purpose}\n");
        }
        text.push('\n');
    }
    text
}

fn command_list(program: &Command, literal: &Style) -> String {
    let mut text = String::new();
    for (heading, names) in GROUPS {
        text += &format!(" {heading}\n");
        for name in names {
            let about = program.find_subcommand(name).and_then(Command::get_about);
            let about = about.map_or_else(|| HELP_ABOUT.to_owned(), ToString::to_string);
            text += &format!("  {literal}{name:<14}{literal:#} {about}\n");
        }
    }
    text
}

/// Formats the end of the help. It has no empty lines, because the whole help must fit on two
/// printed pages.
fn statuses_and_manual(heading: &Style) -> String {
    let statuses = STATUSES.map(|(status, meaning)| format!("  {:>2}  {meaning}\n", status as u8));
    format!(
        "{heading}Exit status:{heading:#}\n{}\
         {heading}Manual:{heading:#} quorlite help lists its pages, and quorlite help TOPIC prints \
         a page or explains a command",
        statuses.concat()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::command_line::arguments::definition;

    /// Extracts the examples from a command's help: the lines that mention `quorlite` and are indented
    /// or begin with `Example:`.
    fn examples(command: &Command) -> Vec<String> {
        let text = command.get_after_help().map_or_default(ToString::to_string);
        let text = text.replace("\\\n", "");
        let lines = text
            .lines()
            .filter_map(|line| line.strip_prefix("  ").or(line.strip_prefix("Example: ")));
        lines.filter(|line| line.contains("quorlite")).map(|line| line.trim().to_owned()).collect()
    }

    /// Splits the first command of a line into words, as a shell does.
    fn shell_words(line: &str) -> Vec<String> {
        let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
        for letter in line.chars() {
            match quote {
                Some(open) if letter == open => quote = None,
                None if "'\"".contains(letter) => quote = Some(letter),
                None if "|&<>)".contains(letter) => break,
                None if letter == ' ' => words.push(std::mem::take(&mut word)),
                Some(_) | None => word.push(letter),
            }
        }
        assert_eq!(quote, None, "{line}");
        words.push(word);
        words.retain(|word| !word.is_empty());
        words
    }

    /// The calls of `quorlite` in the examples of a command.
    fn calls(command: &Command) -> Vec<Vec<String>> {
        let mut calls = Vec::new();
        for line in examples(command) {
            calls.extend(line.match_indices("quorlite ").map(|(at, _)| shell_words(&line[at..])));
        }
        calls
    }

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let program = definition();
        let mut commands: Vec<&str> = program.get_subcommands().map(Command::get_name).collect();
        commands.push("help");
        let grouped = GROUPS.map(|(_, names)| names).concat();
        for command in &commands {
            assert_eq!(grouped.iter().filter(|name| *name == command).count(), 1, "{command}");
        }
        assert_eq!(grouped.len(), commands.len(), "a group names a command that does not exist");
    }

    #[test]
    fn the_calls_of_the_first_screen_parse() {
        for (call, _) in FIRST_SCREEN.iter().flat_map(|(_, calls)| calls.iter()) {
            let words = shell_words(&format!("quorlite {call}"));
            assert!(definition().try_get_matches_from(words).is_ok(), "{call}");
        }
    }

    #[test]
    fn the_examples_of_the_man_page_parse() {
        for (line, _) in crate::client::command_line::manual::EXAMPLES {
            let words = shell_words(&line[line.find("quorlite ").unwrap()..]);
            assert!(definition().try_get_matches_from(words).is_ok(), "{line}");
        }
    }

    #[test]
    fn every_command_has_an_example_and_all_examples_parse() {
        for command in definition().get_subcommands() {
            let mut has_example = false;
            for words in calls(command) {
                let parsed = definition().try_get_matches_from(&words);
                let parsed = parsed.unwrap_or_else(|error| panic!("{words:?}: {error}"));
                has_example |= parsed.subcommand_name() == Some(command.get_name());
            }
            assert!(has_example, "the help of {} has no example", command.get_name());
        }
    }
}
