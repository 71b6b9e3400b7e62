//! The `verify` command, which checks that backup files or the scheduled backups can be restored.
//!
//! A file passes the checks that `restore` makes before an upload. A target (a destination of
//! scheduled backups) is checked by `recovery::restore`. Neither needs a running node, unless the
//! cluster is asked for its targets. A failure does not stop the remaining checks, and the first
//! one determines the exit status.
//!
//! `--json` prints an object with `ok` and the array `files` or `targets`, also after a failure. A
//! file has `file`, `ok`, and either `error` or `kind`, `has_sidecar`, `taken_at`, `tables` and
//! `rows`. A target has `label`, `ok`, and either `error` or `backup`, `newest_state_at`,
//! `last_entry`, `replayed_from`, `gaps` and `pins`. Scripts depend on these keys.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::backups::{for_each_target, print_unless_quiet};
use super::verify_all::FleetCheck;
use crate::client::command_line::values::read_duration;
use crate::client::failure::{Failure, Status};
use crate::client::input::CheckedInput;
use crate::client::input::inspect::{self, VerifiedFile};
use crate::client::input::sidecar::{self, Sidecar, format_time};
use crate::client::point_in_time;
use crate::client::point_in_time::ArchiveOptions;
use crate::client::session::Session;
use crate::client::settings::settings_call;
use crate::client::temporary::private_dir;
use crate::client::terminal::{Terminal, warn};
use crate::common::os::fs;
use crate::common::util::advice::{Advice, advice};
use crate::common::util::stop::Stop;
use crate::common::{duration, os};
use crate::engine::check::load;
use crate::engine::check::upload::Kind;
use crate::recovery::backup::TargetSpec;
use crate::recovery::restore::format::index::describe_gap;
use crate::recovery::restore::{
    ArchiveError, BackupInventory, TargetLocation, VerifiedBackup, local_time, verify, verify_pins,
    verify_together,
};

/// Help text below the options.
const DETAILS: &str = "\
A FILE must match the checksum in FILE.json, if there is one. Then every page and index of a
database is checked, or every statement of a dump is run in a temporary database. Of a protected
file only the structure is checked, because its collations and functions are the application's.

An idle server or protected file leaves a sign of life at its target every 15 minutes, so
--max-age fails only for one that has stopped or cannot reach its target.

--all needs space for four databases in TMPDIR, and an --identity for each secret key. For cron, -q
prints only the failures. --quick needs no key, but cannot see damage inside a file, so also run the
full form, for example weekly. The exit status is that of the last of these results that occurs:
  restorable   0  the newest state was restored and checked
  listed       0  --quick has found nothing wrong
  deleted      0  protect has seen the file being deleted
  overdue      4  the source was not seen within --max-age
  refused      2  a restore needs a choice of --timeline
  locked       2  none of the keys decrypts it
  unchecked    8  this machine has failed, or has too little space
  unreachable  3  its files cannot be listed or downloaded
  damaged      7  a file that a restore needs is missing or damaged

Examples:
  quorlite verify app.db
  quorlite verify -q --from backup.json --identity backup.key
  quorlite verify --all s3://bucket/ --quick --max-age 1h";

/// How far a time may be ahead of this machine's clock. S3 tolerates the same difference.
const CLOCK_AHEAD_MAX_MS: i64 = 15 * 60_000;

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(crate) struct VerifyCommand {
    /// Verify these backups or dumps instead of the targets; - is standard input
    #[arg(value_name = "FILE", conflicts_with = "from")]
    files: Vec<PathBuf>,
    /// The URL or file that specifies the targets; by default, the server is asked
    #[arg(long, value_name = "URL|FILE")]
    from: Option<PathBuf>,
    /// Verify every database below this URL, and print one line for each
    #[arg(long, value_name = "URL|FILE", conflicts_with_all = ["files", "from"])]
    all: Option<PathBuf>,
    /// With --all: read only the listings of the files, and restore nothing
    #[arg(long, requires = "all")]
    quick: bool,
    /// Fail if a FILE is older than this, or if a target has had no upload or sign of life for
    /// this long
    #[arg(long, value_name = "DURATION", value_parser = read_duration)]
    max_age: Option<Duration>,
    /// Print the result as a JSON object, also if a check fails
    #[arg(long)]
    json: bool,
}

/// The description of a file or target that has passed its checks.
struct Passed {
    text: String,
    /// The same facts, for `--json`.
    fields: Value,
}

