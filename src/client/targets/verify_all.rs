//! `quorlite verify --all`, which checks every database below a directory or a bucket's prefix, and
//! prints one line for each.
//!
//! The full form gives each database the checks of `verify --from`. The quick form downloads
//! nothing, so it needs no key, but it never reports that a database can be restored.
//!
//! The quick form takes its times from the listings, so a fresh copy of a whole bucket looks
//! recent. It finds gaps only in the log of one running process, and so misses a lost upload of
//! `protect --once`.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::verify::{LastSeen, to_copy, verify_with_pins};
use crate::client::failure::{Failure, Status};
use crate::client::input::sidecar::format_time;
use crate::client::point_in_time::{self, temp_dir_in};
use crate::client::session::Session;
use crate::client::temporary::private_dir;
use crate::common::os;
use crate::common::text::escaped;
use crate::common::util::advice::{Advice, advice};
use crate::common::util::target_url::{TargetUrl, url_in};
use crate::recovery::restore::{ArchiveError, Downloads, FoundDatabase, find_databases};

/// The number of databases that are restored at once. Each needs temporary disk space.
const RESTORES_AT_ONCE: usize = 4;

pub(super) struct FleetCheck<'c> {
    /// The URL or the file of targets below which the databases are.
    pub(super) source: &'c Path,
    pub(super) is_quick: bool,
    pub(super) max_age: Option<Duration>,
    pub(super) is_json: bool,
}

/// The result for one database. The worst one, which is the last here, determines the exit status.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Restorable,
    /// The quick form has found nothing wrong.
    Listed,
    /// `protect` has found that its file was deleted, and nothing else is wrong.
    Deleted,
    /// The database has not been seen within `--max-age`.
    Overdue,
    /// A restore needs a choice, such as that of a timeline.
    Refused,
    /// A restore needs another key.
    Locked,
    /// This machine has failed, for example for lack of space.
    Unchecked,
    Unreachable,
    Damaged,
}

struct Report {
    verdict: Verdict,
    /// Times in milliseconds since 1970.
    newest_at: Option<i64>,
    seen_at: Option<i64>,
    /// Why the database cannot be restored or checked.
    error: Option<String>,
    /// Why it fails `--max-age`.
    overdue: Option<String>,
    /// Whether a restore has worked, which it may have for an overdue database too.
    is_restorable: bool,
}

