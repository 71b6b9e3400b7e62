//! The plan of a revert or of a restore of tables, which writes the SQL script and dry-runs it.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Read as _, Write as _};
use std::path::Path;

use super::assembly::END;
use super::definitions;
use super::entry::RevertedEntry;
use super::error::{
    BLAMED, ConflictCounts, Conflicts, RevertConflict, RevertError, without_position,
};
use super::file_transaction::DroppedTables;
use super::findings::{Findings, Reasons, Summary};
use super::foreign_keys::References;
use super::later::LaterWrites;
use super::new_ids::{NewId, NewIds};
use super::options::{Resolution, RevertOptions};
use super::restore_tables::RestoreFacts;
use super::rows::MANY_ROWS;
use super::script::RevertScript;
use super::table::ChangedTable;
use super::target::RevertTarget;
use super::unwritable::TableObstacles;
use super::verdict::Reason;
use crate::common::text::escaped;
use crate::engine::check::rehearse::{self, RehearsalError};
use crate::engine::compare::schema::FileSchema;
use crate::engine::compare::{self, Change, Comparison, Counts, Difference};
use crate::engine::generated_scripts::RESTORE_COMMENT;
use crate::engine::run::fault::FaultKind;
use crate::replication::storage::checked_file::CheckedFile;

/// The buffer size for writing the script, which is enough for its longest usual statements.
const WRITE_BYTES: usize = 128 << 10;

/// After this many passes, ties join whole tables. A long chain of rows would need one pass each.
const PRECISE_PASSES: u32 = 10;

/// After this many passes, the plan is refused.
const PASSES_MAX: u32 = 40;

/// The error with which a dry run ends instead of committing, so that its copy can be used again.
const REHEARSED: &str = "rehearsed";

/// The length to which a listed statement is cut.
const CHARACTERS_MAX: usize = 120;

/// A planned revert of an entry, or a planned restore of tables from a file.
pub(crate) struct RevertPlan {
    /// The differences from the wrong state to the old state. Its `old` side is therefore the state
    /// after the entry, and its `new` side the state before.
    pub(crate) preview: Comparison,
    /// `None` for a restore.
    pub(super) entry: Option<RevertedEntry>,
    pub(super) later: LaterWrites,
    pub(super) restore: RestoreFacts,
    /// Set if the script runs in an application's file.
    pub(super) obstacles: Option<TableObstacles>,
}

/// When a script is run on the copy of the live database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DryRun {
    Always,
    /// Not for many rows without a conflict. The script makes the same checks when it is applied.
    IfQuick,
    Never,
}

/// A script, and what it does.
pub(crate) struct Rehearsed {
    /// The differences that the script removes.
    pub(crate) differences: Vec<Difference>,
    pub(crate) counts: ConflictCounts,
    pub(crate) new_ids: Vec<NewId>,
    /// The later statements that may have depended on the mistake.
    pub(crate) statements: Vec<String>,
    /// The comment that identifies the script in the history.
    pub(crate) comment: String,
    /// Empty for a cluster.
    pub(crate) dropped: DroppedTables,
    /// Whether the script changes nothing.
    pub(crate) is_empty: bool,
    pub(super) reasons: Reasons,
    summary: Summary,
    doubts_of_new_ids: Vec<RevertConflict>,
    /// Also keeps its checksums available to code that opens it by its path.
    pub(crate) script: CheckedFile,
}

/// A row of a script's error: its table, slot, reason, foreign key and the value of that key.
type BlamedRow = (usize, Option<usize>, usize, usize, Option<String>);

impl RevertPlan {
    /// Returns the number of rows that differ between the two states.
    pub(crate) fn rows(&self) -> u64 {
        self.preview.tables().flat_map(|diff| &diff.rows).map(Counts::total).sum()
    }

    pub(super) fn open_live(&self, copy: &Path) -> Result<FileSchema, RevertError> {
        let mut live = compare::open(copy)?;
        live.keyed.clone_from(&self.preview.old.keyed);
        Ok(live)
    }

