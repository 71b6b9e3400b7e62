//! One backup, from the request to its report.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use serde_json::json;

use super::aside::Old;
use super::delta::Base;
use super::download::{self, Broken, Sink};
use super::fetch::{ATTEMPTS, Request, cut, no_such_table};
use super::options::Options;
use super::report::{Done, in_words};
use super::retention::{Backups, Pruning};
use super::seal::{self, Sealer};
use super::source::{Form, Format, cluster_in};
use super::target::{Folder, Output, Part, Place, open_pipe};
use crate::client::failure::{Failure, Status};
use crate::client::inspect::{self, Found};
use crate::client::session::Session;
use crate::client::sidecar::Sidecar;
use crate::client::terminal::{Terminal, warn};
use crate::client::{decrypt, private};
use crate::db::upload::Kind;
use crate::encrypt::Recipients;
use crate::os;
use crate::storage::{copies, durable};

/// Runs one backup. On error the target is unchanged, unless the message says otherwise.
pub(super) fn run(
    options: &Options,
    form: &Form,
    to: &Output,
    session: &mut Session,
) -> Result<(), Failure> {
    let Session { client, terminal, output, .. } = session;
    let recipients = options.recipients()?;
    let mut named =
        options.from.as_ref().map_or(Ok(None), |from| from.client(client.settings()))?;
    let (client, recipients) = (named.as_mut().unwrap_or(client), recipients.as_ref());
    let mut request =
        Request { client, terminal: *terminal, options, form, recipients, base: None };
    match to {
        Output::Stdout if recipients.is_some() => {
            request.pour(io::stdout().as_fd().try_clone_to_owned()?.into())
        }
        Output::Stdout => {
            request.stream(&mut |piece| Ok(output.write_all(piece)?))?;
            Ok(output.flush()?)
        }
        Output::Pipe(path) => request.pour(open_pipe(path)?).map_err(|mut failure| {
            if failure.text.is_empty() {
                failure.text = format!("the reader of {} ended before the copy", path.display());
            }
            failure
        }),
        Output::File(place) => request.keep(place, output),
    }
}

