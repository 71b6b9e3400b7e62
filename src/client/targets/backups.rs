//! The commands for scheduled backups: `backups` and `prune`.
//!
//! The leader stores scheduled backups at targets (a directory, a bucket or a command). `backups`
//! lists what can be restored from them, grouped by timeline (a series of states of the database),
//! and `backups now` takes the backups immediately. Most other `backups` actions are dispatched to
//! `backup_targets`, `backup_sync` and `backup_pins`.
//!
//! `prune` maintains the targets from another machine, and needs no running node if `--from` is
//! given. A failure at one target does not stop it from processing the others.

use std::cmp::Reverse;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use super::configure::{self, AddTargetOptions};
use super::pins;
use super::stored_tree::StoredTree;
use super::sync::{SyncOptions, WORK_MAX};
use super::verify_all::FleetCheck;
use crate::client::answers::read;
use crate::client::command_line::values::read_duration;
use crate::client::connection::{ClientCall, ConnectionSettings, TimeoutPolicy};
use crate::client::failure::{Failure, Status};
use crate::client::output::screen::message;
use crate::client::point_in_time::{self, FoundTargets, config_file, targets_required};
use crate::client::session::{self, Session};
use crate::client::terminal::warn;
use crate::common::util::advice::advice;
use crate::common::util::stop::Stop;
use crate::recovery::backup::{self, OnDemandAnswer, PruneOptions, TargetSpec};
use crate::recovery::restore::{BackupInventory, ListedTimeline, PinName, inventory, local_time};

/// Printed after a listing that has diverged timelines, of which none continues the others.
const DIVERGED_TIMELINES: &str = "None of the diverged timelines descends from the others, so \
    restoring the newest state requires --timeline. To resolve this, restore one by its name, or \
    start the protect that has the right data with --supersede. On the server that has it, run: \
    quorlite backups claim";

/// The warning that the user must confirm before `backups claim`, which makes later restores choose
/// this cluster's timeline.
const CLAIM: &str = "From now on, a restore uses this cluster's data, and leaves out the writes \
    that only other timelines have. Their files stay, and --timeline with --exact restores them.";

/// Explains `--from` to a user who meant the option of the command `backup`.
const FROM_HINT: &str = "Here --from specifies a backup target. To choose the node that takes a \
    backup by hand, use `quorlite backup --from any FILE`";

#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorlite backups add s3://bucket/app --keep 30d

Every night at 03:00 UTC, to a directory:
  quorlite backups add 'file:///mnt/nas?schedule=0 3 * * *'")]
pub(crate) struct BackupsCommand {
    /// `list`, the default, lists the backups, and `targets` lists the backup targets. `add` adds
    /// the targets in a URL or file, and `remove LABEL` removes one. `now` takes the backups
    /// immediately and waits for them. `sync` waits until the targets have all writes. `resume
    /// CLUSTER --from URL` adds the targets of a lost cluster. `claim` makes restores use this
    /// cluster's timeline if timelines have diverged. `accept LABEL` starts backups to a new,
    /// emptied or swapped target. `unpin NAME` deletes a pinned backup
    #[arg(value_parser = [
        "list", "now", "sync", "add", "resume", "remove", "targets", "claim", "accept", "unpin",
    ])]
    #[arg(hide_possible_values = true)]
    action: Option<String>,
    /// The URL or file for add, the URL or label for remove, the label for accept, or the name for
    /// resume and unpin
    #[arg(value_name = "URL|FILE|LABEL")]
    operand: Option<String>,
    #[command(flatten)]
    adding: AddTargetOptions,
    /// The URL or file that specifies the targets; by default, the server is asked
    #[arg(long, value_name = "URL|FILE")]
    from: Option<PathBuf>,
    /// For now: pin the backup under this name, so that retention never removes it
    #[arg(long, value_name = "NAME", value_parser = PinName::parse)]
    pin: Option<PinName>,
    /// For claim and unpin: do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