    /// Writes the script for the conflict-free rows into the file `script`, and runs it on `copy`,
    /// a copy of the live database that keeps its data. The caller must discard all the copy's
    /// [`rehearse::files`]. [`Rehearsed::check`] then decides whether the script may be applied.
    pub(crate) fn rehearse(
        &self,
        options: &RevertOptions,
        [copy, script]: [&Path; 2],
        dry_run: DryRun,
    ) -> Result<Rehearsed, RevertError> {
        let (preview, live) = (&self.preview, &self.open_live(copy)?);
        let (old, wrong) = (&preview.new, &preview.old);
        let mut writer = RevertScript { preview, old, wrong, live, new_ids: &NewIds::default() };
        self.check_schema(&writer)?;
        definitions::check(&writer)?;
        let tables = &ChangedTable::all(preview, live)?;
        self.check_needed(tables)?;
        let has_new_ids = options.has(Resolution::NewIds);
        let find_new_ids = || NewIds::find(tables, [old, live], &self.later);
        let new_ids = &if has_new_ids { find_new_ids()? } else { NewIds::default() };
        writer.new_ids = new_ids;
        let assumes = options.has(Resolution::AssumeUnaffected);
        let doubts = self.doubts(&writer);
        if !assumes && !doubts.is_empty() {
            return Err(RevertError::for_objects(doubts));
        }
        let unwritable = self.obstacles.as_ref().map(|all| all.unwritable_tables(&writer));
        let reused_ids = self.reused_ids(&writer, tables)?;
        let restore = reused_ids.as_ref().unwrap_or(&self.restore);
        let mut findings = Findings {
            later: &self.later,
            restore,
            options,
            new_ids,
            is_for_file: self.obstacles.is_some(),
            reasons: Reasons::new(unwritable.transpose()?.unwrap_or_default()),
            ties: if assumes { Default::default() } else { restore.ties.clone() },
            orphans: BTreeSet::new(),
            summary: Summary::default(),
        };
        findings.ties.connect(tables, [old, live])?;
        let mut done = self.settle(&writer, tables, findings, [copy, script], dry_run)?;
        if self.obstacles.is_some() {
            done.dropped = DroppedTables::read(&writer)?;
        }
        if self.entry.is_some()
            && !assumes
            && done.summary.resolutions.contains(&Resolution::NewIds)
        {
            done.doubts_of_new_ids = find_new_ids()?.doubts(live, self.enforces_keys());
        }
        Ok(done)
    }

