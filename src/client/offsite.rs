//! `verify` and `prune` look after the targets of `-auto-backup` from another machine. They need no
//! node. A target that fails does not keep them from the others.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::failure::{Failure, Status};
use super::session::Session;
use super::terminal::warn;
use super::values::read_duration;
use super::{past, private};
use crate::backup::{self, Pruning};
use crate::fields::Fields;
use crate::past::{ArchiveError, Location, Verified, local_time, verify};
use crate::{duration, os};

#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorlite verify -q --from backup.json --identity backup.key")]
pub(super) struct Verify {
    /// The file of -auto-backup that names the targets
    #[arg(long, value_name = "CONFIG")]
    from: Option<PathBuf>,
    /// Fail if the newest state at a target is older than this, even if nothing was written since
    #[arg(long, value_name = "DURATION", value_parser = read_duration)]
    max_age: Option<Duration>,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorlite prune -q --from backup.json --delay 168h")]
pub(super) struct Prune {
    /// The file of -auto-backup, with credentials that may remove
    #[arg(long, value_name = "CONFIG")]
    from: Option<PathBuf>,
    /// Go by the lists of this long ago, so that forged ones cannot remove anything before then
    #[arg(long, value_name = "DURATION", value_parser = read_duration)]
    delay: Option<Duration>,
    /// Say what would be removed, and remove nothing
    #[arg(long)]
    dry_run: bool,
}

impl Verify {
    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let (folder, terminal) = (private::enter()?, session.terminal);
        let from = self.from.iter().map(|file| format!(" --from {}", file.display()));
        let command = from.fold("quorlite restore".to_owned(), |all, more| all + &more);
        each(self.from.as_deref(), session, |location, fields| {
            let _waiting = terminal.waiting("verifying");
            let (scratch, _removed) = past::scratch_in(&folder)?;
            let verified = verify(location, fields, &command, &scratch).map_err(with_advice)?;
            verified
                .question
                .iter()
                .for_each(|text| warn(format_args!("a restore would ask: {text}")));
            self.check_age(&verified)?;
            let Verified { copy, end, proven_from, .. } = verified;
            let end = end.map(|end| format!("; the log is sound up to {end}")).unwrap_or_default();
            let proof = proven_from.map(|old| format!("; {old} and the log give the same pages"));
            Ok(format!("{copy} is sound{}{end}", proof.unwrap_or_default()))
        })
    }

    fn check_age(&self, verified: &Verified) -> Result<(), Failure> {
        let Some(age_max) = self.max_age else { return Ok(()) };
        let since = |time| Duration::from_millis(u64::try_from(time).unwrap_or(0));
        let text = match verified.time {
            Some(time) if os::wall_clock().saturating_sub(since(time)) <= age_max => return Ok(()),
            Some(time) => format!("is of {}", local_time(time)),
            None => "has no known time".to_owned(),
        };
        let allowed = duration::print(age_max);
        let text = format!("the newest state {text}, and --max-age is {allowed}. Check the node");
        Err(Failure::new(Status::NotReady, text))
    }
}

impl Prune {
    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let (how, mut has_one) = (Pruning { delay: self.delay, is_dry_run: self.dry_run }, false);
        each(self.from.as_deref(), session, |location, fields| {
            let Some(pruned) = backup::prune(location, fields, how)? else {
                return Ok("left to the leader, because it is not append-only".to_owned());
            };
            has_one = true;
            let done = if self.dry_run { "would remove" } else { "removed" };
            let (copies, others) = (pruned.copies.len(), pruned.other_files);
            let names = pruned.copies.iter().fold(String::new(), |all, name| all + "\n  " + name);
            Ok(format!("{done}: copies {copies}, other files {others}{names}"))
        })?;
        let text = "no target has \"append_only\": true, so there is nothing to prune";
        if has_one { Ok(()) } else { Err(Failure::usage(text)) }
    }
}

fn with_advice(error: ArchiveError) -> ArchiveError {
    let ArchiveError::Damaged(why) = error else { return error };
    ArchiveError::Damaged(format!(
        "{why}. A restore may still work from an older copy. Check the target, and take a backup"
    ))
}

/// Does `work` at each target and prints its result. The first failure gives the exit status.
fn each(
    from: Option<&Path>,
    session: &mut Session,
    mut work: impl FnMut(&Location, Fields) -> Result<String, Failure>,
) -> Result<(), Failure> {
    let mut targets = past::targets(from, session)?;
    if targets.len() == 1 {
        let (location, fields) = targets.remove(0);
        let text = work(&location, fields)?;
        return say(&text, session);
    }
    let mut status = None;
    for (location, fields) in targets {
        let label = &location.label;
        match work(&location, fields) {
            Ok(text) => say(&format!("target {label}: {text}"), session)?,
            Err(failure) => {
                warn(format_args!("target {label}: {failure}"));
                status.get_or_insert(failure.status);
            }
        }
    }
    status.map_or(Ok(()), |status| Err(Failure::silent(status)))
}

fn say(text: &str, session: &mut Session) -> Result<(), Failure> {
    if !session.terminal.is_quiet {
        writeln!(session.output, "{text}")?;
    }
    Ok(())
}