impl BackupsCommand {
    pub(crate) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        self.adding.check_keep()?;
        if self.from.as_deref().is_some_and(is_node) {
            return Err(Failure::usage(FROM_HINT));
        }
        match (self.action.as_deref(), self.operand.as_deref()) {
            (action, _) if self.yes && !matches!(action, Some("claim" | "unpin")) => {
                Err(Failure::usage("--yes needs backups claim or backups unpin"))
            }
            (action, _) if self.pin.is_some() && action != Some("now") => {
                Err(Failure::usage("--pin needs backups now"))
            }
            (Some("resume"), Some(cluster)) => {
                self.adding.resume(cluster, self.from.as_deref(), self.json, session)
            }
            (Some(action), _)
                if !["list", "resume", "unpin"].contains(&action) && self.from.is_some() =>
            {
                Err(Failure::usage(format!(
                    "backups {action} cannot be used with --from. {FROM_HINT}"
                )))
            }
            (Some("add"), Some(file)) => self.adding.add(file, self.json, session),
            _ if self.adding.is_given() => {
                Err(Failure::usage("that option needs backups add URL|FILE"))
            }
            (Some("sync"), None) => {
                SyncOptions { timeout: self.adding.timeout, as_json: self.json }.sync(session)
            }
            (Some("accept"), Some(label)) => {
                SyncOptions { timeout: self.adding.timeout, as_json: self.json }
                    .accept(label, session)
            }
            _ if self.adding.timeout.is_some() => {
                Err(Failure::usage("--timeout needs backups add, resume, accept or sync"))
            }
            (Some("remove"), Some(label)) => configure::remove(label, self.json, session),
            (Some("targets"), None) => configure::show(self.json, session),
            (Some("claim"), None) => {
                self.confirm_claim(session).and_then(|()| self.list_or_take(session))
            }
            (Some("unpin"), Some(name)) => {
                let answer = pins::unpin(name, self.from.as_deref(), self.yes, session)?;
                self.print_response(&answer, true, session)
            }
            (Some("now"), None) if let Some(name) = &self.pin => {
                self.print_response(&pins::pin(name, session)?, true, session)
            }
            (Some("now" | "list") | None, None) => self.list_or_take(session),
            _ => Err(Failure::usage(
                "backups takes now, sync, targets, claim, resume CLUSTER, add URL|FILE, \
                 accept LABEL, remove LABEL or unpin NAME",
            )),
        }
    }

    fn confirm_claim(&self, session: &mut Session) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        let response = send_to_leader("backups", false, session)?;
        if !session::is_interactive()? {
            return Err(Failure::usage(format!(
                "{CLAIM}\nNothing was changed. Without a terminal, confirm with --yes"
            )));
        }
        write_inventory(&read(&response)?, &mut io::stderr())?;
        session::confirm(CLAIM)
    }

    /// Lists the backups or, for `backups now` and `backups claim`, takes new ones.
    fn list_or_take(&self, session: &mut Session) -> Result<(), Failure> {
        let is_claim = self.action.as_deref() == Some("claim");
        let is_backup_now = is_claim || self.action.as_deref() == Some("now");
        let waiting = session.terminal.spinner(if is_backup_now {
            "backing up"
        } else {
            "reading the targets"
        });
        let response = if !is_backup_now && let Some(source) = &config_file(self.from.as_deref()) {
            let targets = point_in_time::targets(self.from.as_deref(), session)?;
            let locations = targets.specs.into_iter().map(|spec| spec.location);
            let listed = inventory(locations, || None, &Stop::default());
            let mut below = || StoredTree::list(&source.to_string_lossy(), session);
            if listed.targets.iter().all(|target| target.timelines.is_empty())
                && below().is_ok_and(|tree| tree.is_of_directory())
            {
                drop(waiting);
                return FleetCheck { source, is_quick: true, max_age: None, is_json: self.json }
                    .run(session);
            }
            json!(listed)
        } else {
            send_to_leader(
                if is_claim { "backups/claim" } else { "backups" },
                is_backup_now,
                session,
            )?
        };
        drop(waiting);
        self.print_response(&response, is_backup_now, session)
    }

    /// Prints the outcome at each target if `is_change` is set, and otherwise the list of backups.
    fn print_response(
        &self,
        response: &Value,
        is_change: bool,
        session: &mut Session,
    ) -> Result<(), Failure> {
        if self.json {
            writeln!(session.output, "{response}")?;
        }
        if is_change {
            self.print_taken(&read(response)?, session)
        } else {
            self.print_inventory(&read(response)?, session)
        }
    }

    fn print_taken(&self, taken: &OnDemandAnswer, session: &mut Session) -> Result<(), Failure> {
        for target in &taken.targets {
            if let Some(backup) = &target.backup
                && !self.json
            {
                let [label, result, backup] = [&target.label, &target.result, backup].map(message);
                print_unless_quiet(&format!("target {label}: {result}, {backup}"), session)?;
            }
        }
        session.output.flush()?;
        super::sync::warn_of_targets(&taken.targets);
        warn_of_errors(
            taken.targets.iter().map(|target| (&target.label, &target.error)),
            Status::Refused,
        )
    }

    fn print_inventory(
        &self,
        inventory: &BackupInventory,
        session: &mut Session,
    ) -> Result<(), Failure> {
        if !self.json {
            write_inventory(inventory, &mut session.output)?;
            for line in lost_write_notices(inventory, session.client.settings()) {
                writeln!(session.output, "{line}")?;
            }
        }
        session.output.flush()?;
        warn_of_errors(
            inventory.targets.iter().map(|target| (&target.label, &target.error)),
            Status::Unreachable,
        )
    }
}

