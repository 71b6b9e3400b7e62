//! Defines the client's commands and their shared options, and parses the command line.
//!
//! `clap` derives parsing, help, completions and the manual from these definitions. Each command
//! defines its own options in its module. A new command needs an example, and must be added to a
//! group in `client::help`.
//!
//! Defining the options of all commands would be much of a short command's time. A line is
//! therefore first parsed with only the commands that it names, whose options are defined on demand.
//! The help needs the whole definition, or it would list the shared options before a command's own.

use std::ffi::OsString;
use std::path::Path;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use super::values::{NUMBER_MARKER, PARAMETERS};
use super::{help, ignored_options};
use crate::client::failure::Failure;
use crate::client::history::HistoryCommand;
use crate::client::settings::SettingsCommand;
use crate::client::settings::secrets::{HashPassword, Keygen};
use crate::client::settings::users::UsersCommand;
use crate::client::targets::{backups, verify};
use crate::client::{
    backup, bench, connection, diff, lock, mirror, node, protect, restore, revert, sql,
};

const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("QUORLITE_COMMIT"), ")");

/// Backs up SQLite files, and is the client of the server quorlited.
#[derive(Debug, Parser)]
#[command(name = "quorlite", version = VERSION, disable_version_flag = true)]
#[command(args_override_self = true)]
pub(crate) struct Arguments {
    /// Print only errors and warnings on standard error
    #[arg(short, long, global = true, display_order = 900)]
    pub(crate) quiet: bool,
    /// Without a command: run standard input in one session, with an exit status and no prompts
    #[arg(long)]
    pub(crate) batch: bool,
    /// Without a command: continue a pipe or a file after an error outside a transaction
    #[arg(long)]
    pub(crate) keep_going: bool,
    /// Print the version
    #[arg(short, long, action = clap::ArgAction::Version)]
    version: Option<bool>,
    #[command(flatten)]
    pub(crate) connection: connection::ConnectionArguments,
    #[arg(skip)]
    pub(crate) command: Option<Command>,
}

/// Defines `Command`, and `DeferredCommand` with the same variants.
macro_rules! commands {
    ($($variants:tt)*) => {
        #[derive(Debug, Subcommand)]
        pub(crate) enum Command { $($variants)* }

        /// Defines the options of a command only when a line uses that command.
        #[derive(Subcommand)]
        #[command(defer = true)]
        enum DeferredCommand { $($variants)* }
    };
}

