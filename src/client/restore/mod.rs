//! The client's `restore`, `boot` and `undo` commands.
//!
//! `restore` uploads a SQLite file, which replaces the database, or SQL text for an empty database.
//! Instead of a local file, the input can be a scheduled backup or a historical state (the database
//! at an earlier point in time), which is first fetched into a temporary file. The command then
//! acts on that file in the same way for all sources, or moves it to `-o`.
//!
//! Before a file is sent, it must pass the server's checks locally, and on a terminal the user must
//! confirm. `--dry-run` only reports, and `--table` restores individual tables instead of the whole
//! database.
//!
//! | file        | purpose                                          |
//! |-------------|--------------------------------------------------|
//! | source      | fetches a backup or a historical state           |
//! | upload      | sends the file                                   |
//! | delta       | sends only the pages that differ                 |
//! | describe    | the report of `--dry-run`                        |
//! | dump        | `--replace`, and why a dump is refused           |
//! | `to_file`   | `-o`, and `protect --restore-if-missing`         |
//! | all         | `--all`, for a protected directory               |
//! | marker      | shows that such a restore has not finished       |
//! | `replace_file` | puts the file in the place of an application's |
//! | destination | the links and missing directories of that place  |
//! | `in_use`    | the programs that still have the old file open   |
//! | access      | the owner, group and mode of a restored file     |
//! | live        | a summary of the live database                   |
//! | table       | `restore --table`                                |
//! | `table_copy` | `restore --table --as`                          |
//! | `into_file` | both of those for an application's file          |
//! | `same_rows` | checks with the node whether keys were reused    |
//! | boot        | the `boot` command                               |
//! | undo        | the `undo` command                               |

mod access;
mod all;
mod boot;
mod delta;
mod describe;
pub(super) mod destination;
mod dump;
mod in_use;
mod into_file;
mod live;
pub(super) mod marker;
mod output_sidecar;
mod replace_file;
mod same_rows;
mod source;
pub(super) mod stored_settings;
mod table;
mod table_copy;
mod to_file;
mod undo;
pub(super) mod upload;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use serde_json::{Value, json};

use self::describe::{DryRunReport, FileTime};
use self::dump::{diagnose_refusal, hint};
use self::live::LiveSummary;
use self::replace_file::OnExisting;
use self::source::{FetchedFile, RestoreSource, SourceCheck, SourceKind};
use self::stored_settings::{SettingsOptions, SettingsPlan};
use self::table::TableRestore;
use self::to_file::FileRestore;
use super::application_file::ApplicationFile;
use super::failure::Failure;
use super::input::inspect::{self, VerifiedFile};
use super::input::local::{self, LocalDatabase, OnBrokenIndex};
use super::input::{CheckedInput, Provenance};
use super::point_in_time::PointInTimeOptions;
use super::session::Session;
use crate::common::util::target_url::url_in;
use crate::engine::check::upload::Kind;
use crate::recovery::restore::PinName;

pub(super) use boot::BootCommand;
pub(super) use to_file::restore_missing;
pub(super) use undo::UndoCommand;

/// Help text below the options of `restore`.
const RESTORE_HELP: &str = "\
With -o or --into, restore writes a local file. Otherwise a SQLite file replaces the server's whole
database. So does a SQL dump with --replace. Without that option, a dump is refused if the database
has tables. The restore is atomic. The file may be compressed, and encrypted (--identity).

Before anything is sent, the client checks every page and index, or every statement, and compares a
backup with its sidecar FILE.json. The server then checks the file too, so an invalid file changes
nothing. Most rows of a large dump are checked only by the server.

restore asks for confirmation only if standard input is a terminal and FILE is not -.

--at and --before restore a point in time instead of FILE. Without them, --from restores the end of
the archived log at that target. See: quorlite help restore

Examples:
  quorlite restore --at '1 hour ago' -o earlier.db
  quorlite restore --from s3://bucket/app --before 412 --table issue --only-missing --into app.db";

