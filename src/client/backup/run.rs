//! Runs one `backup` or `dump` command, after `options` has validated its arguments.
//!
//! A backup to standard output or a pipe is streamed as it arrives, and its contents are not
//! verified. A backup to a file goes through these steps, in `write_to_file`:
//!
//! 1. Create and lock a temporary file, and clean up after an interrupted run.
//! 2. Download the backup, unless `--if-changed` finds that the newest backup is current.
//! 3. Verify the download, and decide whether the file at the target (the final path) may be
//!    overwritten.
//! 4. Under the directory lock, rename the backup and its sidecar (the metadata file `FILE.json`)
//!    into place.
//! 5. Prune old backups and print the report.

use std::io::{self, IsTerminal as _, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use serde_json::json;

use super::delta::DeltaBase;
use super::destination::{BackupOutput, DirLock, FileDestination, PartFile, open_pipe};
use super::download::{self, ChunkSink, DownloadError, Downloaded};
use super::encryptor::{self, BackupEncryptor};
use super::fetch::{ATTEMPTS, BackupRequest, truncated};
use super::headers::BackupHeaders;
use super::local_file::LocalBackup;
use super::options::SharedBackupOptions;
use super::preserve::{ExistingFile, PreserveReason, PreservedFile};
use super::recovery::how_to_restore;
use super::report::{FinishedBackup, pruning_summary};
use super::retention::{BackupDir, PrunedFiles};
use super::source::{BackupFileFormat, BackupSpec, no_such_table};
use crate::client::failure::{Failure, Status};
use crate::client::input::inspect::{self, CheckDepth, VerifiedFile};
use crate::client::input::sidecar::Sidecar;
use crate::client::output::read_ahead;
use crate::client::session::Session;
use crate::client::temporary::private_dir;
use crate::client::terminal::{Terminal, warn};
use crate::common::disk::durable;
use crate::common::encrypt::Recipients;
use crate::common::os;
use crate::common::os::fs::File;
use crate::engine::check::upload::Kind;
use crate::engine::files::verdict::{CopyVerdict, DataVersion};
use crate::replication::storage::copies;

/// Runs one backup. On error the target is unchanged, unless the message says otherwise.
pub(super) fn run(
    options: &SharedBackupOptions,
    spec: &BackupSpec,
    destination: &BackupOutput,
    session: &mut Session,
) -> Result<(), Failure> {
    let Session { client, terminal, output, .. } = session;
    let recipients = options.recipients()?;
    let mut source_client =
        options.from.as_ref().map_or(Ok(None), |from| from.client(client.settings()))?;
    let (client, recipients) = (source_client.as_mut().unwrap_or(client), recipients.as_ref());
    let mut request =
        BackupRequest { client, terminal: *terminal, options, spec, recipients, base: None };
    match destination {
        BackupOutput::Stdout if recipients.is_some() || !output.is_terminal() => {
            request.write_to_pipe(io::stdout().as_fd().try_clone_to_owned()?.into())
        }
        BackupOutput::Stdout => {
            request.stream(&mut |chunk| Ok(output.write_all(chunk)?))?;
            Ok(output.flush()?)
        }
        BackupOutput::Pipe(path) => {
            request.write_to_pipe(open_pipe(path)?).map_err(|mut failure| {
                if failure.text.is_empty() {
                    failure.text =
                        format!("the reader of {} ended before the backup", path.display());
                }
                failure
            })
        }
        BackupOutput::File(destination) => request.write_to_file(destination, output),
    }
}

impl BackupRequest<'_> {
    /// Streams the backup into `output`, encrypted if there are recipients.
    fn write_to_pipe(&mut self, output: File) -> Result<(), Failure> {
        read_ahead::write_through(output, &mut |file| self.write_maybe_encrypted(file))
    }

    fn write_maybe_encrypted(&mut self, mut output: File) -> Result<(), Failure> {
        let Some(recipients) = self.recipients else {
            return self.stream(&mut |chunk| Ok(output.write_all(chunk)?));
        };
        let mut encryptor = BackupEncryptor::start(recipients, output, None, None)?;
        self.stream(&mut |chunk| encryptor.write(chunk))?;
        encryptor.end()?;
        encryptor.wait().map(drop)
    }

    /// Writes the backup as it arrives. Retries only if nothing was written yet.
    fn stream(&mut self, write: ChunkSink<'_>) -> Result<(), Failure> {
        // A progress bar would mix with the output on a terminal.
        let is_quiet = self.terminal.is_quiet || io::stdout().is_terminal();
        let terminal = Terminal { is_quiet };
        if let Some(path) = &self.options.input {
            let local = LocalBackup::take(path, self.spec, self.recipients, self.terminal)?;
            let copy = |write: ChunkSink<'_>| local.write(!self.options.no_verify, terminal, write);
            return download::pack(self.spec, write, copy).map(drop);
        }
        self.check_tables()?;
        for attempt in 1.. {
            let mut response = self.send(None)?;
            let copy =
                |write: ChunkSink<'_>| download::copy(&mut response, self.spec, terminal, write);
            match download::pack(self.spec, write, copy) {
                Ok(_) => break,
                Err(DownloadError::Truncated(0, _)) if attempt < ATTEMPTS => {}
                Err(DownloadError::Truncated(_, reason) | DownloadError::DeltaMismatch(reason)) => {
                    return Err(truncated(&reason));
                }
                Err(DownloadError::Failed(failure)) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Writes the backup to a file.
    fn write_to_file(
        &mut self,
        destination: &FileDestination,
        output: &mut impl Write,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        self.check_encryption(destination)?;
        if self.recipients.is_some() && !self.options.no_verify {
            encryptor::prepare_check(destination.dir())?;
        }
        let mut part = destination.begin()?;
        destination.recover_sidecars(self.terminal);
        let known = self.reusable_backup(destination)?;
        let last = known.as_ref().map(|(_, sidecar)| sidecar);
        if self.options.is_delta {
            match DeltaBase::find(destination, self.spec) {
                Ok(base) => self.base = Some(base),
                Err(reason) => self.abandon_delta(reason),
            }
        }
        let Some((headers, mut downloaded)) = self.obtain(&mut part, destination, last)? else {
            let (path, sidecar) = known.expect("only what is known is unchanged");
            return self.finish_unchanged(destination, &path, &sidecar, output);
        };
        let target = destination.target(headers.taken_at);
        // Hash the old file before taking the lock.
        let (mut old, index_damage) =
            self.examine(&part, destination, &target, &headers.version)?;
        if let Some(mut encryptor) = part.encryptor.take() {
            downloaded = encryptor.wait()?;
            // Delete the unencrypted copy before checking free space, since it may be on this disk.
            drop(encryptor);
            self.check_disk_space(destination, 0)?;
        }
        let dir_lock = DirLock::lock(destination.dir());
        if old.has_changed() {
            old = ExistingFile::examine(&target, &headers.version, self.terminal);
        }
        let backups = BackupDir::read(destination)?;
        let sequence = backups.next_sequence();
        let done = FinishedBackup {
            target,
            headers,
            downloaded,
            sequence,
            took: began.elapsed(),
            index_damage,
        };
        let sidecar = self.build_sidecar(&done);
        part.check_target(&done.target, self.spec)?;
        if let Some(newer) = old.sidecar_if_ahead()
            && self.is_lagging(&done.headers.version, &newer.data_version())
        {
            drop(dir_lock);
            self.accept_newer(&done, newer.has_form_of(&sidecar))?;
            return self.finish_unchanged(destination, &done.target, &newer, output);
        }
        let warning = |old: &PreservedFile| match &self.options.input {
            Some(input) => old.warning_for_file(input, self.client.settings()),
            None => old.warning(self.client.settings()),
        };
        let preserved = part.publish(destination, &dir_lock, &old, &sidecar, &warning)?;
        drop(dir_lock);
        self.warn_if_writes_lost(&backups, &done);
        done.warn_of_index_damage();
        self.finish(destination, &done, &sidecar, preserved.as_deref(), output)
    }

    /// Writes the backup of the cluster, or of the file of `--in`, into `part`. Returns `None` if
    /// the `known` backup is still current.
    fn obtain(
        &mut self,
        part: &mut PartFile,
        destination: &FileDestination,
        known: Option<&Sidecar>,
    ) -> Result<Option<(BackupHeaders, Downloaded)>, Failure> {
        let Some(path) = &self.options.input else {
            return self.download(part, destination, known);
        };
        let local = LocalBackup::take(path, self.spec, self.recipients, self.terminal)?;
        let last = BackupDir::read(destination)?.newest_path();
        let headers = local.headers(last.as_deref(), self.options.assume_same)?;
        if known.and_then(Sidecar::etag) == headers.etag.as_deref() {
            return Ok(None);
        }
        let target = destination.target(headers.taken_at);
        if local.has_file(&target) {
            let text = "the backup would replace a file of its database: give -o another name";
            return Err(Failure::usage(text));
        }
        part.check_target(&target, self.spec)?;
        let checks_file = !self.options.no_verify && !local.keeps_pages();
        let copy = |write: ChunkSink<'_>| local.write(checks_file, self.terminal, write);
        let written = self.fill(part, 0, destination, copy)?;
        if let Some(last) = last {
            local.warn_of_new_series(&headers, &last);
        }
        Ok(Some((headers, written)))
    }

    /// Prunes and reports after a new backup.
    fn finish(
        &self,
        destination: &FileDestination,
        done: &FinishedBackup,
        sidecar: &Sidecar,
        preserved: Option<&Path>,
        output: &mut impl Write,
    ) -> Result<(), Failure> {
        let (pruning, pruned) = self.prune(destination, &done.headers.version);
        if !copies::can_sync(destination.dir()) {
            let dir = destination.dir().display();
            self.terminal.remark(format_args!("{dir}: {}", copies::NOT_SYNCED));
        }
        if !self.options.is_silent {
            self.report(done, sidecar, &pruning);
        }
        let preserved = preserved.map(Path::to_string_lossy);
        let mut extra = json!({ "removed": pruning.removed_as_text(), "kept_aside": preserved });
        if self.options.is_delta {
            extra["delta_bytes"] = json!(done.downloaded.transferred);
        }
        let printed = self.print(&done.target, sidecar, extra, output);
        printed
            .and(pruned)
            .map_err(|failure| failure_after_backup("written", &done.target, &failure))
    }

    /// Returns the path and sidecar of the backup that `--if-changed` keeps if the database has not
    /// changed since it was taken.
    fn reusable_backup(
        &self,
        destination: &FileDestination,
    ) -> Result<Option<(PathBuf, Sidecar)>, Failure> {
        if !self.options.if_changed {
            return Ok(None);
        }
        let newest =
            BackupDir::read(destination)?.newest_intact(!self.options.no_verify, self.terminal);
        let names = self.recipients.map_or_default(Recipients::short_names);
        // The ETag covers gzip, but not what the client does.
        Ok(newest.filter(|(_, sidecar)| {
            sidecar.recipients() == names
                && (!self.spec.zstd || sidecar.facts.form.compressed == Some(true))
        }))
    }

    /// Handles a lagging node, whose backup is older than the existing file. The existing file
    /// counts as the result if it has the requested form (format and options); otherwise this
    /// fails.
    fn accept_newer(&self, done: &FinishedBackup, has_same_form: bool) -> Result<(), Failure> {
        let (node, target) =
            (done.headers.node.as_deref().unwrap_or_default(), done.target.display());
        let text =
            format!("{node} has not applied all writes that {target} has, so that file stays");
        if !has_same_form {
            return Err(Failure::not_ready(format!("{text}: ask the leader, or use another name")));
        }
        if self.options.is_silent {
            warn(text);
        } else {
            self.terminal.remark(text);
        }
        Ok(())
    }

    /// Warns if the previous backup has writes that the cluster has lost. With a file name pattern,
    /// that backup is not overwritten and keeps its name, so only the run that follows it warns.
    fn warn_if_writes_lost(&mut self, earlier: &BackupDir<'_>, done: &FinishedBackup) {
        let Some(last) = earlier.newest_path().filter(|last| *last != done.target) else { return };
        let Some(old) = Sidecar::read(&last).map(|sidecar| sidecar.data_version()) else { return };
        let new = &done.headers.version;
        if new.verdict_on(&old) == CopyVerdict::Ahead && !self.is_lagging(new, &old) {
            let (reason, advice) =
                (PreserveReason::Ahead.phrase(), how_to_restore(&last, self.client.settings()));
            let last = last.display();
            warn(format_args!("{last} {reason}, so --keep does not remove it. {advice}"));
        }
    }

    /// Prunes and reports when the existing backup at `path` is kept instead of a new one.
    fn finish_unchanged(
        &self,
        destination: &FileDestination,
        path: &Path,
        sidecar: &Sidecar,
        output: &mut impl Write,
    ) -> Result<(), Failure> {
        let (pruning, pruned) = self.prune(destination, &sidecar.data_version());
        let index = sidecar.facts.raft_index.map(|index| format!(" (raft index {index})"));
        let index = index.unwrap_or_default();
        let removal = pruning_summary(&pruning, self.source_noun());
        self.terminal.remark(format!("unchanged: {}{index}{removal}", path.display()));
        let removed = pruning.removed_as_text();
        let extra = json!({ "unchanged": true, "removed": removed, "kept_aside": null });
        self.print(path, sidecar, extra, output)?;
        pruned.map_err(|failure| failure_after_backup("unchanged", path, &failure))?;
        if self.options.exit_unchanged { Err(Failure::silent(Status::Unchanged)) } else { Ok(()) }
    }

    /// Verifies the new file, and examines the existing file at `target`. The second result is the
    /// index damage that `verify` reports.
    fn examine(
        &self,
        part: &PartFile,
        destination: &FileDestination,
        target: &Path,
        new: &DataVersion,
    ) -> Result<(ExistingFile, Option<String>), Failure> {
        // The verification, the hash of the old file and the sync each read or write the whole
        // database, so they run concurrently.
        let failed = |error| Failure::local("cannot finish the backup", &error);
        let (file, path) = (part.file.try_clone().map_err(failed)?, part.path().to_owned());
        // The local copy of a file for a network share is only temporary.
        let is_kept = part.remote.is_none();
        let sync = move || if is_kept { durable::sync(&file, &path) } else { Ok(()) };
        let syncing = os::spawn("sync", sync).map_err(failed)?;
        // The other thread is quiet, so that only the verification shows its progress.
        let (target, new) = (target.to_owned(), new.clone());
        let examine = move || ExistingFile::examine(&target, &new, Terminal { is_quiet: true });
        let examining = os::spawn("old-copy", examine).map_err(failed)?;
        let damage = if self.options.no_verify { None } else { self.verify(part, destination)? };
        syncing.join().expect("a sync returns its errors").map_err(failed)?;
        Ok((examining.join().expect("a look at a file has no errors"), damage))
    }

    /// Checks a database, or runs every statement of a dump. Returns a description of the damage if
    /// indexes are corrupt. Such a backup is still worth keeping, because it has all rows.
    fn verify(
        &self,
        part: &PartFile,
        destination: &FileDestination,
    ) -> Result<Option<String>, Failure> {
        let check_dir;
        let checked = if let Some(plaintext) =
            part.encryptor.as_ref().and_then(BackupEncryptor::plaintext_path)
        {
            self.verify_plaintext(plaintext, destination)
        } else if part.remote.is_some() {
            self.examine_new(part.path(), &inspect::temp_file_dir(), 0)
        } else {
            check_dir = destination.make_check_dir()?;
            self.examine_new(part.path(), check_dir.path(), self.free_min())
        };
        let checked = checked.map_err(|failure| match failure.status {
            Status::BadFile => Failure::bad_file(format!("the backup is bad: {failure}")),
            _ => failure,
        })?;
        let is_text = self.spec.format == BackupFileFormat::Sql;
        if (checked.kind == Kind::Script) != is_text || checked.is_packed != self.spec.is_packed() {
            return Err(Failure::bad_file("the server sent a backup of another kind"));
        }
        if self.spec.format == BackupFileFormat::Delete && checked.form.is_wal {
            let text = "the server sent a database in WAL mode: it does not know --fmt delete";
            return Err(Failure::bad_file(text));
        }
        if self.spec.tables.is_empty() {
            return Ok(checked.index_damage);
        }
        let elements = checked.elements()?;
        let has_table = |name: &String| {
            elements.iter().any(|element| element.kind == "table" && element.name == *name)
        };
        match self.spec.tables.iter().find(|name| !has_table(name)) {
            Some(name) => Err(no_such_table(name)),
            None => Ok(checked.index_damage),
        }
    }

    fn examine_new(
        &self,
        path: &Path,
        temp_dir: &Path,
        free_min: u64,
    ) -> Result<VerifiedFile, Failure> {
        let depth =
            if self.options.input.is_some() { CheckDepth::Structure } else { CheckDepth::Whole };
        inspect::examine_with_reserve(path, (temp_dir, free_min), depth, self.terminal)
    }

    /// Verifies the unencrypted copy of an encrypted backup, outside the destination directory.
    fn verify_plaintext(
        &self,
        plaintext: &Path,
        destination: &FileDestination,
    ) -> Result<VerifiedFile, Failure> {
        let dir = private_dir::enter()?;
        let disk = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
        let free_min = if disk(&dir) == disk(destination.dir()) { self.free_min() } else { 0 };
        self.examine_new(plaintext, &dir, free_min).map_err(|mut failure| {
            if failure.status == Status::LocalFile {
                failure.text += "; set TMPDIR to a directory with more free space";
            }
            failure
        })
    }

    /// Applies `--keep` to this cluster's backups. Returns the list of files even on failure,
    /// because some may already have been removed.
    fn prune(
        &self,
        destination: &FileDestination,
        new: &DataVersion,
    ) -> (PrunedFiles, Result<(), Failure>) {
        let mut pruning = PrunedFiles::default();
        let prune =
            |keep| BackupDir::read(destination)?.prune(keep, new, self.terminal, &mut pruning);
        let pruned = self.options.keep.map_or(Ok(()), prune);
        (pruning, pruned)
    }
}

/// Wraps an error that occurred after the backup itself succeeded.
fn failure_after_backup(what: &str, path: &Path, failure: &Failure) -> Failure {
    // An empty text means that stdout was closed. Stderr may still be read.
    let reason = if failure.text.is_empty() { "nobody reads the output" } else { &failure.text };
    Failure::new(failure.status, format!("{} is {what}, but {reason}", path.display()))
}