/// Whether `from` is a value for `backup --from`, and not a target's URL or an existing file.
fn is_node(from: &Path) -> bool {
    let is_node_url = |text: &str| text.starts_with("http://") || text.starts_with("https://");
    from.to_str().is_some_and(|text| matches!(text, "leader" | "any") || is_node_url(text))
        && !from.exists()
}

/// Prints the errors among the `(label, error)` pairs of the targets. Fails with `status` if there
/// are any.
fn warn_of_errors<'t>(
    targets: impl Iterator<Item = (&'t String, &'t Option<String>)>,
    status: Status,
) -> Result<(), Failure> {
    let mut result = Ok(());
    for (label, error) in targets.filter_map(|(label, error)| Some((label, error.as_ref()?))) {
        warn(format_args!("target {}: {}", message(label), message(error)));
        result = Err(Failure::silent(status));
    }
    result
}

/// Sends a POST to `route` if `is_backup_now` is set, and otherwise a GET. Returns the JSON report.
fn send_to_leader(
    route: &str,
    is_backup_now: bool,
    session: &mut Session,
) -> Result<Value, Failure> {
    // Taking a second backup does no harm, so the request may be retried like a read.
    let call = ClientCall::get(route).with_timeout(TimeoutPolicy::Transfer(WORK_MAX));
    let response = session
        .client
        .send(ClientCall { method: if is_backup_now { "POST" } else { "GET" }, ..call });
    let advice = if is_backup_now {
        ""
    } else {
        ". To read a target directly, specify its URL or file with --from"
    };
    let response =
        response.map_err(|error| Failure::new(error.status, format!("{}{advice}", error.text)))?;
    super::sync::parse_report(response)
}