/// Loads a database or SQL text from a file.
#[derive(Debug, Default, clap::Args)]
#[command(after_help = RESTORE_HELP, group = clap::ArgGroup::new("parts").args(["tables", "all"]))]
pub(super) struct RestoreCommand {
    /// The file, or `-` for standard input, which only the server checks unless it is encrypted
    #[arg(value_name = "FILE", required_unless_present_any = ["from", "at", "before", "newest_copy", "pin"])]
    #[arg(conflicts_with_all = ["from", "at", "before", "timeline", "skipped"])]
    file: Option<PathBuf>,
    #[command(flatten)]
    past: PointInTimeOptions,
    /// Restore the newest intact scheduled backup at the targets of --from, without the archived
    /// log
    #[arg(long, conflicts_with_all = ["file", "at", "before"])]
    newest_copy: bool,
    /// Restore the backup that `backups now --pin` stored under this name
    #[arg(long, value_name = "NAME", value_parser = PinName::parse)]
    #[arg(conflicts_with_all = ["file", "at", "before", "timeline", "newest_copy"])]
    pin: Option<PinName>,
    /// Write the restored database to this file, which must be new unless --replace is given, or to
    /// standard output, without a server
    #[arg(short, long, value_name = "FILE|-")]
    #[arg(conflicts_with_all = ["tables", "delta"])]
    output: Option<PathBuf>,
    /// Restore every database below the URL of --from, into the directory of -o
    #[arg(long, requires = "output")]
    #[arg(conflicts_with_all = ["file", "before", "timeline", "skipped", "newest_copy", "reindex", "offline"])]
    all: bool,
    /// Describe the file and how it differs from the live database; change nothing, but exit with
    /// the status that the restore would have
    #[arg(long, conflicts_with_all = ["no_verify", "yes"])]
    dry_run: bool,
    /// With --dry-run: do not contact the server
    #[arg(long, requires = "dry_run")]
    offline: bool,
    /// If an index is corrupt, rebuild the indexes in a temporary copy and restore that
    #[arg(long, conflicts_with_all = ["no_verify", "newest_copy", "pin"])]
    reindex: bool,
    /// Replace the whole database with a dump, even if it has tables; or replace the file of -o,
    /// and keep the previous one next to it
    #[arg(long, conflicts_with = "tables")]
    replace: bool,
    /// Send only the pages that differ from the live database
    #[arg(long, conflicts_with_all = ["dry_run", "tables"])]
    delta: bool,
    /// Restore only the data to a new cluster, not the users and settings of the backup
    #[arg(long, conflicts_with_all = ["output", "tables"])]
    no_settings: bool,
    /// Load data that required a login even if this cluster serves it without one
    #[arg(long, conflicts_with = "output")]
    allow_anonymous: bool,
    /// Restore only this table, after showing what changes; may be repeated
    #[arg(long = "table", value_name = "NAME", conflicts_with_all = ["offline", "no_verify"])]
    tables: Vec<String>,
    /// With --table: change this SQLite file instead of a server; its application may keep running
    #[arg(long, value_name = "FILE", requires = "tables")]
    #[arg(conflicts_with_all = ["output", "replace", "delta", "offline", "no_verify", "allow_anonymous"])]
    into: Option<PathBuf>,
    /// With --table: leave that table unchanged, and put its old rows into this new, plain table
    #[arg(long = "as", value_name = "NEW", requires = "tables")]
    #[arg(conflicts_with_all = ["only_missing", "conflicts", "assume_unaffected", "output", "replace", "delta"])]
    #[arg(conflicts_with_all = ["offline", "no_verify", "no_settings"])]
    new_name: Option<String>,
    /// With --table or --all: add only the missing rows or files, and keep everything else
    #[arg(long, requires = "parts", conflicts_with = "replace")]
    only_missing: bool,
    /// With --table: restore the conflict-free rows; write any others to this new file, and exit with 14
    #[arg(long, value_name = "FILE", requires = "tables")]
    conflicts: Option<Option<PathBuf>>,
    /// With --table: go ahead although keys, columns or sums are not proved to be unaffected
    #[arg(long, requires = "tables")]
    assume_unaffected: bool,
    #[command(flatten)]
    common: UploadOptions,
}

