//! Describes a finished backup in three forms: its sidecar (the metadata file `FILE.json`), the
//! summary line for the user, and the `--json` report.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::DecimalBytes;
use serde_json::{Value, json};

use super::download::Downloaded;
use super::fetch::BackupRequest;
use super::headers::BackupHeaders;
use super::retention::PrunedFiles;
use super::source::BackupFileFormat;
use crate::client::command_line::values::name_of;
use crate::client::failure::Failure;
use crate::client::input::sidecar::{BackupFacts, BackupForm, Sidecar, format_time};
use crate::client::terminal::warn;
use crate::common::duration::Span;
use crate::common::encrypt::Recipients;
use crate::common::util::hex;
use crate::engine::check::load;
use crate::engine::files::lineage::Lineage;

/// A backup that has been downloaded completely.
pub(super) struct FinishedBackup {
    /// The final path of the backup.
    pub(super) target: PathBuf,
    pub(super) headers: BackupHeaders,
    pub(super) downloaded: Downloaded,
    /// Orders the backups of one file name pattern, independently of the clock.
    pub(super) sequence: u64,
    /// Time from the start of the command until the backup was ready to be renamed into place.
    pub(super) took: Duration,
    /// A description of the damage, if the backup has corrupt indexes.
    pub(super) index_damage: Option<String>,
}

impl FinishedBackup {
    pub(super) fn warn_of_index_damage(&self) {
        if let Some(damage) = &self.index_damage {
            let (target, reason) = (self.target.display(), load::broken_live_index_message(damage));
            warn(format_args!("{target} is kept, but not verified: {reason}"));
        }
    }
}

impl BackupRequest<'_> {
    pub(super) fn build_sidecar(&self, done: &FinishedBackup) -> Sidecar {
        let FinishedBackup { target, headers: head, downloaded, sequence, took, index_damage } =
            done;
        // The sidecar is not encrypted, so it must not reveal the table names of an encrypted
        // backup. An empty list (all tables) is recorded, because the advice on restoring a dump
        // depends on it.
        let is_whole_dump =
            self.spec.format == BackupFileFormat::Sql && self.spec.tables.is_empty();
        let shows_tables = self.recipients.is_none() || is_whole_dump;
        Sidecar::new(BackupFacts {
            name: target.file_name().map(|name| name.to_string_lossy().into_owned()),
            sequence: Some(*sequence),
            bytes: Some(downloaded.bytes),
            sha256: Some(hex::encode(&downloaded.sha256)),
            is_verified: !self.options.no_verify && index_damage.is_none(),
            taken_at: Some(format_time(head.taken_at)),
            duration_seconds: (took.as_secs_f64() * 1000.0).round() / 1000.0,
            node: head.node.clone(),
            raft_index: head.index,
            raft_term: head.term,
            etag: head.etag.clone(),
            lineage: head.version.lineage.clone(),
            origin: Lineage::default(),
            inode: None,
            placed_at: None,
            source_file: head.source_file.clone(),
            settings: head.settings,
            form: BackupForm {
                format: Some(name_of(&self.spec.format)),
                vacuum: Some(self.spec.vacuum),
                compressed: Some(self.spec.is_packed()),
                tables: shows_tables.then(|| self.spec.tables.clone()),
                recipients: self.recipients.map(Recipients::short_names),
            },
        })
    }

    /// Prints the JSON report if `--json` was given: the sidecar's fields plus those in `extra`.
    pub(super) fn print(
        &self,
        path: &Path,
        sidecar: &Sidecar,
        mut extra: Value,
        output: &mut impl Write,
    ) -> Result<(), Failure> {
        if self.options.json {
            extra["path"] = json!(path.to_string_lossy());
            writeln!(output, "{}", sidecar.with(extra))?;
        }
        Ok(output.flush()?)
    }

    /// What the backups are taken of.
    pub(super) fn source_noun(&self) -> &'static str {
        if self.options.input.is_some() { "database" } else { "cluster" }
    }

    /// Prints the summary line.
    pub(super) fn report(&self, done: &FinishedBackup, sidecar: &Sidecar, pruning: &PrunedFiles) {
        let index = sidecar.facts.raft_index.map(|index| format!("raft index {index}, "));
        let delta = done
            .downloaded
            .transferred
            .map(|bytes| format!("{} transferred, ", DecimalBytes(bytes)));
        let took = Duration::from_millis(u64::try_from(done.took.as_millis()).unwrap_or(u64::MAX));
        self.terminal.remark(format!(
            "{}: {}, {}{}{}{}, {}{}",
            done.target.display(),
            DecimalBytes(done.downloaded.bytes),
            delta.unwrap_or_default(),
            index.unwrap_or_default(),
            if self.recipients.is_some() { "encrypted, " } else { "" },
            if sidecar.facts.is_verified { "verified" } else { "not verified" },
            Span::from(took),
            pruning_summary(pruning, self.source_noun()),
        ));
    }
}

/// Formats the result of pruning for the end of the summary line.
pub(super) fn pruning_summary(
    PrunedFiles { removed, spared, others }: &PrunedFiles,
    source: &str,
) -> String {
    let others = match others {
        0 => String::new(),
        1 => format!("; 1 backup of another {source} stays"),
        _ => format!("; {others} backups of other {source}s stay"),
    };
    listed("removed", removed)
        + &listed("kept for writes that the cluster may lack", spared)
        + &others
}

fn listed(label: &str, paths: &[PathBuf]) -> String {
    let names = paths.iter().filter_map(|path| path.file_name());
    let names: Vec<_> = names.map(|name| name.to_string_lossy()).collect();
    if names.is_empty() { String::new() } else { format!("; {label}: {}", names.join(", ")) }
}
