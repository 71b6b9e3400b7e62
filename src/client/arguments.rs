//! Defines the client's commands and their shared options, and parses the command line.
//!
//! `clap` derives parsing, help, completions and the manual from these definitions. Each command
//! defines its own options in its module. A new command needs an example, and must be added to a
//! group in `client::help`.

use std::ffi::OsString;
use std::path::Path;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use super::history::HistoryCommand;
use super::secrets::{HashPassword, Keygen};
use super::settings::SettingsCommand;
use super::users::UsersCommand;
use super::values::{NUMBER_MARKER, PARAMETERS};
use super::{
    backup, backups, bench, connection, diff, help, lock, mirror, node, restore, revert, sql,
};

const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("QUORLITE_COMMIT"), ")");

/// Talks to a quorlited (or rqlited) node.
#[derive(Debug, Parser)]
#[command(name = "quorlite", version = VERSION, disable_version_flag = true)]
#[command(args_override_self = true)]
pub(super) struct Arguments {
    /// Print no messages except errors and warnings
    #[arg(short, long, global = true, display_order = 900)]
    pub(super) quiet: bool,
    /// Without a command: run the input in one session, with an exit status and no prompts
    #[arg(long)]
    pub(super) batch: bool,
    /// Print the version
    #[arg(short, long, action = clap::ArgAction::Version)]
    version: Option<bool>,
    #[command(flatten)]
    pub(super) connection: connection::ConnectionArguments,
    #[command(subcommand)]
    pub(super) command: Option<Command>,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run SQL that reads, and print its rows
    Query(sql::QueryCommand),
    /// Print the rows of a query whenever they change, or wait for a condition
    Watch(sql::WatchCommand),
    /// Run SQL that writes, and print what it changed
    Execute(sql::ExecuteCommand),
    /// Run the statements of a file, one after the other
    Script(sql::ScriptCommand),
    /// Take the command line of sqlite3, so that its scripts run on the cluster
    Sqlite3(sql::Sqlite3Command),
    /// Run a command while no other box runs one under the same name
    Lock(lock::LockCommand),
    /// List who holds each lock
    Locks(lock::list::LocksCommand),
    /// Keep a plain SQLite file up to date, for programs on this box
    Mirror(mirror::MirrorCommand),
    /// Print the CREATE statements of all tables, indexes, views and triggers
    #[command(after_help = "Example: quorlite schema users")]
    Schema(sql::SchemaCommand),
    /// Print the names of all tables; its --help shows how to get their sizes
    Tables(sql::TablesCommand),
    /// Insert the rows of a CSV or JSON file into a table
    Import(sql::ImportCommand),
    /// List the statements that changed the database
    History(HistoryCommand),
    /// Copy the live database into a file and verify the copy
    Backup(backup::BackupCommand),
    /// Write the database as SQL text
    Dump(backup::DumpCommand),
    /// Atomically replace the database with a SQLite file or a past state, or run a dump
    Restore(restore::RestoreCommand),
    /// Replace the database of a single node with a SQLite file
    Boot(restore::BootCommand),
    /// Bring back the database that the last restore of a whole file replaced
    Undo(restore::UndoCommand),
    /// Take back one entry of the history, and keep all later writes
    Revert(revert::RevertCommand),
    /// Compare two databases: files, past states, or the live one
    Diff(diff::DiffCommand),
    /// Print the node's status
    Status(node::StatusCommand),
    /// Print the nodes of the cluster
    #[command(after_help = "Example: quorlite nodes --all")]
    Nodes(node::NodesCommand),
    /// Check whether the data is safe, and say how to mend each problem
    Doctor(node::DoctorCommand),
    /// List the running statements, transactions, backups and restores
    Ps(node::PsCommand),
    /// End one of them; a write is rolled back
    Kill(node::KillCommand),
    /// Exit with status 0 if the node is ready
    Ready(node::ReadyCommand),
    /// Print the leader's id and its address
    #[command(after_help = "Example: quorlite leader -H db1")]
    Leader(node::LeaderCommand),
    /// Remove a node from the cluster
    #[command(after_help = "Example: quorlite remove node3")]
    Remove(node::RemoveCommand),
    /// Make a read replica a voter
    #[command(after_help = "Example: quorlite promote node4")]
    Promote(node::RoleCommand),
    /// Make a voter a read replica
    #[command(after_help = "Example: quorlite demote node3")]
    Demote(node::RoleCommand),
    /// Transfer leadership to another node
    #[command(after_help = "Example: quorlite stepdown node2 --wait")]
    Stepdown(node::StepdownCommand),
    /// Take a snapshot and truncate the node's log
    #[command(after_help = "Example: quorlite snapshot --trailing-logs 1000")]
    Snapshot(node::SnapshotCommand),
    /// Check the node's whole database for damage
    #[command(after_help = "Example: quorlite scrub -H db2")]
    Scrub(node::ScrubCommand),
    /// Replace the node's database with the leader's, or heal it from a backup
    #[command(after_help = "Example: quorlite repair -H db2 --from backup.json")]
    Repair(node::RepairCommand),
    /// Make a surviving node a cluster of its own
    Takeover(node::TakeoverCommand),
    /// Bring a node back after another one has taken over
    Rejoin(node::RejoinCommand),
    /// List the users, or add, change and remove them on all nodes
    Users(UsersCommand),
    /// List or change the cluster's settings, or import the files of a box
    Settings(SettingsCommand),
    /// Hash a password for the server's file of users
    #[command(after_help = "Example: quorlite hash-password < password.txt")]
    HashPassword(HashPassword),
    /// Schedule backups to a folder or a bucket, list them, or take them now
    Backups(backups::BackupsCommand),
    /// Prove that the scheduled backups at their targets can be restored
    Verify(backups::VerifyCommand),
    /// Remove old backups that the leader leaves, or a history
    Prune(backups::PruneCommand),
    /// Make a key for encrypted backups
    Keygen(Keygen),
    /// Measure a server's speed
    Bench(bench::BenchCommand),
    /// The interactive shell; the default on a terminal
    #[command(after_help = "Example: quorlite shell -H db1 -u admin")]
    Shell,
    /// Print the completions of a shell
    #[command(after_help = "Example: source <(quorlite completions bash)")]
    Completions(Completions),
    /// Print the manual page, for man -l -
    #[command(after_help = "Example: quorlite man | man -l -")]
    Man,
}