/// Options shared by restore and boot.
#[derive(Debug, Default, clap::Args)]
struct UploadOptions {
    /// Skip the local check, so that -o also writes a damaged state; a server still checks the file
    #[arg(long)]
    no_verify: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// A finished upload.
struct FinishedUpload {
    /// The verb for the summary.
    verb: &'static str,
    bytes: u64,
    /// The changes made by SQL text, as JSON. Null for a database.
    written: Value,
    /// The file type, if the file was verified locally.
    kind: Option<Kind>,
    started: Instant,
}

impl RestoreCommand {
    pub(super) fn changes_cluster(&self) -> bool {
        !self.dry_run && self.output.is_none() && self.into.is_none()
    }

    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        if self.file.as_deref().and_then(url_in).is_some() {
            return Err(Failure::usage("give a URL with --from: quorlite restore --from URL"));
        }
        if let Some(path) = &self.into {
            return self.restore_into(&ApplicationFile::open(path)?, session);
        }
        if let Some(table) = self.new_table(None) {
            table.check(session)?;
        }
        if let Some(file) = self.file.as_ref().filter(|_| self.output.is_none()) {
            return self.restore(file, None, session);
        }
        if let Some(name) = &self.output {
            if name == "-" {
                return self.restore_to_stdout(session);
            }
            if self.all {
                return self.restore_all(name, session);
            }
            if self.dry_run {
                return Err(Failure::usage("--dry-run cannot be used with -o, except with --all"));
            }
            let restore = FileRestore::new(name, self.replace.then_some(OnExisting::Replace), 0);
            return restore.run(&self.source(), self.common.json, session);
        }
        let fetched = self.source().fetch(None, session)?;
        let mut settings = SettingsPlan::default();
        if fetched.is_from_target && !self.offline {
            let (origin, backup) = (&self.past.origin, (&fetched.ancestry, fetched.settings));
            settings = SettingsPlan::for_target(origin, backup, self.settings_options(), session)?;
        }
        session.load_parameters = Some(settings.load_parameters.clone());
        self.restore(&fetched.path, Some(&fetched), session)?;
        settings.finish(session)
    }