/// When a target last had all writes of a running source, in milliseconds since 1970.
pub(super) struct LastSeen(pub(super) Option<i64>);

impl VerifyCommand {
    pub(crate) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        if let Some(source) = &self.all {
            let (is_quick, max_age, is_json) = (self.quick, self.max_age, self.json);
            return FleetCheck { source, is_quick, max_age, is_json }.run(session);
        }
        let mut results = Vec::new();
        let (key, outcome) = if self.files.is_empty() {
            ("targets", self.verify_targets(&mut results, session))
        } else {
            ("files", self.verify_files(&mut results, session))
        };
        if self.json {
            writeln!(session.output, "{}", json!({ "ok": outcome.is_ok(), key: results }))?;
            session.output.flush()?;
        }
        outcome
    }

    /// Adds an outcome to the JSON `results`, named by the pair `(key, name)`. Returns the text to
    /// print, if any.
    fn record(
        &self,
        (key, name): (&str, Value),
        outcome: Result<Passed, Failure>,
        results: &mut Vec<Value>,
    ) -> Result<Option<String>, Failure> {
        let mut result = match &outcome {
            Ok(passed) => passed.fields.clone(),
            Err(failure) => json!({ "error": failure.text }),
        };
        (result[key], result["ok"]) = (name, outcome.is_ok().into());
        results.push(result);
        outcome.map(|passed| (!self.json).then_some(passed.text))
    }

    fn verify_files(&self, results: &mut Vec<Value>, session: &mut Session) -> Result<(), Failure> {
        let mut outcome = Ok(());
        // A pattern such as `app-*` also matches the sidecars, which are checked with their files.
        let sidecars: BTreeSet<_> = self.files.iter().map(|file| sidecar::path_for(file)).collect();
        for file in self.files.iter().filter(|file| !sidecars.contains(*file)) {
            let name = ("file", file.to_string_lossy().into());
            match self.record(name, self.verify_file(file, session), results) {
                Ok(text) => text.map_or(Ok(()), |text| print_unless_quiet(&text, session))?,
                Err(failure) if outcome.is_ok() => outcome = Err(failure),
                Err(failure) => warn(failure),
            }
        }
        outcome
    }

    fn verify_file(&self, file: &Path, session: &Session) -> Result<Passed, Failure> {
        // A URL may hold credentials, so it is not repeated.
        if file.is_dir() || file.to_string_lossy().contains("://") {
            return Err(Failure::usage("FILE must be a backup file: name a target with --from"));
        }
        let input = CheckedInput::from_argument(file, session)?.spooled()?;
        let (name, path) = (&input.name, input.path().unwrap_or(file));
        let (kind, tables) = check_contents(name, path, input.sidecar.as_ref(), session.terminal)?;
        let taken_at = input.sidecar.as_ref().and_then(|sidecar| sidecar.facts.taken_at.as_deref());
        let time = taken_at.and_then(|time| time.parse().ok()).map(Timestamp::as_millisecond);
        let advice = match time {
            Some(_) => "Check the job that takes it",
            None => "Only its sidecar records that time. For scheduled backups, use --from",
        };
        self.check_age(name, time, advice)?;
        let (count, rows) = (tables.len(), tables.iter().sum::<u64>());
        let checksum = match &input.sidecar {
            Some(sidecar) if sidecar.has_checksum() => "it matches its sidecar",
            Some(_) => "it has been written to since its restore, so it has no checksum",
            None => "it has no sidecar",
        };
        Ok(Passed {
            text: format!("{name} is valid: tables {count}, rows {rows}; {checksum}"),
            fields: json!({
                "kind": if kind == Kind::Database { "database" } else { "sql" },
                "has_sidecar": input.sidecar.as_ref().is_some_and(Sidecar::has_checksum),
                "taken_at": taken_at,
                "tables": count,
                "rows": rows,
            }),
        })
    }

    fn verify_targets(
        &self,
        results: &mut Vec<Value>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let (dir, terminal) = (private_dir::enter()?, session.terminal);
        // Build the `restore` command that messages suggest, with only those URL parameters that
        // reading needs.
        let options = ArchiveOptions::with_from(self.from.as_deref()).to_repeat(session);
        let targets = point_in_time::targets(self.from.as_deref(), session)?;
        let command = advice!("quorlite restore").and([options]);
        let unread = targets.unread.iter();
        results.extend(
            unread.map(
                |target| json!({ "label": target.label, "ok": false, "error": target.reason }),
            ),
        );
        let has_log = targets.specs.iter().any(TargetSpec::has_log);
        let locations: Vec<_> = targets.specs.iter().map(|spec| spec.location.clone()).collect();
        for_each_target(targets, session, |spec| {
            let outcome = self.verify_target(&spec, &command.to_string(), &dir, terminal);
            let outcome = outcome.map_err(|failure| aim_at_copy(failure, &command, &spec.location));
            self.record(("label", spec.location.label.as_str().into()), outcome, results)
        })?;
        if locations.len() > 1 {
            verify_together(&locations, has_log, &command.to_string())
                .map_err(|error| aim_at_copy(error.into(), &command, &locations[0]))?;
        }
        if point_in_time::config_file(self.from.as_deref()).is_none() {
            check_own_data(session)?;
        }
        Ok(())
    }

    fn verify_target(
        &self,
        spec: &TargetSpec,
        command: &str,
        dir: &Path,
        terminal: Terminal,
    ) -> Result<Passed, Failure> {
        let _waiting = terminal.spinner("verifying");
        let (temp_dir, _remove_on_drop) = point_in_time::temp_dir_in(dir)?;
        let (verified, pins) = verify_with_pins(&spec.location, spec.has_log(), command, &temp_dir)
            .map_err(|error| with_advice(error, spec).with_dir_advice(dir, os::SET_TMPDIR))?;
        let VerifiedBackup { backup, time, end, verified_from, gaps } = verified;
        if let Some(age_max) = self.max_age
            && let Some(problem) = LastSeen::read(&spec.location, time)?.overdue(age_max)
        {
            return Err(Failure::not_ready(problem));
        }
        let time = time.and_then(|time| Timestamp::from_millisecond(time).ok());
        let fields = json!({
            "backup": backup,
            "newest_state_at": time.map(format_time),
            "last_entry": end.map(|end| end.entry),
            "replayed_from": verified_from,
            "gaps": gaps,
            "pins": pins,
        });
        let mut text = format!("{backup} is sound");
        text.extend(verified_from.map(|old| format!("; {old} and the log give the same pages")));
        text.extend(end.map(|end| format!("; the log is sound up to {end}")));
        text.extend((pins > 0).then(|| format!("; intact pinned backups: {pins}")));
        text.extend(gaps.into_iter().map(|gap| format!("\n{}", describe_gap(gap))));
        Ok(Passed { text, fields })
    }

    /// Fails if `time`, in milliseconds since 1970, is older than `--max-age` or is unknown.
    fn check_age(&self, subject: &str, time: Option<i64>, advice: &str) -> Result<(), Failure> {
        let Some(age_max) = self.max_age else { return Ok(()) };
        let since = |time| Duration::from_millis(u64::try_from(time).unwrap_or(0));
        let text = match time {
            Some(time) if os::wall_clock().saturating_sub(since(time)) <= age_max => return Ok(()),
            Some(time) => format!("is of {}", local_time(time)),
            None => "has no known time".to_owned(),
        };
        let allowed = duration::print_days(age_max);
        Err(Failure::not_ready(format!("{subject} {text}, and --max-age is {allowed}. {advice}")))
    }
}

