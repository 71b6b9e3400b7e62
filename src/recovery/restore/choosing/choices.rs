//! Builds the message that asks the user to choose among diverged timelines.
//!
//! A *timeline* is a series of states of one cluster. Timelines have *diverged* if none descends
//! from all the others, for example when a restored cluster and its original both continue to
//! write. A restore cannot choose then, so the message lists each timeline with its last write, its
//! size and the command that restores it.

use std::fmt::Write as _;

use super::descent::TimelineStates;
use super::moment::local_time;
use crate::engine::write::changes::database_bytes_after;
use crate::recovery::restore::error::FetchError;
use crate::recovery::restore::format::catalogue::BackupRecord;
use crate::recovery::restore::reading::presence::UnreadTarget;
use crate::recovery::restore::reading::reader::Archive;
use crate::replication::command::{Changes, Command, Work};

/// How the caller wants diverged timelines to be handled.
#[derive(Clone, Debug, Default)]
pub struct TimelineOptions {
    /// The timeline that the user has named.
    pub(crate) timeline: Option<String>,
    /// Whether the name means the end of that very timeline, and not what continues it; see
    /// `named`.
    pub(crate) is_exact: bool,
    /// Whether the restore is that of a node's start, which records the name for later starts.
    pub(crate) is_start: bool,
    /// The targets that the caller knows of, but cannot open.
    pub(crate) unread: Vec<UnreadTarget>,
    /// Set if the user named an earlier timeline that this one continues. That choice was made
    /// before, so it abandons no further timelines now.
    pub(crate) is_old_choice: bool,
    /// The user's command line, from which the suggested commands are built.
    pub(crate) command: String,
    /// If timelines have diverged, use the one that was stored last. For callers that restore
    /// nothing.
    pub(crate) accepts_any: bool,
}

impl TimelineOptions {
    /// Whether the restore declares all other timelines abandoned.
    pub(crate) fn abandons_others(&self) -> bool {
        self.timeline.is_some() && !self.is_old_choice
    }

    /// The user's command without its `--timeline`, so that another one can be added.
    pub(super) fn command_without_name(&self) -> String {
        let Some(name) = &self.timeline else { return self.command.clone() };
        let command = self.command.replace(&format!(" --timeline={name}"), "");
        command.replace(&format!(" --timeline {name}"), "")
    }
}

pub(in crate::recovery::restore) fn diverged_error(
    diverged: &[TimelineStates<'_>],
    archives: &[&Archive],
    options: &TimelineOptions,
) -> FetchError {
    FetchError::Diverged(format!(
        "several sources have written here, or one was rolled back, and none descends from the \
         others. Nothing was changed. Choose a timeline with --timeline:{}",
        list_choices(diverged, archives, options)
    ))
}

/// Describes each timeline on a new line, followed by the command that restores it.
pub(super) fn list_choices(
    timelines: &[TimelineStates<'_>],
    archives: &[&Archive],
    options: &TimelineOptions,
) -> String {
    let mut text = String::new();
    for timeline in timelines {
        let first =
            timeline.0.iter().map(|state| state.backup.taken_at).filter(|time| *time > 0).min();
        let mut command = options.command_without_name();
        if timeline.logs().next().is_none() {
            command = command.replace("--at latest", "--newest-copy");
        }
        let (name, from, end) =
            (timeline.name(), local_time(first.unwrap_or(0)), describe_end(timeline, archives));
        write!(text, "\n  {name}  from {from}, {end}\n    {command} --timeline={name}").ok();
    }
    text
}

/// Describes the timeline's last write, and the size of the database after it. Figures from an
/// older backup are left out, because they would mislead.
pub(super) fn describe_end(timeline: &TimelineStates<'_>, archives: &[&Archive]) -> String {
    let head = timeline.head();
    let (changed, mut time) =
        (head.data_version.changed, format!("by {}", local_time(head.backup.taken_at)));
    if let Some(end) = timeline.logs().next().filter(|end| end.may_be_later) {
        return format!(
            "last entry at {}, in a log that cannot be read",
            local_time(end.backup.taken_at)
        );
    }
    let backup = timeline
        .backups()
        .find(|state| state.data_version.changed == changed)
        .map(|state| &state.backup);
    let mut bytes = backup.map(|record| record.file.bytes).filter(|bytes| *bytes > 0);
    let mut matching = archives
        .iter()
        .filter(|archive| timeline.logs().any(|end| end.backup.name == archive.timeline()));
    if let Some((at, after)) = matching.find_map(|archive| describe_write(archive, changed.index)) {
        (time, bytes) = (format!("at {}", local_time(at)), after.or(bytes));
    }
    let mut text = format!("last write {time} in entry {}", changed.index);
    text.extend(bytes.map(|bytes| format!(", a database of {bytes} bytes")));
    let rows = backup.and_then(BackupRecord::rows);
    text.extend(rows.map(|rows| format!(", {rows} {}", if rows == 1 { "row" } else { "rows" })));
    text
}

/// Returns the time of an entry, and the size of the database after it if the entry records
/// that.
fn describe_write(archive: &Archive, index: u64) -> Option<(i64, Option<u64>)> {
    let entries = archive.after(index.checked_sub(1)?).ok()?.next().ok()??.ok()?;
    let entry = entries.first()?;
    let Command { stamp, work } = Command::decode(entry.command()?).ok()?;
    let Work::Pages(pages) = work else { return Some((stamp.unix_milliseconds, None)) };
    let bytes = match pages.changes {
        Changes::Here(range) => database_bytes_after(&entry.body[range]),
        Changes::InBody(_) => bytes_from_body(archive, index),
    };
    Some((stamp.unix_milliseconds, bytes))
}

/// Reads the size of the database from the start of an entry's detached body, without
/// downloading the rest.
fn bytes_from_body(archive: &Archive, index: u64) -> Option<u64> {
    let stored = archive.store.open(&archive.store.body_path(archive.timeline(), index)).ok()??;
    let packed = archive.store.keys.identities.open(stored).ok()?;
    database_bytes_after(std::io::BufReader::new(zstd::Decoder::new(packed).ok()?))
}