#[derive(Debug, clap::Args)]
pub(super) struct Completions {
    /// bash, elvish, fish, powershell or zsh
    #[arg(hide_possible_values = true)]
    shell: clap_complete::Shell,
}

impl Completions {
    /// Returns the completion script.
    pub(super) fn text(&self) -> Vec<u8> {
        let mut text = Vec::new();
        clap_complete::generate(self.shell, &mut definition(), "quorlite", &mut text);
        text
    }
}

/// Returns the `clap` definition of the whole command line.
pub(super) fn definition() -> clap::Command {
    help::with_overview(Arguments::command())
}

/// Parses a command line that starts with the program name. If the program was invoked under the
/// name `sqlite3`, the line is parsed as `quorlite sqlite3 ...`.
pub(super) fn parse(words: &[OsString]) -> Result<Arguments, clap::Error> {
    let mut words = words.to_vec();
    if words.first().is_some_and(|name| Path::new(name).ends_with("sqlite3")) {
        words[0] = "sqlite3".into();
        words.insert(0, "quorlite".into());
    }
    let is_sqlite3 = |start: &[OsString]| {
        matches!(parse_plain(start), Ok(Arguments { command: Some(Command::Sqlite3(_)), .. }))
    };
    // An action such as `add` has no separate help, so `help backups add` shows the help of
    // `backups`.
    if let [program, help, command, _, ..] = &words[..]
        && help == "help"
        && definition().find_subcommand(command).is_some()
    {
        return parse_plain(&[program.clone(), command.clone(), "--help".into()]);
    }
    // Insert `--` after `sqlite3`, because `clap` would parse sqlite3's `-ascii` as our `-a scii`.
    match (1..words.len()).find(|at| words[at - 1] == "sqlite3" && is_sqlite3(&words[..*at])) {
        Some(at) if ["-h", "-help", "--help"].iter().any(|flag| words[at] == *flag) => {
            words[at] = "--help".into();
        }
        Some(at) => words.insert(at, "--".into()),
        None => {}
    }
    parse_plain(&words)
}

/// Parses without the special handling of `sqlite3` and `help` that `parse` adds.
fn parse_plain(words: &[OsString]) -> Result<Arguments, clap::Error> {
    Arguments::from_arg_matches_mut(&mut matches(words)?)
}

pub(super) fn matches(words: &[OsString]) -> Result<clap::ArgMatches, clap::Error> {
    definition().try_get_matches_from(words).or_else(|error| match_numbers(words, error))
}

/// Parses again with a marker before each negative number, because `clap` mistakes `-.5` and
/// `-1e-05` for options. Returns the original `error` unless all marked words turn out to be
/// parameters of a statement.
fn match_numbers(words: &[OsString], error: clap::Error) -> Result<clap::ArgMatches, clap::Error> {
    let (mut words, mut marked) = (words.to_vec(), 0);
    for word in &mut words {
        if let Some(number) = word.to_str().filter(|word| is_negative_number(word)) {
            *word = format!("{NUMBER_MARKER}{number}").into();
            marked += 1;
        }
    }
    let matches = definition().try_get_matches_from(&words[..])?;
    let parameters =
        matches.subcommand().and_then(|(_, command)| command.try_get_raw(PARAMETERS).ok()?);
    let parameters = parameters.into_iter().flatten().filter_map(|word| word.to_str());
    let accepted = parameters.filter(|word| word.starts_with(NUMBER_MARKER)).count();
    if accepted == marked { Ok(matches) } else { Err(error) }
}

/// Checks only the start of the word, which is enough because no option is a digit. The rest may
/// contain a comma or a line break.
fn is_negative_number(word: &str) -> bool {
    let digits = word.strip_prefix("-.").or(word.strip_prefix('-')).unwrap_or_default();
    digits.starts_with(|first: char| first.is_ascii_digit())
        || ["-inf", "-nan"].iter().any(|name| word.eq_ignore_ascii_case(name))
}
