//! Restores a state to a local file, for `restore -o` and for `protect --restore-if-missing`.
//!
//! The result is either a copy or a file *in place*, which is meant for an application. It is in
//! place with `--replace`, for `protect`, and if a protected file returns to its recorded path.

use std::io::{self, Write as _};
use std::path::Path;

use serde_json::json;

use super::destination::RestoreDestination;
use super::replace_file::{FileReplacement, OnExisting};
use super::source::{RestoreSource, SourceCheck, SourceKind};
use super::{access, output_sidecar};
use crate::client::failure::Failure;
use crate::client::input::sidecar;
use crate::client::point_in_time::{OutputFile, PointInTimeOptions};
use crate::client::session::Session;
use crate::client::terminal::warn;
use crate::common::os::{self, fs::File};
use crate::common::util::advice::Advice;
use crate::recovery::restore::RestoredFile;

/// Restores the newest state at these `targets` in the place of a lost file. `advised` is the
/// command that does the same, and has the options for a choice.
pub(in crate::client) fn restore_missing(
    targets: &[String],
    file: &Path,
    advised: Advice,
    session: &mut Session,
) -> Result<(), Failure> {
    let past = PointInTimeOptions::for_targets(targets, None, advised);
    let source = RestoreSource::new(SourceKind::State, &past, SourceCheck::Strict);
    FileRestore::new(file, Some(OnExisting::Refuse), 0).run(&source, false, session)
}

/// Writes nothing until the whole state has been built and checked.
pub(super) fn write_to_stdout(
    source: &RestoreSource<'_>,
    session: &mut Session,
) -> Result<(), Failure> {
    if session.output.is_terminal() {
        let text =
            "a database cannot be written to a terminal: use -o FILE, or redirect the output";
        return Err(Failure::usage(text));
    }
    let (fetched, _dir) = source.fetch_temporary(session)?;
    let failed = |error| Failure::unreadable(&fetched.name, &error);
    fetched
        .protected
        .iter()
        .try_for_each(|file| file.write_header(&fetched.path))
        .map_err(failed)?;
    io::copy(&mut File::open(&fetched.path).map_err(failed)?, &mut session.output)?;
    Ok(session.output.flush()?)
}

/// Writes a restored database to one local path.
pub(super) struct FileRestore<'n> {
    name: &'n Path,
    /// `None` for a plain `-o`.
    in_place: Option<OnExisting>,
    /// For a file of `--all`: how many of its directories may be created under any name.
    own_dirs: usize,
}

impl<'n> FileRestore<'n> {
    pub(super) fn new(name: &'n Path, in_place: Option<OnExisting>, own_dirs: usize) -> Self {
        Self { name, in_place, own_dirs }
    }

    /// Fetches the file, gives it its name, writes its sidecar, and reports success.
    pub(super) fn run(
        &self,
        source: &RestoreSource<'_>,
        prints_json: bool,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let Self { name, in_place, own_dirs } = *self;
        let prepare = |on_existing| FileReplacement::prepare(name, on_existing, own_dirs);
        let mut replacement = in_place.map(prepare).transpose()?;
        let new_path = replacement.as_ref().map_or(name, |file| &file.new_path).to_owned();
        let output = OutputFile::new(&new_path)?;
        let fetched = source.fetch(Some(&output), session)?;
        let settings = source.sidecar_settings(&fetched, session)?;
        let failed = |error| Failure::unwritable(name, &error);
        if let Some(protected) = &fetched.protected {
            protected.write_header(&fetched.path).map_err(failed)?;
            if replacement.is_none() {
                let path = RestoreDestination::resolve(name)?.path;
                if protected.place.as_ref().is_some_and(|place| place.is_at(&path)) {
                    replacement = Some(prepare(OnExisting::Refuse)?);
                } else {
                    let copy = File::open(&fetched.path).map_err(failed)?;
                    access::make_private(&copy, os::parent_dir(&path)).map_err(failed)?;
                }
            }
        }
        let mut report = fetched.json();
        if let Some(replacement) = &replacement {
            OutputFile::new(&replacement.new_path)?.publish(&fetched.path)?;
            if let Some(kept) = replacement.finish(fetched.protected.as_ref())? {
                let terminal = session.terminal;
                terminal.remark(format_args!("the previous file is kept as {}", kept.display()));
                report["previous_file"] = json!(kept.to_string_lossy());
            }
        } else {
            output.publish(&fetched.path)?;
        }
        let file = replacement.as_ref().map_or(name, |file| &file.path);
        let time = fetched.time.and_then(|time| jiff::Timestamp::from_millisecond(time).ok());
        // Without a recorded header, a replacement may have taken the WAL mode of the old file.
        let is_as_hashed = replacement.is_none()
            || fetched.protected.as_ref().is_some_and(RestoredFile::has_header);
        let facts = sidecar::BackupFacts {
            taken_at: time.map(sidecar::format_time),
            is_verified: source.is_verified(),
            origin: fetched.ancestry,
            sha256: fetched.sha256.filter(|_| is_as_hashed),
            settings,
            ..sidecar::BackupFacts::default()
        };
        if let Err(error) = output_sidecar::write(file, facts, replacement.is_some()) {
            warn(format_args!("cannot write the sidecar {}.json: {error}", file.display()));
        }
        if prints_json {
            report["file"] = json!(name.to_string_lossy());
            writeln!(session.output, "{report}")?;
        }
        let outcome =
            if source.is_verified() { "written and verified" } else { "written, but not verified" };
        session.terminal.remark(format_args!("{}: {outcome}", name.display()));
        Ok(())
    }
}