impl LastSeen {
    /// Takes the latest of these times. One in the future is from a wrong clock, and would keep a
    /// dead machine alive.
    pub(super) fn new(times: impl IntoIterator<Item = Option<i64>>) -> Self {
        let limit = os::unix_milliseconds().saturating_add(CLOCK_AHEAD_MAX_MS);
        Self(times.into_iter().flatten().filter(|time| *time <= limit).max())
    }

    /// Takes the later of the target's sign of life and the time of its `newest` state.
    pub(super) fn read(
        location: &TargetLocation,
        newest: Option<i64>,
    ) -> Result<Self, ArchiveError> {
        let sign = location.store(&Stop::default())?.sign_of_life()?;
        Ok(Self::new([sign.map(|sign| sign.time), newest]))
    }

    /// Returns a message if the time is unknown, or more than `age_max` ago.
    pub(super) fn overdue(&self, age_max: Duration) -> Option<String> {
        let age = |time| u64::try_from(os::unix_milliseconds().saturating_sub(time)).unwrap_or(0);
        let when = match self.0.map(|time| Duration::from_millis(age(time))) {
            Some(age) if age <= age_max => return None,
            Some(age) => format!("{} ago", duration::in_words(age)),
            None => "at an unknown or future time".to_owned(),
        };
        Some(format!(
            "its source was last seen {when}, and --max-age is {}. Check that machine and its clock",
            duration::print_days(age_max)
        ))
    }
}

