//! Defines and validates the command-line options of `backup` and `dump`, and then calls `run`.
//!
//! `to_file` and its variants let other parts of the client take a backup with default options.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::destination::{BackupOutput, FileDestination, stream_at};
use super::run;
use super::source::{BackupFileFormat, BackupSpec, SourceNode};
use crate::client::command_line::values::{BadValue, read_duration, read_size};
use crate::client::failure::Failure;
use crate::client::session::Session;
use crate::common::encrypt::Recipients;

/// Options shared by backup and dump.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct SharedBackupOptions {
    /// Compress the backup with gzip. A name that ends in .gz or .zst needs no option
    #[arg(long)]
    compress: bool,
    /// Encrypt the backup to this public key, or to the keys in this file; may be repeated
    #[arg(long = "recipient", value_name = "KEY|FILE")]
    recipients: Vec<String>,
    /// The node that takes the backup: the leader, any (the node you connect to), or the node at
    /// URL. By default the request is forwarded to the leader
    #[arg(long, value_name = "leader|any|URL")]
    pub(super) from: Option<SourceNode>,
    /// With --from any or a URL: fail if the node's data may be more out of date than this
    #[arg(long, value_name = "DURATION", value_parser = read_age)]
    pub(super) max_age: Option<Duration>,
    /// Accept a backup from a node that is still applying its log after a start. The backup may be
    /// missing acknowledged writes
    #[arg(long, conflicts_with = "keep")]
    pub(super) incomplete: bool,
    /// Skip the backup if nothing has changed since the newest one, as recorded in FILE.json
    #[arg(long)]
    pub(super) if_changed: bool,
    /// With --if-changed: exit with status 10 instead of 0 if nothing has changed
    #[arg(long, requires = "if_changed")]
    pub(super) exit_unchanged: bool,
    /// With a pattern: keep the newest N backups, and always the newest verified one. Removes only
    /// unmodified files that this command wrote. Backups of other clusters are neither counted nor
    /// removed
    #[arg(long, value_name = "N", value_parser = read_count)]
    pub(super) keep: Option<usize>,
    /// Fail rather than leave less free space than this on the file's disk, such as 500M or 2G
    #[arg(long, value_name = "BYTES", value_parser = read_size)]
    pub(super) min_free: Option<u64>,
    /// Do not verify the contents; the length, digest and header are still checked
    #[arg(long)]
    pub(super) no_verify: bool,
    /// Print the result as a JSON object
    #[arg(long)]
    pub(super) json: bool,
    /// Back up this SQLite file, which its application may be writing, instead of a cluster
    #[arg(long = "in", value_name = "FILE", conflicts_with_all = ["from", "max_age", "incomplete"])]
    pub(super) input: Option<PathBuf>,
    /// With --in: replace and remove earlier backups even if the file seems to have been replaced
    #[arg(long, requires = "input")]
    pub(super) assume_same: bool,
    /// Whether to transfer only what the old backup lacks. `dump` has no such option.
    #[arg(skip)]
    pub(super) is_delta: bool,
    /// Whether to leave out the summary line.
    #[arg(skip)]
    pub(super) is_silent: bool,
}

/// Help text below the options of `backup`.
const BACKUP_HELP: &str = "\
The backup is written to .FILE.part, verified, synced and then renamed, so FILE is replaced
atomically. FILE.json describes the backup. If the exit status is not 0 or 10, FILE is unchanged
unless the error reports otherwise. A backup to standard output or to a pipe is not verified.

If you own FILE, it keeps its permissions and group. Otherwise only you can read it, and also the
directory's group if the directory has mode 2750.

An old backup is replaced only if the cluster has all of its writes. Otherwise it is kept as
FILE.with-lost-writes-DATE, FILE.of-another-cluster-DATE, FILE.of-unknown-origin-DATE or
FILE.changed-DATE, and a warning explains what to do, even with --quiet. These files are never
removed automatically. --keep also retains the last backup with writes that the cluster has lost.

With --recipient, the backup is encrypted in the age format; \"quorlite keygen\" generates a key.
Verification uses a private unencrypted copy in TMPDIR. An unencrypted backup is refused if FILE, or
another file of its pattern, is encrypted.

Exit status:
  3  no node was reachable, or the transfer was interrupted twice
  4  there is no leader, or the node's data may be older than --max-age, or may be missing
     acknowledged writes (--incomplete)
  7  the backup is damaged, or differs from what the server announced
  8  a file cannot be written or removed, the disk is full, or another backup to FILE is running
 10  nothing changed (--exit-unchanged)