/// Prints the timelines, backups and pins (named backups that retention keeps) of each target.
fn write_inventory(inventory: &BackupInventory, output: &mut impl Write) -> io::Result<()> {
    for target in &inventory.targets {
        writeln!(output, "target {}: {}", message(&target.label), message(&target.place))?;
        if let Some(record) = &target.retention {
            writeln!(output, "  retention: {}", backup::describe_retention(record))?;
        }
        for timeline in &target.timelines {
            // The rank is `newest`, `earlier`, or `rival` for a diverged timeline.
            let (name, rank) = (message(&timeline.name), message(&timeline.rank));
            let rank = if rank == "rival" { "diverged" } else { &rank };
            writeln!(output, "\n  timeline {name} ({rank})")?;
            if let Some(file) = timeline.lost_file.as_deref().map(message) {
                writeln!(output, "    lost    {file}, which the newest state needs")?;
            }
            for span in &timeline.log {
                let from = time(&span.from);
                let to = span.to.as_deref().map_or_else(|| "an unknown time".to_owned(), time);
                let (first, last) = (span.first_entry, span.last_entry);
                writeln!(output, "    log     {from} to {to}, entries {first} to {last}")?;
            }
            for backup in &timeline.backups {
                let figures = [backup.stored_bytes, backup.rows];
                let facts = backup_columns(backup.taken_at.as_deref(), figures, &backup.health);
                writeln!(output, "    backup  {facts}  {}", message(&backup.name))?;
            }
        }
        if !target.pins.is_empty() {
            writeln!(output, "\n  pinned backups")?;
        }
        for pin in &target.pins {
            let facts =
                backup_columns(pin.taken_at.as_deref(), [pin.stored_bytes, pin.rows], &pin.health);
            writeln!(output, "    pin     {facts}  {}", message(&pin.name))?;
        }
        writeln!(output)?;
    }
    if inventory.has_rivals { writeln!(output, "{DIVERGED_TIMELINES}") } else { Ok(()) }
}

/// Formats the columns between the kind and the name of a backup. `figures` holds its size in bytes
/// and its number of rows.
fn backup_columns(taken_at: Option<&str>, figures: [Option<u64>; 2], health: &str) -> String {
    let noun = if figures[1] == Some(1) { "row" } else { "rows" };
    let [bytes, rows] =
        figures.map(|known| known.map_or("?".to_owned(), |number| number.to_string()));
    let (taken, health) = (time(taken_at.unwrap_or_default()), message(health));
    format!("{taken:29}  {bytes:>11} bytes  {rows:>9} {noun:4}  {health:12}")
}

fn time(rfc3339: &str) -> String {
    let time = rfc3339.parse().map(jiff::Timestamp::as_millisecond);
    time.map_or_else(|_| "?".to_owned(), local_time)
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorlite prune -q --from backup.json --delay 7d")]
pub(crate) struct PruneCommand {
    /// The URL or file of the targets, with credentials that can delete; by default, the cluster is
    /// asked
    #[arg(long, value_name = "URL|FILE")]
    from: Option<PathBuf>,
    /// Use the catalogue as it was this long ago, so that a forged one takes effect only after this
    /// delay
    #[arg(long, value_name = "DURATION", value_parser = read_duration)]
    delay: Option<Duration>,
    /// Remove only this timeline, including the writes that no other timeline has
    #[arg(long, value_name = "NAME", conflicts_with = "delay")]
    timeline: Option<String>,
    /// Show what would be removed, but remove nothing
    #[arg(long)]
    dry_run: bool,
}

impl PruneCommand {
    pub(crate) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        // Without `--from` or `QUORLITE_ARCHIVE`, the retention would come from a node, and
        // `--delay` must not trust any node.
        if self.delay.is_some() && config_file(self.from.as_deref()).is_none() {
            return Err(targets_required(
                "--delay does not trust the retention that a node reports",
            ));
        }
        let timeline = self.timeline.as_deref();
        let (delay, is_dry_run) = (self.delay, self.dry_run);
        let is_given = config_file(self.from.as_deref()).is_some();
        for_each_target(point_in_time::targets(self.from.as_deref(), session)?, session, |spec| {
            if timeline.is_none() {
                check_retention(&spec, is_given)?;
            }
            let has_default_keep = spec.has_default_keep;
            let options = PruneOptions { timeline, delay, is_dry_run, has_default_keep };
            let pruned = backup::prune(&spec.location, spec.fields, options)?;
            let done = if self.dry_run { "would remove" } else { "removed" };
            let (backups, others) = (pruned.backups.len(), pruned.other_files);
            let names = pruned.backups.iter().fold(String::new(), |all, name| all + "\n  " + name);
            Ok(Some(format!("{done}: backups {backups}, other files {others}{names}")))
        })
    }
}