impl Request<'_> {
    /// Streams the backup into `output`, encrypted if there are recipients.
    fn pour(&mut self, mut output: File) -> Result<(), Failure> {
        let Some(recipients) = self.recipients else {
            return self.stream(&mut |piece| Ok(output.write_all(piece)?));
        };
        let mut sealer = Sealer::start(recipients, output, None, None)?;
        self.stream(&mut |piece| sealer.write(piece))?;
        sealer.end()?;
        sealer.wait().map(drop)
    }

    /// Writes the backup as it arrives. Retries only if nothing was written yet.
    fn stream(&mut self, write: Sink<'_>) -> Result<(), Failure> {
        self.check_tables()?;
        // A progress bar would mix with the output on a terminal.
        let is_quiet = self.terminal.is_quiet || io::stdout().is_terminal();
        let terminal = Terminal { is_quiet };
        for attempt in 1.. {
            let mut answer = self.ask(None)?;
            match download::copy(&mut answer, self.form, terminal, write) {
                Ok(_) => break,
                Err(Broken::Cut(0, _)) if attempt < ATTEMPTS => {}
                Err(Broken::Cut(_, why) | Broken::Misfit(why)) => return Err(cut(&why)),
                Err(Broken::Failed(failure)) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Writes the backup to a file.
    fn keep(&mut self, place: &Place, output: &mut impl Write) -> Result<(), Failure> {
        let began = Instant::now();
        if self.recipients.is_some() && !self.options.no_verify {
            seal::prepare_check(place.folder())?;
        }
        let mut part = place.begin()?;
        place.recover_sidecars(self.terminal);
        let known = self.reusable_backup(place)?;
        let etag = known.as_ref().and_then(|(_, sidecar)| sidecar.etag());
        if self.options.is_delta {
            match Base::find(place, self.form) {
                Ok(base) => self.base = Some(base),
                Err(why) => self.give_up_delta(why),
            }
        }
        let Some((head, mut copied)) = self.download(&mut part, place, etag)? else {
            let (path, sidecar) = known.expect("only what is known is unchanged");
            return self.unchanged(place, &path, &sidecar, output);
        };
        let target = place.target(head.taken_at);
        // Hash the old file before taking the lock.
        let (mut old, index_damage) = self.examine(&part, place, &target, head.cluster())?;
        if let Some(mut sealer) = part.sealer.take() {
            copied = sealer.wait()?;
            // The clear copy may be on the same disk.
            drop(sealer);
            self.check_room(place, 0)?;
        }
        let folder = Folder::lock(place.folder());
        if old.has_changed() {
            old = Old::examine(&target, head.cluster(), self.terminal);
        }
        let backups = Backups::read(place)?;
        let sequence = backups.next_sequence();
        let done = Done { target, head, copied, sequence, took: began.elapsed(), index_damage };
        let sidecar = self.describe(&done);
        self.check_target(&part, &done.target)?;
        let kept = part.publish(place, &folder, &old, &done.target, &sidecar)?;
        drop(folder);
        done.warn_of_indexes();
        self.warn_if_no_longer_encrypted(&backups, &done.target);
        let (pruning, pruned) = self.prune(place, done.head.cluster());
        if !copies::can_sync(place.folder()) {
            let folder = place.folder().display();
            self.terminal.remark(format_args!("{folder}: {}", copies::NOT_SYNCED));
        }
        if !self.options.is_silent {
            self.report(&done, &sidecar, &pruning);
        }
        let kept = kept.as_ref().map(|path| path.to_string_lossy());
        let mut more = json!({ "removed": pruning.removed_as_text(), "kept_aside": kept });
        if self.options.is_delta {
            more["delta_bytes"] = json!(done.copied.transferred);
        }
        let printed = self.print(&done.target, &sidecar, more, output);
        printed.and(pruned).map_err(|failure| but("written", &done.target, &failure))
    }

    /// The existing backup that `--if-changed` keeps if the database has not changed since.
    fn reusable_backup(&self, place: &Place) -> Result<Option<(PathBuf, Sidecar)>, Failure> {
        if !self.options.if_changed {
            return Ok(None);
        }
        let newest = Backups::read(place)?.newest_whole(!self.options.no_verify, self.terminal);
        let names = self.recipients.map(Recipients::short_names).unwrap_or_default();
        Ok(newest.filter(|(_, sidecar)| sidecar.recipients() == names))
    }

    fn warn_if_no_longer_encrypted(&self, earlier: &Backups<'_>, new: &Path) {
        if self.recipients.is_none()
            && let Some(last) = earlier.newest_path()
            && decrypt::is_encrypted(&last)
        {
            let (last, new) = (last.display(), new.display());
            warn(format_args!("{last} is encrypted, but {new} is not: is --recipient missing?"));
        }
    }

    fn unchanged(
        &self,
        place: &Place,
        path: &Path,
        sidecar: &Sidecar,
        output: &mut impl Write,
    ) -> Result<(), Failure> {
        let (pruning, pruned) = self.prune(place, sidecar.etag().and_then(cluster_in));
        let index = sidecar.raft_index().map(|index| format!(" (raft index {index})"));
        let index = index.unwrap_or_default();
        let removal = in_words(&pruning);
        self.terminal.remark(format!("unchanged: {}{index}{removal}", path.display()));
        let removed = pruning.removed_as_text();
        let more = json!({ "unchanged": true, "removed": removed, "kept_aside": null });
        self.print(path, sidecar, more, output)?;
        pruned.map_err(|failure| but("unchanged", path, &failure))?;
        if self.options.exit_unchanged { Err(Failure::silent(Status::Unchanged)) } else { Ok(()) }
    }

    /// Verifies the new file and looks at the old one. Also returns what `verify` does.
    fn examine(
        &self,
        part: &Part,
        place: &Place,
        target: &Path,
        cluster: Option<&str>,
    ) -> Result<(Old, Option<String>), Failure> {
        let verify = || if self.options.no_verify { Ok(None) } else { self.verify(part, place) };
        if self.base.is_none() {
            return verify().map(|damage| (Old::examine(target, cluster, self.terminal), damage));
        }
        // After a delta, these steps and the sync take most of the time. So they run side by side.
        let failed = |error| Failure::local("cannot finish the copy", &error);
        let (file, path) = (part.file.try_clone().map_err(failed)?, part.path().to_owned());
        let syncing =
            os::spawn("sync", move || durable::sync_open(&file, &path)).map_err(failed)?;
        let (target, cluster) = (target.to_owned(), cluster.map(str::to_owned));
        let examine =
            move || Old::examine(&target, cluster.as_deref(), Terminal { is_quiet: true });
        let looking = os::spawn("old-copy", examine).map_err(failed)?;
        let damage = verify()?;
        syncing.join().expect("a sync returns its errors").map_err(failed)?;
        Ok((looking.join().expect("a look at a file has no errors"), damage))
    }

    /// Checks a database, or runs every statement of a dump. Returns how indexes are broken, if any
    /// are. Such a backup is worth keeping, because it has all rows.
    fn verify(&self, part: &Part, place: &Place) -> Result<Option<String>, Failure> {
        let scratch;
        let found = if let Some(clear) = part.sealer.as_ref().and_then(Sealer::clear_path) {
            self.check_privately(clear, place)
        } else if part.remote.is_some() {
            inspect::check_leaving(part.path(), &inspect::scratch_folder(), 0, self.terminal)
        } else {
            scratch = place.make_scratch()?;
            inspect::check_leaving(part.path(), scratch.path(), self.free_min(), self.terminal)
        };
        let found = found.map_err(|failure| match failure.status {
            Status::BadFile => Failure::bad_file(format!("the copy is bad: {failure}")),
            _ => failure,
        })?;
        let is_text = self.form.format == Format::Sql;
        if (found.kind == Kind::Script) != is_text || found.is_packed != self.form.compress {
            return Err(Failure::bad_file("the server sent a copy of another kind"));
        }
        if self.form.format == Format::Delete && found.form.is_wal {
            let text = "the server sent a database in WAL mode: it does not know --fmt delete";
            return Err(Failure::bad_file(text));
        }
        if self.form.tables.is_empty() {
            return Ok(found.index_damage);
        }
        let elements = found.elements()?;
        let is_there = |name: &String| {
            elements.iter().any(|element| element.kind == "table" && element.name == *name)
        };
        match self.form.tables.iter().find(|name| !is_there(name)) {
            Some(name) => Err(no_such_table(name)),
            None => Ok(found.index_damage),
        }
    }

    /// Checks the clear copy of an encrypted backup, outside the destination folder.
    fn check_privately(&self, clear: &Path, place: &Place) -> Result<Found, Failure> {
        let folder = private::enter()?;
        let disk = |path: &Path| path.metadata().ok().map(|found| found.dev());
        let free_min = if disk(&folder) == disk(place.folder()) { self.free_min() } else { 0 };
        inspect::check_leaving(clear, &folder, free_min, self.terminal).map_err(|mut failure| {
            if failure.status == Status::LocalFile {
                failure.text += "; set TMPDIR to a folder with room";
            }
            failure
        })
    }

    /// Applies `--keep` to this cluster's backups. Some may be removed even if it fails.
    fn prune(&self, place: &Place, cluster: Option<&str>) -> (Pruning, Result<(), Failure>) {
        let mut pruning = Pruning::default();
        let prune = |keep| Backups::read(place)?.prune(keep, cluster, self.terminal, &mut pruning);
        let pruned = self.options.keep.map_or(Ok(()), prune);
        (pruning, pruned)
    }
}

/// Wraps an error that occurred after the backup itself succeeded.
fn but(what: &str, path: &Path, failure: &Failure) -> Failure {
    // An empty text means that stdout was closed. Stderr may still be read.
    let why = if failure.text.is_empty() { "nobody reads the output" } else { &failure.text };
    Failure::new(failure.status, format!("{} is {what}, but {why}", path.display()))
}