    /// Writes the script again until no further row conflicts.
    fn settle(
        &self,
        writer: &RevertScript<'_>,
        tables: &[ChangedTable<'_>],
        mut findings: Findings<'_>,
        [copy, script]: [&Path; 2],
        dry_run: DryRun,
    ) -> Result<Rehearsed, RevertError> {
        let (preview, options) = (&self.preview, findings.options);
        let (references, statements) =
            (&References::find(writer)?, self.statements(options.has(Resolution::NewIds)));
        let has_statements = !statements.is_empty() && !options.has(Resolution::AssumeUnaffected);
        for pass in 0..PASSES_MAX {
            if pass >= PRECISE_PASSES {
                findings.ties.widen();
            }
            let comment =
                self.comment(options, &std::mem::take(&mut findings.summary), has_statements);
            let file = CheckedFile::rewrite(script)?;
            let mut out = BufWriter::with_capacity(WRITE_BYTES, file.clone());
            let counts = writer.write(&comment, (tables, references), &mut findings, &mut out)?;
            out.flush()?;
            let summary = &findings.summary;
            let is_copied =
                |diff: &Difference| diff.rows.is_none() && diff.change() == Change::Changed;
            // A copied index would also have the entries of the conflicting rows.
            if summary.is_blocked || summary.rows > 0 && preview.tables().any(is_copied) {
                let Summary { first, rows: count, .. } = findings.summary;
                let conflicts = Conflicts { first, count, ..Conflicts::default() };
                return Err(RevertError::Conflicts(conflicts));
            }
            if summary.has_new_ties || comment != self.comment(options, summary, has_statements) {
                continue;
            }
            let proved = counts.iter().map(Counts::total).sum();
            let differences = self.differences(tables, counts);
            let is_empty = differences.is_empty() && preview.pragmas.is_empty();
            let is_quick = proved < MANY_ROWS || summary.rows > 0 || has_statements;
            if !is_empty && (dry_run == DryRun::Always || dry_run == DryRun::IfQuick && is_quick) {
                let blamed = run(&file, copy)?;
                if !blamed.is_empty() {
                    self.add_blamed(blamed, (tables, references), &mut findings)?;
                    continue;
                }
            }
            let Findings { reasons, summary, .. } = findings;
            let unproved = if has_statements { statements.len() as u64 } else { 0 };
            let counts = ConflictCounts { proved, in_doubt: summary.rows, statements: unproved };
            return Ok(Rehearsed {
                differences,
                counts,
                new_ids: writer.new_ids.list(),
                statements,
                comment,
                dropped: DroppedTables::default(),
                is_empty,
                reasons,
                summary,
                doubts_of_new_ids: Vec::new(),
                script: file,
            });
        }
        Err(RevertError::Failed(
            "its rows depend on each other in a long chain of conflicts".to_owned(),
        ))
    }

    /// Records the rows that a dry run has found to conflict.
    fn add_blamed(
        &self,
        blamed: Vec<BlamedRow>,
        (tables, references): (&[ChangedTable<'_>], &References<'_>),
        findings: &mut Findings<'_>,
    ) -> Result<(), RevertError> {
        let (mut has_progress, mut obstacle) = (false, None);
        for (number, slot, code, reference, value) in blamed {
            let reason = Reason::OF_SCRIPT[code];
            if let Some(value) =
                value.filter(|value| references.at(reference).has_orphan(value, &self.preview.new))
            {
                has_progress |= findings.orphans.insert((reference, value));
            } else if slot.is_some_and(|slot| findings.reasons.set(number, slot, reason)) {
                has_progress = true;
                let partner = match reason {
                    Reason::NoParent => &references.at(reference).link.parent,
                    Reason::HasChildren => &references.at(reference).child,
                    _ => continue,
                };
                findings
                    .reasons
                    .partners
                    .entry((number, reason))
                    .or_default()
                    .insert(partner.clone());
            } else if reason == Reason::HasChildren {
                let why =
                    format!("rows of {} would lose their parents", references.at(reference).child);
                obstacle = Some(RevertConflict::for_object(&tables[number].name, why));
            } else {
                let why =
                    format!("a row cannot be kept, because {}", reason.describe(&tables[number]));
                obstacle = Some(RevertConflict::for_object(&tables[number].name, why));
            }
        }
        if has_progress {
            Ok(())
        } else {
            Err(RevertError::for_objects(obstacle.into_iter().collect()))
        }
    }

    /// Returns the differences with the numbers of rows that the script really changes.
    fn differences(&self, tables: &[ChangedTable<'_>], counts: Vec<Counts>) -> Vec<Difference> {
        let mut differences = self.preview.differences.clone();
        let counted =
            differences.iter_mut().filter(|diff| diff.kind == "table" && diff.rows.is_some());
        for ((difference, table), counts) in counted.zip(tables).zip(counts) {
            if !table.is_rebuilt || difference.change() == Change::Added {
                difference.rows = Some(counts);
            }
        }
        differences.retain(|diff| {
            diff.change() != Change::Changed
                || diff.rows != Some(Counts::default())
                || diff.counter.old != diff.counter.new
        });
        differences
    }

    /// Returns what cannot be proved about whole tables.
    fn doubts(&self, writer: &RevertScript<'_>) -> Vec<RevertConflict> {
        let why = "a later migration may have given its name, or that of a column, to another one";
        let altered =
            self.later.altered.iter().map(|name| RevertConflict::for_object(name, why.to_owned()));
        altered
            .chain(self.restore.doubts.clone())
            .chain(writer.new_ids.doubts(writer.live, self.enforces_keys()))
            .collect()
    }

    fn enforces_keys(&self) -> bool {
        self.entry.as_ref().is_some_and(|entry| entry.enforces_keys)
    }

    fn statements(&self, has_new_ids: bool) -> Vec<String> {
        let lines = self.later.unproved(has_new_ids).map(|statement| {
            let words: Vec<_> = statement
                .sql
                .split_whitespace()
                .chain(statement.parameters.split_whitespace())
                .collect();
            let text: String = words.join(" ").chars().take(CHARACTERS_MAX).collect();
            format!("entry {}: {}", statement.entry, escaped(text.into(), char::is_control))
        });
        lines.collect()
    }

    /// Returns the comment that begins the script. A later revert reads it to find out whether the
    /// entry was reverted exactly.
    fn comment(&self, options: &RevertOptions, summary: &Summary, has_statements: bool) -> String {
        let Some(entry) = &self.entry else { return RESTORE_COMMENT.to_owned() };
        let remarks = [
            (options.merges_rows(), "in part "),
            (options.has(Resolution::NewIds), "with new ids "),
            (options.conflicts && (summary.rows > 0 || has_statements), RevertTarget::WITH_FILE),
            (summary.has_gone_rows, "except deleted rows "),
        ];
        entry.target.comment(
            &remarks.iter().filter(|remark| remark.0).map(|remark| remark.1).collect::<String>(),
        )
    }

    /// Returns the sets of further options with which nothing conflicts. `refused` is the result of
    /// [`Self::rehearse`] with `options`. This overwrites the script.
    pub(crate) fn find_remedies(
        &self,
        options: &RevertOptions,
        files: [&Path; 2],
        refused: Option<&Rehearsed>,
    ) -> Vec<Vec<Resolution>> {
        let options = &RevertOptions { conflicts: false, ..options.clone() };
        // Each attempt shows which further options are needed.
        let search = |choice: Resolution| {
            let (mut more, mut needed) = (Vec::new(), refused.map(Rehearsed::needed_options));
            loop {
                let mut new = needed.unwrap_or_else(|| vec![Resolution::AssumeUnaffected]);
                new.iter_mut()
                    .filter(|own| **own == Resolution::KeepLater)
                    .for_each(|own| *own = choice);
                new.retain(|own| !options.with(&more).has(*own));
                // New ids may make the other options unnecessary.
                more.extend(if new.contains(&Resolution::NewIds) {
                    vec![Resolution::NewIds]
                } else {
                    new.first().map(|_| new.clone())?
                });
                needed = match self.rehearse(&options.with(&more), files, DryRun::Always) {
                    Ok(done) if !done.counts.has_conflicts() => {
                        return (!done.is_empty).then_some(more);
                    }
                    done => done.ok().map(|done| done.needed_options()),
                };
            }
        };
        let choices = [Resolution::KeepLater, Resolution::Overwrite];
        let mut remedies = Vec::new();
        for choice in choices
            .into_iter()
            .filter(|own| options.has(*own) || !choices.iter().any(|other| options.has(*other)))
        {
            let found = search(choice);
            let is_final = found.as_ref().is_some_and(|more| !more.contains(&choice));
            remedies.extend(found);
            if is_final {
                break;
            }
        }
        remedies
    }
}

impl Rehearsed {
    /// Fails if anything conflicts, unless the user has asked for a file of the conflicts.
    pub(crate) fn check(&self, options: &RevertOptions) -> Result<(), RevertError> {
        if options.conflicts || !self.counts.has_conflicts() {
            return Ok(());
        }
        let statements =
            if self.counts.statements > 0 { self.statements.clone() } else { Vec::new() };
        let (first, count) = (self.summary.first.clone(), self.summary.rows);
        Err(RevertError::Conflicts(Conflicts {
            first,
            count,
            statements,
            doubts_of_new_ids: self.doubts_of_new_ids.clone(),
            counts: Some(self.counts),
        }))
    }

    fn needed_options(&self) -> Vec<Resolution> {
        let assumes = self.counts.statements > 0;
        let is_needed = |own: &Resolution| {
            self.summary.resolutions.contains(own)
                || assumes && *own == Resolution::AssumeUnaffected
        };
        Resolution::ALL.into_iter().filter(is_needed).collect()
    }
}

/// Runs a script on `copy` and rolls it back. Returns the rows that it has found to conflict.
fn run(script: &CheckedFile, copy: &Path) -> Result<Vec<BlamedRow>, RevertError> {
    let end = format!("INSERT INTO quorlite_refusals VALUES('{REHEARSED}');");
    let mut text = script.reader().take(script.length() - END.len() as u64).chain(end.as_bytes());
    match rehearse::rehearse_on_copy(&mut text, copy) {
        Ok(()) => Ok(Vec::new()),
        Err(RehearsalError::Failed(message)) => {
            let message = without_position(&message);
            let blamed = if message == REHEARSED {
                Some("[]")
            } else {
                message.split_once(BLAMED).map(|(_, list)| list)
            };
            blamed
                .and_then(|list| serde_json::from_str(list).ok())
                .ok_or_else(|| RevertError::Failed(message.to_owned()))
        }
        Err(RehearsalError::Fault(fault)) => {
            let kind = if fault.kind == FaultKind::DiskFull {
                io::ErrorKind::StorageFull
            } else {
                io::ErrorKind::Other
            };
            Err(io::Error::new(kind, fault.to_string()).into())
        }
    }
}
