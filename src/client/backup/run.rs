//! One backup, from the request to its report.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::json;

use super::aside::Old;
use super::delta::Base;
use super::download::{self, Broken};
use super::fetch::{ATTEMPTS, Request, check_room, cut, no_such_table};
use super::pipe;
use super::report::{Done, in_words, print};
use super::retention::{Backups, Pruning};
use super::seal::{self, Sealer};
use super::source::{Form, Format, Origin};
use super::tag::cluster_in;
use super::target::{Folder, Part, Place};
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

/// The validated options of a backup.
pub(super) struct Order {
    pub(super) form: Form,
    pub(super) from: Option<Origin>,
    pub(super) age_max: Option<Duration>,
    /// Whether the copy may lack acknowledged writes.
    pub(super) may_be_incomplete: bool,
    pub(super) recipients: Option<Recipients>,
    pub(super) output: Output,
}

pub(super) enum Output {
    Stdout,
    Pipe(PathBuf),
    File(FileOrder),
}

/// Options that apply only to a backup to a file.
pub(super) struct FileOrder {
    pub(super) place: Place,
    pub(super) keep: Option<usize>,
    /// Bytes that must stay free on the disk.
    pub(super) free_min: u64,
    pub(super) if_changed: bool,
    pub(super) exit_unchanged: bool,
    pub(super) verify: bool,
    /// Whether to transfer only what the old copy lacks.
    pub(super) delta: bool,
    pub(super) telling: Telling,
}

/// How the result is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Telling {
    Nothing,
    /// A summary line on standard error.
    Line,
    /// The summary line, and JSON on standard output.
    LineAndObject,
}

impl Order {
    /// Path and query of the request.
    fn request(&self) -> String {
        let target = self.form.request(self.from.as_ref(), self.age_max);
        if !self.may_be_incomplete {
            return target;
        }
        let separator = if target.contains('?') { '&' } else { '?' };
        format!("{target}{separator}incomplete")
    }
}