    /// The options that select a kind of source exclude each other.
    fn source(&self) -> RestoreSource<'_> {
        let kind = match (&self.file, &self.pin) {
            (Some(file), _) => SourceKind::File(file),
            (None, Some(pin)) => SourceKind::Pin(pin),
            (None, None) if self.newest_copy => SourceKind::NewestBackup,
            (None, None) => SourceKind::State,
        };
        RestoreSource::new(kind, &self.past, self.check()).offline_if(self.offline)
    }

    fn check(&self) -> SourceCheck {
        match (self.common.no_verify, self.reindex) {
            (true, _) => SourceCheck::Skipped,
            (false, true) => SourceCheck::Reindex,
            (false, false) => SourceCheck::Strict,
        }
    }

    fn restore_to_stdout(&self, session: &mut Session) -> Result<(), Failure> {
        let needing_a_file = [
            (self.all, "--all"),
            (self.replace, "--replace"),
            (self.dry_run, "--dry-run"),
            (self.common.json, "--json"),
        ];
        if let Some((_, option)) = needing_a_file.iter().find(|(is_given, _)| *is_given) {
            return Err(Failure::usage(format!("{option} cannot be used with -o -")));
        }
        to_file::write_to_stdout(&self.source(), session)
    }

    fn settings_options(&self) -> SettingsOptions {
        SettingsOptions {
            is_wanted: !self.no_settings && self.tables.is_empty(),
            allows_anonymous: self.allow_anonymous,
            is_dry_run: self.dry_run,
        }
    }

    /// Decides whether this cluster may receive the data of a file, and gets its settings too.
    fn plan_settings(&self, file: &Provenance, session: &mut Session) -> Result<(), Failure> {
        if !self.offline && session.load_parameters.is_none() {
            let plan = SettingsPlan::for_file(file, self.settings_options(), session)?;
            session.load_parameters = Some(plan.load_parameters);
        }
        Ok(())
    }

    /// Performs the action that the options select, other than `-o`. `fetched` describes `file` if
    /// the client has fetched it.
    fn restore(
        &self,
        file: &Path,
        fetched: Option<&FetchedFile>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        if !self.tables.is_empty() {
            let mut local = LocalDatabase::verified(file, self.check().on_broken_index(), session)?;
            local.name = fetched.map_or(local.name, |fetched| fetched.name.clone());
            self.plan_settings(&local.provenance, session)?;
            let moment = fetched.and_then(|file| file.moment);
            return self
                .restore_tables(&TableRestore { file: &local, moment, into: None }, session);
        }
        let mut source = CheckedInput::from_argument(file, session)?;
        if let Some(fetched) = fetched {
            (source.name, source.origin) = (fetched.name.clone(), fetched.ancestry.clone());
        }
        self.plan_settings(&source.provenance, session)?;
        if self.dry_run {
            let time = match fetched {
                Some(fetched) => fetched.time.map(FileTime::Recorded),
                None if source.is_stdin => None,
                None => FileTime::modified(file),
            };
            return self.describe(time, &source.spooled()?, session);
        }
        self.restore_database(source, session)
    }

    /// Verifies `source`, asks for confirmation, and uploads it.
    fn restore_database(
        &self,
        mut source: CheckedInput,
        session: &mut Session,
    ) -> Result<(), Failure> {
        if self.reindex || self.replace {
            source = source.spooled()?;
        }
        let mut verified = if self.replace {
            Some(self.verify_whole(&source, session)?)
        } else {
            self.common.verify(&source, self.check().on_broken_index(), session)?
        };
        if let Some(text) =
            verified.as_mut().filter(|file| self.replace && file.kind == Kind::Script)
        {
            source = dump::as_database(&source, text)?;
        }
        let lacks_rows = verified.as_ref().is_some_and(|verified| verified.lacks_rows);
        let reindexed = verified.as_mut().filter(|verified| verified.index_damage.is_some());
        if let Some(copy) = reindexed.and_then(|verified| verified.temp_files.pop()) {
            source = source.with_content(copy)?;
        }
        let kind = self.common.confirm(&source, verified, session)?;
        let started = Instant::now();
        let sent = if self.delta {
            delta::send_delta(session, &source)?
        } else {
            upload::send(session, &upload::named_restore_route(&source), &source)?
        };
        let bytes = sent.bytes;
        let written = upload::parse_response(sent, &source, kind).map_err(|failure| {
            if lacks_rows { diagnose_refusal(failure, &source, session) } else { failure }
        })?;
        let done = FinishedUpload { verb: "restored", bytes, written, kind, started };
        self.common.report(&source, &done, session)
    }

    /// Checks every page or runs every statement, even with `--no-verify`.
    fn verify_whole(
        &self,
        source: &CheckedInput,
        session: &Session,
    ) -> Result<VerifiedFile, Failure> {
        let path = source.path().expect("a stream is spooled");
        local::check_reindexed(&source.name, path, self.check().on_broken_index(), session.terminal)
            .map_err(|failure| hint(failure, source))
    }

    /// Performs `--dry-run`.
    fn describe(
        &self,
        time: Option<FileTime>,
        source: &CheckedInput,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let (name, verified) = (&source.name, self.verify_whole(source, session)?);
        let elements = verified.elements()?;
        let is_text = verified.kind == Kind::Script;
        if is_text && self.replace {
            dump::check_has_schema(name, &elements)?;
        }
        let live = (!self.offline).then(|| live::fetch_summary(&mut session.client)).transpose();
        let summary = live.as_ref().ok().and_then(Option::as_ref);
        let obstacle =
            summary.and_then(LiveSummary::first_table).filter(|_| is_text && !self.replace);
        let description = DryRunReport {
            name,
            verified: &verified,
            elements: &elements,
            sidecar: source.sidecar.as_ref(),
            time,
            is_encrypted: source.was_encrypted,
            obstacle,
            live: summary,
        };
        if self.common.json {
            writeln!(session.output, "{}", description.json())?;
        } else {
            description.write(&mut session.output)?;
        }
        session.output.flush()?;
        if obstacle.is_some() {
            let settings = session.client.settings();
            return Err(Failure::refused(format!(
                "the file is valid, but restore would refuse it: {}\nTo check only the file, add \
                 --offline.",
                dump::has_tables_advice(source, settings)
            )));
        }
        live.map(drop)
    }
}