/// Checks a file as its sidecar requires. Returns its kind, and the number of rows in each table.
fn check_contents(
    name: &str,
    path: &Path,
    sidecar: Option<&Sidecar>,
    terminal: Terminal,
) -> Result<(Kind, Vec<u64>), Failure> {
    let check_structure = || {
        let file = inspect::check_header(name, path, terminal)?;
        let _waiting = terminal.spinner("checking");
        let rows = load::check_structure(&file.contents, || true);
        Ok((
            file.kind,
            rows.map_err(|error| inspect::load_failure(name, error))?.into_values().collect(),
        ))
    };
    if sidecar.is_some_and(|sidecar| sidecar.facts.settings.is_protected_file) {
        return check_structure();
    }
    let verified = inspect::examine(name, path, &inspect::temp_file_dir(), terminal);
    let verified = verified.and_then(VerifiedFile::loadable).map_err(|mut failure| {
        if sidecar.is_none() && failure.status == Status::BadFile && check_structure().is_ok() {
            failure.text += ". Its structure is intact, so the file may be healthy for an \
                application with its own collations or functions, although a server cannot load it";
        }
        failure
    })?;
    let tables = verified.elements()?.into_iter().filter(|element| element.kind == "table");
    Ok((verified.kind, tables.map(|table| table.rows.unwrap_or(0)).collect()))
}

/// Verifies the newest state and the pinned backups of a target, and also returns their number.
pub(super) fn verify_with_pins(
    location: &TargetLocation,
    has_log: bool,
    command: &str,
    temp_dir: &Path,
) -> Result<(VerifiedBackup, usize), ArchiveError> {
    Ok((verify(location, has_log, command, temp_dir)?, verify_pins(location, temp_dir)?))
}

/// Fails if a restore from the cluster's targets would return the data of another cluster, such as
/// a test cluster that was restored from them and then backed up to them.
fn check_own_data(session: &mut Session) -> Result<(), Failure> {
    let inventory: BackupInventory =
        serde_json::from_value(settings_call::get("backups", session)?)
            .map_err(|_| Failure::not_of_this_api())?;
    for target in &inventory.targets {
        if let Some(timeline) = target.timelines.iter().find(|timeline| timeline.is_foreign) {
            let doctor =
                session.client.settings().with_connection_options(advice!("quorlite doctor"));
            return Err(Failure::usage(format!(
                "a restore from {} would return another cluster's data, the timeline {}. If this \
                 cluster has the right rows, stop the other one's backups to that target. For the \
                 remedies, run: {doctor}",
                target.place, timeline.name
            )));
        }
    }
    Ok(())
}

fn with_advice(error: ArchiveError, spec: &TargetSpec) -> ArchiveError {
    let ArchiveError::Damaged(reason) = error else { return error };
    if let Some(file) = newest_manual_backup(spec) {
        return ArchiveError::Damaged(format!(
            "nothing was verified: this directory holds files of the command backup or dump, and \
             --from reads only targets of scheduled backups. To check the newest file, run: {}",
            advice!("quorlite verify {}", file.display())
        ));
    }
    ArchiveError::Damaged(format!(
        "{reason}. A restore may still work from an older backup. Check the target, and take a backup"
    ))
}

/// The option that keeps a suggested restore away from the cluster that the client would contact.
pub(super) fn to_copy() -> Advice {
    advice!("-o restored.db")
}

/// Adds [`to_copy`] to each suggested `command` if the backups are those of a protected file. Finding
/// that out costs requests, so it waits for a failure that needs it.
fn aim_at_copy(mut failure: Failure, command: &Advice, location: &TargetLocation) -> Failure {
    let plain = command.to_string();
    if failure.text.contains(&plain) && location.recorded_place().is_some() {
        failure.text = failure.text.replace(&plain, &command.clone().and([to_copy()]).to_string());
    }
    failure
}

/// Returns the newest manual backup, if the target is a directory without scheduled backups.
fn newest_manual_backup(spec: &TargetSpec) -> Option<PathBuf> {
    let paths = spec.location.files_of_unused_directory()?;
    let backups = paths.into_iter().filter(|path| path.is_file() && Sidecar::read(path).is_some());
    backups.max_by_key(|path| fs::metadata(path).and_then(|metadata| metadata.modified()).ok())
}