/// Runs one backup. On error the target is unchanged, unless the message says otherwise.
pub(super) fn run(order: &Order, session: &mut Session) -> Result<(), Failure> {
    let Session { client, terminal, output, .. } = session;
    let named = order.from.as_ref().map(|from| from.client(client.settings())).transpose()?;
    let mut named = named.flatten();
    let mut request = Request {
        client: named.as_mut().unwrap_or(client),
        terminal: *terminal,
        form: &order.form,
        recipients: order.recipients.as_ref(),
        is_bounded: order.age_max.is_some(),
        level: order.from.as_ref().and_then(Origin::level),
        target: order.request(),
        base: None,
    };
    match &order.output {
        Output::Stdout if order.recipients.is_some() => {
            request.pour(io::stdout().as_fd().try_clone_to_owned()?.into())
        }
        Output::Stdout => {
            request.stream(&mut |piece| Ok(output.write_all(piece)?))?;
            Ok(output.flush()?)
        }
        Output::Pipe(path) => request.pour(pipe::open(path)?).map_err(|mut failure| {
            if failure.text.is_empty() {
                failure.text = format!("the reader of {} ended before the copy", path.display());
            }
            failure
        }),
        Output::File(file) => request.keep(file, output),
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
    fn stream(
        &mut self,
        write: &mut dyn FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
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
    fn keep(&mut self, order: &FileOrder, output: &mut impl Write) -> Result<(), Failure> {
        let began = Instant::now();
        if self.recipients.is_some() && order.verify {
            seal::prepare_check(order.place.folder())?;
        }
        let mut part = order.place.begin()?;
        order.place.recover_sidecars(self.terminal);
        let known = if order.if_changed {
            Backups::read(&order.place)?.newest_whole(order.verify, self.terminal)
        } else {
            None
        };
        let names = self.recipients.map(Recipients::short_names).unwrap_or_default();
        let known = known.filter(|(_, sidecar)| sidecar.recipients() == names);
        let etag = known.as_ref().and_then(|(_, sidecar)| sidecar.etag());
        if order.delta {
            match Base::find(&order.place, self.form) {
                Ok(base) => self.base = Some(base),
                Err(why) => self.give_up_delta(why),
            }
        }
        let Some((head, mut copied)) = self.download(&mut part, order, etag)? else {
            let (path, sidecar) = known.expect("only what is known is unchanged");
            return self.unchanged(order, &path, &sidecar, output);
        };
        let target = order.place.target(head.taken_at);
        // Hash the old file before taking the lock.
        let (mut old, index_damage) = self.examine(&part, order, &target, head.cluster())?;
        if let Some(mut sealer) = part.sealer.take() {
            copied = sealer.wait()?;
            // The clear copy may be on the same disk.
            drop(sealer);
            check_room(order, 0)?;
        }
        let folder = Folder::lock(order.place.folder());
        if old.has_changed() {
            old = Old::examine(&target, head.cluster(), self.terminal);
        }
        let cluster = head.cluster().map(str::to_owned);
        let backups = Backups::read(&order.place)?;
        let sequence = backups.next_sequence();
        let done = Done { target, head, copied, sequence, took: began.elapsed(), index_damage };
        let sidecar = self.describe(order, &done);
        self.check_target(&part, &done.target)?;
        let kept = part.publish(&order.place, &folder, &old, &done.target, &sidecar)?;
        drop(folder);
        done.warn_of_indexes();
        if let Some(last) = backups.newest_path().filter(|_| self.recipients.is_none())
            && decrypt::is_encrypted(&last)
        {
            let (last, new) = (last.display(), done.target.display());
            warn(format_args!("{last} is encrypted, but {new} is not: is --recipient missing?"));
        }
        let mut pruning = Pruning::default();
        let pruned = self.prune(order, cluster.as_deref(), &mut pruning);
        if !copies::can_sync(order.place.folder()) {
            let folder = order.place.folder().display();
            self.terminal.remark(format_args!("{folder}: {}", copies::NOT_SYNCED));
        }
        if order.telling != Telling::Nothing {
            self.report(order, &done, &sidecar, &pruning);
        }
        let kept = kept.as_ref().map(|path| path.to_string_lossy());
        let mut more = json!({ "removed": pruning.removed_as_text(), "kept_aside": kept });
        if order.delta {
            more["delta_bytes"] = json!(done.copied.transferred);
        }
        let printed = print(order, &done.target, &sidecar, more, output);
        printed.and(pruned).map_err(|failure| but("written", &done.target, &failure))
    }

    fn unchanged(
        &self,
        order: &FileOrder,
        path: &Path,
        sidecar: &Sidecar,
        output: &mut impl Write,
    ) -> Result<(), Failure> {
        let mut pruning = Pruning::default();
        let cluster = sidecar.etag().and_then(cluster_in);
        let pruned = self.prune(order, cluster, &mut pruning);
        let index = sidecar.raft_index().map(|index| format!(" (raft index {index})"));
        let index = index.unwrap_or_default();
        let removal = in_words(&pruning);
        self.terminal.remark(format!("unchanged: {}{index}{removal}", path.display()));
        let removed = pruning.removed_as_text();
        let more = json!({ "unchanged": true, "removed": removed, "kept_aside": null });
        print(order, path, sidecar, more, output)?;
        pruned.map_err(|failure| but("unchanged", path, &failure))?;
        if order.exit_unchanged { Err(Failure::silent(Status::Unchanged)) } else { Ok(()) }
    }

    /// Verifies the new file and looks at the old one. Also returns what `verify` does.
    fn examine(
        &self,
        part: &Part,
        order: &FileOrder,
        target: &Path,
        cluster: Option<&str>,
    ) -> Result<(Old, Option<String>), Failure> {
        let verify = || if order.verify { self.verify(part, order) } else { Ok(None) };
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
    /// are. Such a copy is worth keeping, because it has all rows.
    fn verify(&self, part: &Part, order: &FileOrder) -> Result<Option<String>, Failure> {
        let bad = |text: String| Failure::new(Status::BadFile, text);
        let scratch;
        let found = if let Some(clear) = part.sealer.as_ref().and_then(Sealer::clear_path) {
            self.check_privately(clear, order)
        } else if part.remote.is_some() {
            inspect::check_leaving(part.path(), &inspect::scratch_folder(), 0, self.terminal)
        } else {
            scratch = order.place.make_scratch()?;
            inspect::check_leaving(part.path(), scratch.path(), order.free_min, self.terminal)
        };
        let found = found.map_err(|failure| match failure.status {
            Status::BadFile => bad(format!("the copy is bad: {failure}")),
            _ => failure,
        })?;
        let is_text = self.form.format == Format::Sql;
        if (found.kind == Kind::Script) != is_text || found.is_packed != self.form.compress {
            return Err(bad("the server sent a copy of another kind".to_owned()));
        }
        if self.form.format == Format::Delete && found.form.is_wal {
            let text = "the server sent a database in WAL mode: it does not know --fmt delete";
            return Err(bad(text.to_owned()));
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

    /// Checks the clear copy of an encrypted backup, far from the target.
    fn check_privately(&self, clear: &Path, order: &FileOrder) -> Result<Found, Failure> {
        let folder = private::enter()?;
        let disk = |path: &Path| path.metadata().ok().map(|found| found.dev());
        let free_min = if disk(&folder) == disk(order.place.folder()) { order.free_min } else { 0 };
        inspect::check_leaving(clear, &folder, free_min, self.terminal).map_err(|mut failure| {
            if failure.status == Status::LocalFile {
                failure.text += "; set TMPDIR to a folder with room";
            }
            failure
        })
    }

    /// Applies `--keep` to this cluster's backups and records the result in `pruning`.
    fn prune(
        &self,
        order: &FileOrder,
        cluster: Option<&str>,
        pruning: &mut Pruning,
    ) -> Result<(), Failure> {
        match order.keep {
            Some(keep) => Backups::read(&order.place)?.prune(keep, cluster, self.terminal, pruning),
            None => Ok(()),
        }
    }
}

/// Wraps an error that occurred after the backup itself succeeded.
fn but(what: &str, path: &Path, failure: &Failure) -> Failure {
    // An empty text means that stdout was closed. Stderr may still be read.
    let why = if failure.text.is_empty() { "nobody reads the output" } else { &failure.text };
    Failure::new(failure.status, format!("{} is {what}, but {why}", path.display()))
}
