//! Renders the client's `man` page, which covers all commands and is generated from the same `clap`
//! definitions as the help texts. Also recognises `help TOPIC`.

use std::ffi::OsString;
use std::io::{self, Write as _};

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap_mangen::Man;

use super::arguments;
use crate::client::failure::STATUSES;
use crate::manual::{self, PACKED_PAGES};

/// The ENVIRONMENT section.
const ENVIRONMENT: [(&str, &str); 14] = [
    ("QUORLITE_HOST", "the node, as http://HOST:PORT or HOST:PORT, unless -H, -p or -s is given"),
    ("RQLITE_HOST", "the same, as http://HOST:PORT, where QUORLITE_HOST is not set"),
    ("QUORLITE_USER", "NAME:PASSWORD, unless -u is given"),
    ("QUORLITE_IDENTITY", "files of secret keys, separated by colons, unless --identity is given"),
    ("QUORLITE_CONFIG", "the file of options; empty for none"),
    ("QUORLITE_CALLER", "a name; revert last reverts the last command that ran with the same name"),
    ("QUORLITE_PLACEHOLDER", "for sqlite3: the files that stand for the cluster"),
    ("XDG_CONFIG_HOME, HOME", "where the user's own files are"),
    ("HTTP_PROXY, HTTPS_PROXY", "the proxy for each scheme; not used for this machine"),
    (
        "NO_PROXY",
        "hosts, domains and networks that are reached without a proxy, separated by commas",
    ),
    ("NO_COLOR", "set to anything: no colours"),
    (
        "QUORLITE_EXTENSIONS",
        "SQLite extensions for local files: libraries and directories, separated by commas",
    ),
    ("QUORLITE_HISTFILESIZE", "lines of the shell's history that are kept; 0 for none"),
    ("RQLITE_HISTFILESIZE", "the same, where QUORLITE_HISTFILESIZE is not set"),
];

/// The FILES section.
const FILES: [(&str, &str); 3] = [
    (
        "~/.config/quorlite/config",
        "connection options, one per line as on the command line (--host=db1, # comment); paths \
         are relative to this file; the command line and the environment take precedence; if it \
         sets --host, its user and password are sent only to the hosts that it names",
    ),
    ("/etc/quorlite/config", "the same for all users, where a user has none"),
    ("~/.quorlite_history", "the shell's history"),
];

/// The PASSWORDS section: who can see a password.
const PASSWORDS: [(&str, &str); 2] = [
    ("-u NAME:PASSWORD", "is visible in the machine's process list; --password-file is not"),
    (
        "Redirects",
        "a node may redirect a request to the leader, and the client then sends the user name and \
         password to that address, unencrypted if it uses http; an https request is never \
         redirected to http",
    ),
];

/// The EXAMPLES section.
pub(crate) const EXAMPLES: [(&str, &str); 4] = [
    ("quorlite query 'SELECT * FROM t WHERE id = ?' 7", "the rows as a table"),
    ("quorlite -H db1 -a db2:4001,db3:4001 ready --wait 1m", "wait until the cluster is up"),
    ("quorlite -u backup --password-file /etc/db.pw backup -o /var/backups/db.sqlite", "from cron"),
    ("source <(quorlite completions bash)", "completion in this shell"),
];

/// Returns the word after `help` if it is the name of a manual page, or is not a command.
pub(crate) fn topic<'a>(given: &'a [OsString], error: &clap::Error) -> Option<&'a str> {
    let [.., help, topic] = given else { return None };
    if help != "help" {
        return None;
    }
    let topic = topic.to_str()?;
    match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(unknown)) if unknown == topic => Some(topic),
        None if error.kind() == ErrorKind::DisplayHelp => manual::text(topic).map(|_| topic),
        _ => None,
    }
}

/// Renders the page as roff.
pub(crate) fn page() -> io::Result<Vec<u8>> {
    let definition = arguments::definition();
    let mut page = Vec::new();
    let man = Man::new(definition.clone().after_help(""));
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    writeln!(page, ".SH COMMANDS")?;
    for command in definition.get_subcommands() {
        render_command(command, &mut page)?;
    }
    let statuses = STATUSES.map(|(status, meaning)| ((status as u8).to_string(), meaning));
    let statuses = statuses.each_ref().map(|(status, meaning)| (status.as_str(), *meaning));
    for (title, entries) in [
        ("EXIT STATUS", statuses.as_slice()),
        ("ENVIRONMENT", &ENVIRONMENT),
        ("FILES", &FILES),
        ("PASSWORDS", &PASSWORDS),
        ("EXAMPLES", &EXAMPLES),
    ] {
        writeln!(page, ".SH {title}")?;
        for (name, meaning) in entries {
            writeln!(page, ".TP\n\\fB{}\\fR\n{}", escape(name), escape(meaning))?;
        }
    }
    writeln!(page, ".SH PAGES\nprinted by quorlite help TOPIC")?;
    for topic in PACKED_PAGES {
        writeln!(page, ".TP\n\\fB{}\\fR\n{}", topic.name, escape(topic.about))?;
    }
    Ok(page)
}

/// Renders a command and its own options, without the connection options.
fn render_command(command: &Command, page: &mut Vec<u8>) -> io::Result<()> {
    let name = format!("quorlite {}", command.get_name());
    let mut command = command.clone().bin_name(name).disable_help_flag(true);
    let usage = command.render_usage().to_string();
    let usage = usage.trim().strip_prefix("Usage: ").unwrap_or(&usage).to_owned();
    writeln!(page, ".SS {}", escape(&usage))?;
    if let Some(about) = command.get_about() {
        writeln!(page, "{}", escape(&about.to_string()))?;
    }
    let details = command.get_after_help().map(ToString::to_string);
    let mut options = Vec::new();
    Man::new(command.after_help("")).render_options_section(&mut options)?;
    for line in String::from_utf8_lossy(&options).lines().filter(|line| !line.starts_with(".SH")) {
        writeln!(page, "{line}")?;
    }
    if let Some(details) = details {
        writeln!(page, ".PP\n.nf\n{}\n.fi", escape(details.trim_end()))?;
    }
    Ok(())
}

/// Escapes text for roff.
fn escape(text: &str) -> String {
    let escaped = text.replace('\\', "\\e").replace('-', "\\-");
    let lines = escaped.lines().map(|line| {
        if line.starts_with(['.', '\'']) { format!("\\&{line}") } else { line.to_owned() }
    });
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roff_special_characters_are_escaped() {
        assert_eq!(escape("a -b \\c\n.d\n'e"), "a \\-b \\ec\n\\&.d\n\\&'e");
    }
}