A nightly backup that keeps the last seven (in a crontab, write \\% for each %):
  quorlite backup -q -o 'app-%Y%m%d.db' --keep 7 --if-changed

--in needs no server, and space for a copy in TMPDIR. A file that has been replaced or emptied counts as
another database, so the earlier backups stay. \"quorlite restore BACKUP -o FILE\" unpacks a backup.";

/// Help text below the options of `dump`.
const DUMP_HELP: &str = "\
With -o FILE, this is the same as \"quorlite backup --fmt sql FILE\". See that command's help.

Example: quorlite dump users orders -o shop.sql";

/// Copies the live database into a file and verifies the copy.
#[derive(Debug, clap::Args)]
#[command(after_help = BACKUP_HELP)]
pub(in crate::client) struct BackupCommand {
    /// The output file, or - for standard output; %Y %m %d %H %M %S in its name expand to the time
    /// (UTC), and %% to %
    #[arg(value_name = "FILE", conflicts_with = "output")]
    file: Option<PathBuf>,
    /// The same as FILE
    #[arg(short, long, value_name = "FILE|-")]
    output: Option<PathBuf>,
    /// The format of the backup
    #[arg(long, value_enum, default_value = "binary")]
    fmt: BackupFileFormat,
    /// Rebuild the backup without free pages, which takes longer
    #[arg(long)]
    vacuum: bool,
    /// Transfer only the pages that differ from FILE, or from the newest backup of a pattern
    #[arg(long, conflicts_with_all = ["vacuum", "compress", "input"])]
    delta: bool,
    /// With --fmt sql: include only these tables, with their indexes and triggers
    #[arg(long, value_name = "TABLE,...", value_delimiter = ',')]
    tables: Vec<String>,
    #[command(flatten)]
    options: SharedBackupOptions,
}

/// Writes the database as SQL text.
#[derive(Debug, clap::Args)]
#[command(after_help = DUMP_HELP)]
pub(in crate::client) struct DumpCommand {
    /// Dump only these tables, with their indexes and triggers
    #[arg(value_name = "TABLE")]
    tables: Vec<String>,
    /// The output file; %Y %m %d %H %M %S in its name expand to the time (UTC), and %% to %
    #[arg(short, long, value_name = "FILE|-", default_value = "-", hide_default_value = true)]
    output: PathBuf,
    #[command(flatten)]
    options: SharedBackupOptions,
}

/// Backs up to `path` with the checks of `backup -o`, but prints no summary. With `dump_tables`,
/// dumps those tables as SQL, or all tables if the list is empty.
pub(in crate::client) fn to_file(
    path: &Path,
    dump_tables: Option<Vec<String>>,
    session: &mut Session,
) -> Result<(), Failure> {
    let format =
        if dump_tables.is_some() { BackupFileFormat::Sql } else { BackupFileFormat::Binary };
    let tables = dump_tables.unwrap_or_default();
    let spec = BackupSpec { format, tables, ..BackupSpec::default() };
    run_silently(path, &spec.named(path, false)?, session)
}

/// Like [`to_file`], for the commands of `sqlite3`, which write a plain database under any name.
pub(in crate::client) fn to_plain_file(
    path: &Path,
    vacuum: bool,
    session: &mut Session,
) -> Result<(), Failure> {
    run_silently(path, &BackupSpec { vacuum, ..BackupSpec::default() }, session)
}

fn run_silently(path: &Path, spec: &BackupSpec, session: &mut Session) -> Result<(), Failure> {
    let options = SharedBackupOptions { is_silent: true, ..SharedBackupOptions::default() };
    run::run(&options, spec, &BackupOutput::File(FileDestination::literal(path)?), session)
}

