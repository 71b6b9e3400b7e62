//! Restores a state to a local file, for `restore -o` and for `protect --restore-if-missing`.
//!
//! The result is either a copy or a file *in place*, which is meant for an application. It is in
//! place with `--replace`, for `protect`, and if a protected file returns to its recorded path.

use std::io::{self, Write as _};
use std::path::Path;

use serde_json::json;

use super::destination::RestoreDestination;
use super::replace_file::{FileReplacement, OnExisting};
use super::{RestoreCommand, access, output_sidecar, stored_settings};
use crate::client::failure::Failure;
use crate::client::input::sidecar;
use crate::client::point_in_time::{OutputFile, PointInTimeOptions};
use crate::client::session::Session;
use crate::client::terminal::warn;
use crate::common::os::{self, fs::File};
use crate::common::util::advice::Advice;

impl RestoreCommand {
    /// Restores the newest state at these `targets` in the place of a lost file. `advised` is the command
    /// that does the same, and has the options for a choice.
    pub(in crate::client) fn restore_missing(
        targets: &[String],
        file: &Path,
        advised: Advice,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let command = Self {
            past: PointInTimeOptions::for_targets(targets, None, advised),
            ..Self::default()
        };
        command.restore_to_file(file, Some(OnExisting::Refuse), session)
    }

    /// Writes nothing until the whole state has been built and checked.
    pub(super) fn restore_to_stdout(&self, session: &mut Session) -> Result<(), Failure> {
        let needing_a_file = [
            (self.all, "--all"),
            (self.replace, "--replace"),
            (self.dry_run, "--dry-run"),
            (self.common.json, "--json"),
        ];
        if let Some((_, option)) = needing_a_file.iter().find(|(is_given, _)| *is_given) {
            return Err(Failure::usage(format!("{option} cannot be used with -o -")));
        }
        if session.output.is_terminal() {
            let text =
                "a database cannot be written to a terminal: use -o FILE, or redirect the output";
            return Err(Failure::usage(text));
        }
        let (fetched, _dir) = self.fetch_temporary(session)?;
        let failed = |error| Failure::unreadable(&fetched.name, &error);
        fetched
            .protected
            .iter()
            .try_for_each(|file| file.write_header(&fetched.path))
            .map_err(failed)?;
        io::copy(&mut File::open(&fetched.path).map_err(failed)?, &mut session.output)?;
        Ok(session.output.flush()?)
    }

    /// Fetches the file, gives it its name, writes its sidecar, and reports success. `in_place` is
    /// `None` for a plain `-o`.
    pub(super) fn restore_to_file(
        &self,
        name: &Path,
        in_place: Option<OnExisting>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let prepare = |on_existing| FileReplacement::prepare(name, on_existing, self.own_dirs);
        let mut replacement = in_place.map(prepare).transpose()?;
        let new_path = replacement.as_ref().map_or(name, |file| &file.new_path).to_owned();
        let output = OutputFile::new(&new_path)?;
        let fetched = self.fetch(Some(&output), session)?;
        let mut settings = fetched.settings;
        if fetched.is_from_target {
            let backup = (&fetched.ancestry, settings);
            settings = stored_settings::for_sidecar(&self.past.origin, backup, session)?;
        }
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
        let facts = sidecar::BackupFacts {
            taken_at: time.map(sidecar::format_time),
            is_verified: !self.common.no_verify,
            origin: fetched.ancestry,
            settings,
            ..sidecar::BackupFacts::default()
        };
        if let Err(error) = output_sidecar::write(file, facts, replacement.is_some()) {
            warn(format_args!("cannot write the sidecar {}.json: {error}", file.display()));
        }
        if self.common.json {
            report["file"] = json!(name.to_string_lossy());
            writeln!(session.output, "{report}")?;
        }
        let outcome = if self.common.no_verify {
            "written, but not verified"
        } else {
            "written and verified"
        };
        session.terminal.remark(format_args!("{}: {outcome}", name.display()));
        Ok(())
    }
}
