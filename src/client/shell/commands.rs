//! The table of the shell's dot-commands, used for lookup, help and completion.

use std::io::Write as _;

use super::{Shell, ShellResult, files, node, options, statement, web};

/// A dot-command.
pub(super) struct DotCommand {
    /// In lower case, with its dot.
    pub(super) name: &'static str,
    /// The argument syntax in the help. `[a|b]` is a choice and capitals are placeholders.
    pub(super) pattern: &'static str,
    description: &'static str,
    /// Receives the trimmed argument.
    pub(super) run: fn(&mut Shell<'_>, &str) -> ShellResult,
}

/// The column where descriptions start in the help.
const DESCRIPTION_COLUMN: usize = 46;

/// All dot-commands, in alphabetical order.
#[rustfmt::skip]
pub(super) const COMMANDS: [DotCommand; 33] = [
    DotCommand { name: ".backup", pattern: "FILE", description: "Copy the database into FILE, as a SQLite file", run: files::backup },
    DotCommand { name: ".blobarray", pattern: "[on|off]", description: "Show BLOBs as arrays of numbers", run: options::blobarray },
    DotCommand { name: ".boot", pattern: "FILE", description: "Replace the database of a single node with the SQLite file FILE", run: files::boot },
    DotCommand { name: ".changes", pattern: "[on|off]", description: "Show the last insert ID after every write", run: options::changes },
    DotCommand { name: ".consistency", pattern: "[none|weak|linearizable|strong]", description: "Show or set how fresh reads must be", run: options::consistency },
    DotCommand { name: ".demote", pattern: "NODEID", description: "Make a voter a read replica", run: |shell, id| node::change_member(shell, "POST", "demote", id) },
    DotCommand { name: ".dump", pattern: "FILE [TABLE,...]", description: "Write the database, or some tables of it, into FILE as SQL text", run: files::dump },
    DotCommand { name: ".exit", pattern: "", description: "Leave", run: leave },
    DotCommand { name: ".expvar", pattern: "", description: "Show the node's counters", run: node::expvar },
    DotCommand { name: ".extensions", pattern: "", description: "List the SQLite extensions that the node has loaded", run: node::extensions },
    DotCommand { name: ".forcewrites", pattern: "[on|off]", description: "Send every statement as a write", run: options::forcewrites },
    DotCommand { name: ".help", pattern: "", description: "Show this text", run: help },
    DotCommand { name: ".indexes", pattern: "", description: "Show the CREATE statements of all indexes", run: statement::indexes },
    DotCommand { name: ".leader", pattern: "", description: "Show the leader of the cluster", run: node::leader },
    DotCommand { name: ".mode", pattern: "[column|csv|json|line]", description: "Show or set the format of rows (also: insert, jsonl, list, tsv)", run: options::mode },
    DotCommand { name: ".nodes", pattern: "[all]", description: "Show the voting nodes of the cluster, or all of them", run: node::nodes },
    DotCommand { name: ".output", pattern: "[FILE|stdout]", description: "Write rows into FILE, or to standard output again", run: options::output },
    DotCommand { name: ".promote", pattern: "NODEID", description: "Make a read replica a voter", run: |shell, id| node::change_member(shell, "POST", "promote", id) },
    DotCommand { name: ".quit", pattern: "", description: "Leave", run: leave },
    DotCommand { name: ".read", pattern: "FILE", description: "Run the statements and dot-commands of FILE", run: files::read },
    DotCommand { name: ".ready", pattern: "", description: "Tell whether the node is ready", run: node::ready },
    DotCommand { name: ".reap", pattern: "", description: "Have the node merge its stored snapshots now", run: node::reap },
    DotCommand { name: ".remove", pattern: "NODEID", description: "Remove a node from the cluster", run: |shell, id| node::change_member(shell, "DELETE", "remove", id) },
    DotCommand { name: ".restore", pattern: "FILE", description: "Load the SQLite file or the SQL text FILE", run: files::restore },
    DotCommand { name: ".schema", pattern: "", description: "Show the CREATE statements of everything", run: statement::schema },
    DotCommand { name: ".show", pattern: "", description: "Show the current settings", run: options::show },
    DotCommand { name: ".snapshot", pattern: "[N]", description: "Have the node take a snapshot, and keep N entries of its log", run: node::snapshot },
    DotCommand { name: ".status", pattern: "", description: "Show the node's status", run: node::status },
    DotCommand { name: ".stepdown", pattern: "[NODEID]", description: "Transfer leadership, to NODEID if given", run: node::stepdown },
    DotCommand { name: ".sysdump", pattern: "FILE", description: "Write the status of all nodes into FILE", run: node::sysdump },
    DotCommand { name: ".tables", pattern: "", description: "List the tables", run: statement::tables },
    DotCommand { name: ".timer", pattern: "[on|off]", description: "Show how long statements take", run: options::timer },
    DotCommand { name: ".web", pattern: "", description: "Open the node's console in a browser", run: web::open_console },
];

/// Splits a trimmed line into command and argument. `None` means SQL, even with a leading dot.
pub(super) fn find(line: &str) -> Option<(&'static DotCommand, &str)> {
    let (name, argument) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let is_bare = ["quit", "exit"].iter().any(|word| line.eq_ignore_ascii_case(word));
    let name = if is_bare { ".quit" } else { name };
    let matching = COMMANDS.iter().find(|command| command.name.eq_ignore_ascii_case(name))?;
    Some((matching, argument.trim()))
}

fn help(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    for DotCommand { name, pattern, description, .. } in &COMMANDS {
        let usage = format!("{name} {pattern}");
        writeln!(shell.session.output, "{usage:DESCRIPTION_COLUMN$}{description}")?;
    }
    Ok(())
}

fn leave(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    shell.front.is_over = true;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_in_any_case_and_only_whole() {
        let named = |line| find(line).map(|(command, argument)| (command.name, argument));
        assert_eq!(named(".BackUp  a b"), Some((".backup", "a b")));
        assert_eq!(named("QUIT"), Some((".quit", "")));
        assert_eq!(named("exit"), Some((".quit", "")));
        for line in ["", ".", ".tab", ".tables;", "quit now", "SELECT 1"] {
            assert_eq!(named(line), None, "{line}");
        }
    }

    #[test]
    fn the_help_is_in_order_and_fits() {
        assert!(COMMANDS.is_sorted_by_key(|command| command.name));
        for DotCommand { name, pattern, .. } in &COMMANDS {
            assert!(name.len() + 1 + pattern.len() < DESCRIPTION_COLUMN, "{name}");
        }
    }
}