impl FleetCheck<'_> {
    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let mut objects = Vec::new();
        let outcome = self.check_all(&mut objects, session);
        if self.is_json {
            let error = outcome.as_ref().err().map(|failure| &failure.text);
            let object = json!({ "ok": outcome.is_ok(), "error": error, "databases": objects });
            writeln!(session.output, "{object}")?;
        }
        session.output.flush()?;
        outcome
    }

    fn check_all(&self, objects: &mut Vec<Value>, session: &mut Session) -> Result<(), Failure> {
        let databases = self.find(session)?;
        let temp_dir = (!self.is_quick).then(private_dir::enter).transpose()?;
        let keys = session.client.settings().identity_files.iter();
        let keys = Advice::default().and(keys.map(|key| advice!("--identity {}", key.display())));
        let width = databases.iter().map(|database| database.path().chars().count()).max();
        let mut counts = BTreeMap::<Verdict, usize>::new();
        let check = |database: &FoundDatabase| self.check(database, temp_dir.as_deref(), &keys);
        os::for_each_parallel(&databases, RESTORES_AT_ONCE, check, |database, report| {
            *counts.entry(report.verdict).or_default() += 1;
            if self.is_json {
                objects.push(report.to_json(&database.path(), self.url_of(database)));
            } else if report.verdict.status() != Status::Done || !session.terminal.is_quiet {
                let line = report.line(&database.path(), width.unwrap_or(0));
                writeln!(session.output, "{}", escaped(line.into(), char::is_control))?;
            }
            session.output.flush()
        })?;
        let parts = counts.iter().map(|(verdict, count)| format!("{count} {}", verdict.word()));
        let summary = format!("databases: {}", parts.collect::<Vec<_>>().join(", "));
        match counts.keys().last().map_or(Status::Done, |worst| worst.status()) {
            Status::Done => session.terminal.remark(summary),
            status => return Err(Failure::new(status, summary)),
        }
        Ok(())
    }

    /// Finds at least one database.
    fn find(&self, session: &mut Session) -> Result<Vec<FoundDatabase>, Failure> {
        if self.url().is_some_and(|url| url.names_backups()) {
            return Err(Failure::usage(
                "--all needs the URL of a directory, but this one names the backups of one \
                 database: leave that name out, or use --from",
            ));
        }
        let _waiting = session.terminal.spinner("listing");
        let specs = point_in_time::targets_without_waiting(Some(self.source), session)?.specs;
        let [root] = &specs[..] else {
            return Err(Failure::usage("--all searches one place: give it a file with one target"));
        };
        let databases = find_databases(&root.location)?;
        if databases.is_empty() {
            return Err(Failure::bad_file(
                "there are no backups of any database there. Check the URL. If it is a disk, mount it",
            ));
        }
        Ok(databases)
    }

    /// Checks one database. Without a `temp_dir`, it relies on the listings.
    fn check(&self, database: &FoundDatabase, temp_dir: Option<&Path>, keys: &Advice) -> Report {
        let listed = database.listed.clone().unwrap_or_default();
        let (mut newest_at, mut seen) = (listed.newest_at, LastSeen::new([listed.seen_at]));
        let mut check = || {
            database.listed.as_ref().map_err(Clone::clone)?;
            let Some(temp_dir) = temp_dir else {
                if database.location.lists_no_times() {
                    seen = LastSeen::read(&database.location, listed.seen_at)?;
                }
                let damage = listed.damage.clone().map(ArchiveError::Damaged);
                return damage.map_or(Ok(Verdict::Listed), Err);
            };
            newest_at = self.restore(database, temp_dir, keys)?;
            seen = LastSeen::read(&database.location, newest_at)?;
            Ok(Verdict::Restorable)
        };
        let checked = check()
            .and_then(|verdict| Ok(database.deleted_at()?.map_or(verdict, |_| Verdict::Deleted)));
        let overdue =
            self.max_age.filter(|_| database.listed.is_ok() && checked != Ok(Verdict::Deleted));
        let overdue = overdue.and_then(|age_max| seen.overdue(age_max));
        let verdict = match &checked {
            Ok(_) if overdue.is_some() => Verdict::Overdue,
            Ok(verdict) => *verdict,
            Err(ArchiveError::Usage(_)) => Verdict::Refused,
            Err(ArchiveError::Locked(_)) => Verdict::Locked,
            Err(ArchiveError::Local(_)) => Verdict::Unchecked,
            Err(ArchiveError::Target(_)) => Verdict::Unreachable,
            Err(ArchiveError::Damaged(_)) => Verdict::Damaged,
        };
        let error = checked.err().map(|error| error.to_string());
        let is_restorable = error.is_none() && !self.is_quick;
        Report { verdict, newest_at, seen_at: seen.0, error, overdue, is_restorable }
    }

    /// Restores a database in a directory of its own, and returns the time of its newest state.
    fn restore(
        &self,
        database: &FoundDatabase,
        dir: &Path,
        keys: &Advice,
    ) -> Result<Option<i64>, ArchiveError> {
        let (temp_dir, _remove_on_drop) =
            temp_dir_in(dir).map_err(|failure| ArchiveError::Local(failure.text))?;
        let from = self.url_of(database).unwrap_or_else(|| "FILE".to_owned());
        let command =
            advice!("quorlite restore --from {}", from).and([keys.clone(), to_copy()]).to_string();
        // A cache for each database frees its space early, and keeps equal file names apart.
        let location = database.location.clone().caching(Downloads::new(dir));
        // `false`: whether the target has an archive is decided by its files.
        let verified = verify_with_pins(&location, false, &command, &temp_dir);
        Ok(verified.map_err(|error| error.with_dir_advice(dir, os::SET_TMPDIR))?.0.time)
    }

    fn url(&self) -> Option<TargetUrl<'_>> {
        TargetUrl::parse(url_in(self.source)?).ok()
    }

    /// The URL with which `--from` reads this database, if the search began with a URL.
    fn url_of(&self, database: &FoundDatabase) -> Option<String> {
        self.url()?.below(&database.dir, &database.name)
    }
}

impl Verdict {
    fn word(self) -> &'static str {
        match self {
            Self::Restorable => "restorable",
            Self::Listed => "listed",
            Self::Deleted => "deleted",
            Self::Overdue => "overdue",
            Self::Refused => "refused",
            Self::Locked => "locked",
            Self::Unchecked => "unchecked",
            Self::Unreachable => "unreachable",
            Self::Damaged => "damaged",
        }
    }

    fn status(self) -> Status {
        match self {
            Self::Restorable | Self::Listed | Self::Deleted => Status::Done,
            Self::Overdue => Status::NotReady,
            Self::Refused | Self::Locked => Status::Usage,
            Self::Unchecked => Status::LocalFile,
            Self::Unreachable => Status::Unreachable,
            Self::Damaged => Status::BadFile,
        }
    }
}

impl Report {
    fn line(&self, name: &str, width: usize) -> String {
        let [newest, seen] = self.times().map(|time| time.unwrap_or_else(|| "unknown".to_owned()));
        let word = self.verdict.word();
        let mut line = format!("{word:11} {name:width$}  newest {newest}  seen {seen}");
        for problem in self.error.iter().chain(&self.overdue) {
            line.extend(problem.lines().map(|part| format!("  {}", part.trim())));
        }
        line
    }

    fn to_json(&self, name: &str, url: Option<String>) -> Value {
        let [newest, seen] = self.times();
        let is_known = self.is_restorable || self.verdict == Verdict::Damaged;
        json!({
            "name": name,
            "url": Value::from(url),
            "ok": self.verdict.status() == Status::Done,
            "result": self.verdict.word(),
            "restorable": is_known.then_some(self.is_restorable),
            "overdue": self.overdue.is_some(),
            "newest_state_at": newest,
            "last_seen_at": seen,
            "error": self.error.as_ref().or(self.overdue.as_ref()),
        })
    }

    fn times(&self) -> [Option<String>; 2] {
        [self.newest_at, self.seen_at]
            .map(|time| Timestamp::from_millisecond(time?).ok().map(format_time))
    }
}