impl BackupCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let Some(output) = self.file.as_ref().or(self.output.as_ref()) else {
            let text = "specify where to write the backup: -o FILE, or -o - for standard output";
            return Err(Failure::usage(text));
        };
        if let Some(word) = self.file.as_ref().and_then(|file| file.to_str())
            && ["list", "now", "targets", "schedule", "sync"].contains(&word)
        {
            return Err(Failure::usage(format!(
                "for the cluster's automatic backups, see quorlite backups --help. For a file of \
                 that name, write ./{word}"
            )));
        }
        if self.delta && (self.fmt == BackupFileFormat::Sql || stream_at(output).is_some()) {
            let text = "--delta builds on an old database file: use -o FILE, and no --fmt sql";
            return Err(Failure::usage(text));
        }
        if self.delta && !self.options.recipients.is_empty() {
            let text =
                "--delta needs an unencrypted old backup, so it cannot be used with --recipient";
            return Err(Failure::usage(text));
        }
        let (compress, tables) = (self.options.compress, self.tables.clone());
        let spec =
            BackupSpec { format: self.fmt, vacuum: self.vacuum, compress, zstd: false, tables };
        SharedBackupOptions { is_delta: self.delta, ..self.options.clone() }
            .run(&spec, output, session)
    }
}

impl DumpCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let (compress, tables) = (self.options.compress, self.tables.clone());
        let spec =
            BackupSpec { format: BackupFileFormat::Sql, compress, tables, ..BackupSpec::default() };
        self.options.run(&spec, &self.output, session)
    }
}

impl SharedBackupOptions {
    /// Whether `--from` selects a node that need not be the leader.
    pub(super) fn needs_no_leader(&self) -> bool {
        matches!(self.from, Some(SourceNode::Any | SourceNode::Node(..)))
    }

    fn run(&self, spec: &BackupSpec, output: &Path, session: &mut Session) -> Result<(), Failure> {
        let spec = &spec.named(output, !self.recipients.is_empty())?;
        if let Some(error) = spec.usage_error() {
            return Err(Failure::usage(error));
        }
        if self.is_delta && spec.is_packed() {
            let text = "--delta needs an uncompressed old backup: give a name like app.db";
            return Err(Failure::usage(text));
        }
        if self.max_age.is_some() && !self.needs_no_leader() {
            let text = "--max-age requires --from any or a URL: the leader is never stale";
            return Err(Failure::usage(text));
        }
        let output = match stream_at(output) {
            Some(stream) => self.check_stream(spec, stream)?,
            None => self.file_output(output)?,
        };
        run::run(self, spec, &output, session)
    }

    /// Reads the public keys and tests them, so that a bad key fails before anything is written.
    /// Returns `None` if the backup is not to be encrypted.
    pub(super) fn recipients(&self) -> Result<Option<Recipients>, Failure> {
        if self.recipients.is_empty() {
            return Ok(None);
        }
        let recipients = Recipients::read(&self.recipients)?;
        recipients.encrypt_into(io::sink()).map_err(|error| Failure::usage(error.to_string()))?;
        Ok(Some(recipients))
    }

    /// Checks that the options are valid for a backup to standard output or a pipe.
    fn check_stream(
        &self,
        spec: &BackupSpec,
        output: BackupOutput,
    ) -> Result<BackupOutput, Failure> {
        let is_terminal = matches!(output, BackupOutput::Stdout) && io::stdout().is_terminal();
        let is_text =
            spec.format == BackupFileFormat::Sql && !spec.compress && self.recipients.is_empty();
        if !is_text && is_terminal {
            let text =
                "a backup cannot be written to a terminal: use -o FILE, or redirect the output";
            return Err(Failure::usage(text));
        }
        let needing_a_file = [
            (self.if_changed, "--if-changed"),
            (self.keep.is_some(), "--keep"),
            (self.min_free.is_some(), "--min-free"),
            (self.json, "--json"),
        ];
        let Some((_, name)) = needing_a_file.iter().find(|option| option.0) else {
            return Ok(output);
        };
        let text = format!("{name} needs a file: -o FILE rather than standard output or a pipe");
        Err(Failure::usage(text))
    }

    fn file_output(&self, path: &Path) -> Result<BackupOutput, Failure> {
        let destination = FileDestination::parse(path)?;
        if self.keep.is_some() && !destination.pattern.has_fields() {
            let text = "--keep needs a pattern, such as -o app-%Y%m%d.db: a fixed name is reused";
            return Err(Failure::usage(text));
        }
        Ok(BackupOutput::File(destination))
    }
}

fn read_age(text: &str) -> Result<Duration, BadValue> {
    match read_duration(text)? {
        Duration::ZERO => Err(BadValue::NoAge),
        age => Ok(age),
    }
}

fn read_count(text: &str) -> Result<usize, BadValue> {
    let count = text.parse().ok().filter(|&count| count > 0);
    count.ok_or(BadValue::NoCount)
}