commands! {
    /// Run a read-only SQL statement and print its rows
    Query(sql::QueryCommand),
    /// Print the rows of a query whenever they change, or wait for a condition
    Watch(sql::WatchCommand),
    /// Run SQL statements that write, and print what they changed
    Execute(sql::ExecuteCommand),
    /// Run the statements in a SQL file, in order
    Script(sql::ScriptCommand),
    /// Emulate the sqlite3 command line, so that existing scripts run on the cluster
    Sqlite3(sql::Sqlite3Command),
    /// Run a command while holding a cluster-wide lock
    Lock(lock::LockCommand),
    /// List the locks and their holders
    Locks(lock::list::LocksCommand),
    /// Keep a local SQLite file up to date with the cluster's database, or with its backups
    Mirror(mirror::MirrorCommand),
    /// Print the CREATE statements of all tables, indexes, views and triggers
    #[command(after_help = "Example: quorlite schema users")]
    Schema(sql::SchemaCommand),
    /// List the tables; see its --help for their sizes
    Tables(sql::TablesCommand),
    /// Import a CSV or JSON file into a table
    Import(sql::ImportCommand),
    /// List the statements that changed the database
    History(HistoryCommand),
    /// Back up the live database to a file, and verify the backup
    Backup(backup::BackupCommand),
    /// Write the database as SQL text
    Dump(backup::DumpCommand),
    /// Atomically restore a SQLite file or a point in time, or run a SQL dump
    Restore(restore::RestoreCommand),
    /// Replace the database of a single node with a SQLite file
    Boot(restore::BootCommand),
    /// Bring back the database that the last full restore replaced
    Undo(restore::UndoCommand),
    /// Revert an earlier write, and keep all later writes
    Revert(revert::RevertCommand),
    /// Compare two databases: files, points in time, or the live database
    Diff(diff::DiffCommand),
    /// Print the node's status
    Status(node::StatusCommand),
    /// List the nodes of the cluster
    #[command(after_help = "Example: quorlite nodes --all")]
    Nodes(node::NodesCommand),
    /// Check whether the data is safe, and explain how to fix each problem
    Doctor(node::DoctorCommand),
    /// List the running statements, transactions, backups and restores
    Ps(node::PsCommand),
    /// Cancel an operation that ps lists; a write is rolled back
    Kill(node::KillCommand),
    /// Exit with status 0 if the node is ready
    Ready(node::ReadyCommand),
    /// Print the leader's id and address
    #[command(after_help = "Example: quorlite leader -H db1")]
    Leader(node::LeaderCommand),
    /// Remove a node from the cluster
    #[command(after_help = "Example: quorlite remove node3")]
    Remove(node::RemoveCommand),
    /// Promote a read replica to a voter
    #[command(after_help = "Example: quorlite promote node4")]
    Promote(node::RoleCommand),
    /// Demote a voter to a read replica
    #[command(after_help = "Example: quorlite demote node3")]
    Demote(node::RoleCommand),
    /// Transfer leadership to another node
    #[command(after_help = "Example: quorlite stepdown node2 --wait")]
    Stepdown(node::StepdownCommand),
    /// Take a snapshot and truncate the node's log
    #[command(after_help = "Example: quorlite snapshot --trailing-logs 1000")]
    Snapshot(node::SnapshotCommand),
    /// Check the node's whole database for corruption
    #[command(after_help = "Example: quorlite scrub -H db2")]
    Scrub(node::ScrubCommand),
    /// Replace the node's database with the leader's, or repair it from a backup
    #[command(after_help = "Example: quorlite repair -H db2 --from backup.json")]
    Repair(node::RepairCommand),
    /// Fail over manually: make a surviving node a single-node cluster
    Takeover(node::TakeoverCommand),
    /// Return a node to the cluster after another node has taken over
    Rejoin(node::RejoinCommand),
    /// List, add, change or remove the cluster's users
    Users(UsersCommand),
    /// List or change the cluster's settings, or import a node's configuration
    Settings(SettingsCommand),
    /// Hash a password for the server's user file
    #[command(after_help = "Example: quorlite hash-password < password.txt")]
    HashPassword(HashPassword),
    /// Schedule backups to a directory or a bucket, list them, or take them now
    Backups(backups::BackupsCommand),
    /// Continuously back up SQLite files that other programs write
    Protect(protect::ProtectCommand),
    /// Verify that a backup file, or the scheduled backups, can be restored
    Verify(verify::VerifyCommand),
    /// Remove expired backups or a timeline from the backup targets
    Prune(backups::PruneCommand),
    /// Generate a key for encrypted backups
    Keygen(Keygen),
    /// Benchmark a server
    Bench(bench::BenchCommand),
    /// Start the interactive shell (the default on a terminal)
    #[command(after_help = "Example: quorlite shell -H db1 -u admin")]
    Shell {
        /// Continue after an error outside a transaction; the exit status still reports it
        #[arg(long)]
        keep_going: bool,
    },
    /// Print a shell completion script
    #[command(after_help = "Example: source <(quorlite completions bash)")]
    Completions(Completions),
    /// Print the manual page, for man -l -
    #[command(after_help = "Example: quorlite man | man -l -")]
    Man,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Completions {
    /// bash, elvish, fish, powershell or zsh
    #[arg(hide_possible_values = true)]
    shell: clap_complete::Shell,
}

impl Arguments {
    /// Whether `revert last` must count this command even if it sends nothing to the cluster.
    pub(crate) fn is_meant_to_write(&self) -> bool {
        use Command::{Boot, Execute, Import, Restore, Script, Shell, Sqlite3};
        match &self.command {
            None
            | Some(Execute(_) | Script(_) | Import(_) | Sqlite3(_) | Boot(_) | Shell { .. }) => {
                true
            }
            Some(Restore(restore)) => restore.changes_cluster(),
            Some(_) => false,
        }
    }

    /// Refuses a shared option that has no effect on the command.
    pub(crate) fn check_placement(&self) -> Result<(), Failure> {
        let problem = match &self.command {
            Some(_) if self.keep_going => "put --keep-going after `execute`, `script` or `shell`",
            Some(_) if self.batch => "--batch applies only to the shell: commands never prompt",
            Some(Command::HashPassword(_)) if self.connection.password_file.is_some() => {
                "--password-file is for logging in: use quorlite hash-password < FILE"
            }
            _ => return Ok(()),
        };
        Err(Failure::usage(problem))
    }
}

impl Completions {
    /// Returns the completion script.
    pub(crate) fn text(&self) -> Vec<u8> {
        let mut text = Vec::new();
        clap_complete::generate(self.shell, &mut definition(), "quorlite", &mut text);
        text
    }
}

/// Returns the `clap` definition of the whole command line.
pub(crate) fn definition() -> clap::Command {
    let program = Command::augment_subcommands(Arguments::command());
    let shared = Vec::from_iter(program.get_arguments().filter(|arg| arg.is_global_set()).cloned());
    help::with_overview(
        program.mut_subcommand("protect", |command| protect::with_own_help(command, shared)),
    )
}

/// Returns a definition that lacks the commands whose names are not among `words`. It accepts the
/// same lines as the whole definition, but its help and its suggestions are incomplete.
fn definition_for(words: &[OsString]) -> clap::Command {
    let all = DeferredCommand::augment_subcommands(clap::Command::default());
    let is_named = |command: &&clap::Command| words.iter().any(|word| word == command.get_name());
    Arguments::command().subcommands(all.get_subcommands().filter(is_named))
}

/// Parses a command line that starts with the program name. If the program was invoked under the
/// name `sqlite3`, the line is parsed as `quorlite sqlite3 ...`.
pub(crate) fn parse(words: &[OsString]) -> Result<Arguments, clap::Error> {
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
    let mut matches = match_strictly(definition_for(words), words).or_else(|_| matches(words))?;
    let mut arguments = Arguments::from_arg_matches_mut(&mut matches)?;
    if matches.subcommand().is_some() {
        arguments.command = Some(Command::from_arg_matches_mut(&mut matches)?);
    }
    Ok(arguments)
}

pub(crate) fn matches(words: &[OsString]) -> Result<clap::ArgMatches, clap::Error> {
    match_strictly(definition(), words).or_else(|error| match_numbers(words, error))
}

fn match_strictly(
    mut definition: clap::Command,
    words: &[OsString],
) -> Result<clap::ArgMatches, clap::Error> {
    let matches = definition.try_get_matches_from_mut(words)?;
    ignored_options::check(&definition, words).map(|()| matches)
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
    let matches = match_strictly(definition(), &words)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_has_the_same_options_in_the_short_definition() {
        let options = |mut program: clap::Command, name: &str| {
            program.build();
            let arguments = program.find_subcommand(name).unwrap().get_arguments();
            let mut options: Vec<_> =
                arguments.map(|arg| (arg.get_id().clone(), arg.to_string())).collect();
            options.sort();
            options
        };
        for command in definition().get_subcommands() {
            let name = command.get_name();
            assert_eq!(options(definition_for(&[name.into()]), name), options(definition(), name));
        }
    }
}