impl UploadOptions {
    /// Verifies a file. A stream can be read only once, so only the server checks it.
    fn verify(
        &self,
        source: &CheckedInput,
        on_broken_index: OnBrokenIndex,
        session: &Session,
    ) -> Result<Option<VerifiedFile>, Failure> {
        if self.no_verify {
            return Ok(None);
        }
        let Some(path) = source.path() else { return Ok(None) };
        // A sample of the rows is enough, because the server applies all rows or none. The local
        // run is still needed, because only an empty database reveals SQL that is not a dump.
        if let Some(verified) = inspect::examine_few_rows(&source.name, path, session.terminal) {
            return Ok(Some(verified));
        }
        local::check_reindexed(&source.name, path, on_broken_index, session.terminal)
            .map(Some)
            .map_err(|failure| hint(failure, source))
    }

    /// Asks for confirmation on a terminal. Returns the file's kind, if it was verified, and drops
    /// `verified`, which removes its temporary files.
    fn confirm(
        &self,
        source: &CheckedInput,
        verified: Option<VerifiedFile>,
        session: &mut Session,
    ) -> Result<Option<Kind>, Failure> {
        if !source.is_stdin && !self.yes && super::session::is_interactive()? {
            confirm_replacement(source, verified.as_ref(), session)?;
        }
        Ok(verified.map(|verified| verified.kind))
    }

    fn report(
        &self,
        source: &CheckedInput,
        done: &FinishedUpload,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let seconds = done.started.elapsed().as_secs_f64();
        let (name, node) = (&source.name, session.client.node());
        if self.json {
            let is_database = done.kind.map(|kind| kind == Kind::Database);
            let object = json!({
                "file": name,
                "node": node,
                "kind": is_database.map(|is_database| if is_database { "database" } else { "sql" }),
                "bytes": done.bytes,
                "verified": done.kind.is_some(),
                "result": done.written,
                "duration_seconds": seconds,
            });
            writeln!(session.output, "{object}")?;
            return Ok(());
        }
        let (verb, bytes) = (done.verb, done.bytes);
        let text = format!("{verb} {name} on {node}, {bytes} bytes in {seconds:.2}s");
        session.terminal.remark(text);
        Ok(())
    }
}

/// Describes what will be replaced, and waits for the user to confirm.
fn confirm_replacement(
    source: &CheckedInput,
    verified: Option<&VerifiedFile>,
    session: &mut Session,
) -> Result<(), Failure> {
    let sizes = |elements: &[_]| format!(" ({})", describe::sizes(elements));
    let live = live::fetch_summary(&mut session.client).ok();
    let is_text = verified.is_some_and(|verified| verified.kind == Kind::Script);
    // The server would refuse it after the user has confirmed.
    if is_text && live.as_ref().is_some_and(|live| live.first_table().is_some()) {
        return Err(dump::has_tables(source, session.client.settings()));
    }
    let live = live.map_or_default(|live| sizes(&live.elements));
    let contents = match verified.filter(|verified| !verified.lacks_rows) {
        Some(verified) => sizes(&verified.elements()?),
        None => String::new(),
    };
    let (name, node) = (&source.name, session.client.node());
    let question = match verified.map(|verified| verified.kind) {
        Some(Kind::Script) => {
            format!("This runs {name}{contents} in the database of {node}{live}.")
        }
        Some(Kind::Database | Kind::Empty) => {
            format!("This replaces the database of {node}{live} with {name}{contents}.")
        }
        // An unverified file may be SQL or a database.
        None => format!("This replaces the database of {node}{live} with {name}."),
    };
    super::session::confirm(&question)
}