/// Refuses to prune by a default retention, or by one in minutes where months may have been meant.
/// Either could remove backups that the cluster is configured to keep for longer. A target that
/// the user has not `given` comes from a node, whose default gives way to the recorded retention.
fn check_retention(spec: &TargetSpec, is_given: bool) -> Result<(), Failure> {
    if spec.has_default_keep && is_given {
        return Err(Failure::usage(
            "specify the retention in the URL, such as ?keep=30d. Add &append_only=true if the \
             target is append-only",
        ));
    }
    let warning = spec.safeguards().ok().and_then(|safeguards| safeguards.minutes_warning());
    warning.map_or(Ok(()), |warning| Err(Failure::usage(format!("nothing was removed: {warning}"))))
}

/// Runs `work` for each target and prints its result. The first failure determines the exit status.
pub(crate) fn for_each_target(
    targets: FoundTargets,
    session: &mut Session,
    mut work: impl FnMut(TargetSpec) -> Result<Option<String>, Failure>,
) -> Result<(), Failure> {
    // `unread` has a message for each target of the cluster that this client cannot read.
    let FoundTargets { mut specs, unread } = targets;
    if specs.len() == 1 && unread.is_empty() {
        return work(specs.remove(0))?.map_or(Ok(()), |text| print_unless_quiet(&text, session));
    }
    let mut status = None;
    for spec in specs {
        let label = spec.location.label.clone();
        match work(spec) {
            Ok(Some(text)) => print_unless_quiet(&format!("target {label}: {text}"), session)?,
            Ok(None) => {}
            Err(failure) => {
                warn(format_args!("target {label}: {failure}"));
                status.get_or_insert(failure.status);
            }
        }
    }
    for failure in unread.iter().map(|reason| targets_required(&reason.to_string())) {
        status.get_or_insert(failure.status);
        warn(failure);
    }
    status.map_or(Ok(()), |status| Err(Failure::silent(status)))
}

pub(crate) fn print_unless_quiet(text: &str, session: &mut Session) -> Result<(), Failure> {
    if !session.terminal.is_quiet {
        writeln!(session.output, "{text}")?;
    }
    Ok(())
}

/// Builds the notices at the end of `quorlite backups` about writes that the cluster has lost, but
/// that a backup target still has. Each notice gives the `restore` command for their timeline.
///
/// Returns one line for each timeline with lost writes, starting with the one that reaches the
/// highest log entry.
fn lost_write_notices(inventory: &BackupInventory, settings: &ConnectionSettings) -> Vec<String> {
    let timelines = inventory.targets.iter().flat_map(|target| &target.timelines);
    let mut lost: Vec<_> =
        timelines.filter_map(|timeline| Some((timeline.lost_up_to?, timeline))).collect();
    lost.sort_by_cached_key(|(entry, timeline)| (Reverse(*entry), timeline.log.is_empty()));
    lost.dedup_by(|a, b| a.1.name == b.1.name);
    lost.iter().map(|(entry, timeline)| lost_write_notice(*entry, timeline, settings)).collect()
}

fn lost_write_notice(
    entry: u64,
    timeline: &ListedTimeline,
    settings: &ConnectionSettings,
) -> String {
    let name = &timeline.name;
    let restore = settings.with_connection_options(if timeline.log.is_empty() {
        advice!("quorlite restore --newest-copy --timeline={}", name)
    } else {
        advice!("quorlite restore --at latest --timeline={}", name)
    });
    message(format_args!(
        "The timeline {name} has writes up to entry {entry} that the cluster has lost. `{restore}` \
         replaces the current rows with its rows."
    ))
}
