//! The `history` command, which lists the statements that wrote to the database, newest first.
//!
//! Users run it to find the Raft log entry of a bad write, for `revert` or `--before`. The
//! statements are read from successive sources that reach further back: the connected node, the
//! undo logs of the other members, and finally the archive (the copy of the log at a backup
//! target). With `--from`, only the archive is read. The client applies the filters.
//!
//! One entry can hold several requests. The command warns if a filter hides some of them, because
//! `--before` excludes the whole entry.

mod counting;
pub(super) mod forget;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::Serialize;
use serde_json::json;

use super::failure::{Failure, Status};
use super::point_in_time::live_cluster;
use super::point_in_time::{ArchiveOptions, Predecessors};
use super::session::Session;
use super::sql;
use super::terminal::warn;
use crate::common::util::clock_record::{ClockRecord, DatedEntry, WantedTime};
use crate::common::util::words::shortened;
use crate::engine::history::{LEFT_OUT, LoggedStatement, RepeatFilter, TRUNCATED};
use crate::recovery::restore::{
    Archive, ArchiveHistory, HistoryAnswer, Moment, local_time, parse_time,
};
use crate::recovery::revert::EntryRows;

/// Maximum number of characters of a statement on one line. `--json` shows the whole statement.
const SHOWN_MAX: usize = 200;

/// Maximum number of statements in the warning about an entry with several requests. An entry may
/// have 512 requests.
const SHARED_MAX: usize = 8;

/// The prefix of a truncated request that is listed because its missing part may match the filter.
const MAY_MATCH: &str = "-- may match: the log keeps only the beginning of this request:";

/// The route on which the leader continues the list from the undo log (a node's record of recent
/// states) of the member that reaches furthest back.
const MEMBERS_ROUTE: &str = "db/history?leader&";

/// Help text below the options.
const DETAILS: &str = "\
By default, the nodes keep up to a week of history. Older entries are read from an archive. Pass an
entry number to revert, or to the --before option of query or restore. See: quorlite help restore

Example: quorlite history --table users --since 1h";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(super) struct HistoryCommand {
    /// List only statements that mention this table, or write it through a trigger or cascade
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// List only statements whose SQL or parameters contain this text, ignoring case
    #[arg(long, value_name = "TEXT")]
    grep: Option<String>,
    /// List only statements since this time: 1h, 10:42 or '2026-12-18 10:42'
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<i64>,
    /// Print at most this many statements; 0 prints all
    #[arg(short = 'n', long, value_name = "N", default_value_t = 50)]
    limit: u64,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
    /// For a protected file: do not count the rows, which needs a download of the database
    #[arg(long)]
    quick: bool,
    /// Erase deleted data, including the undo log, from the data directories of all members
    #[arg(long, conflicts_with_all = ["table", "grep", "since", "limit", "from", "timeline"])]
    forget: bool,
    /// With --forget: do not ask for confirmation
    #[arg(short, long, requires = "forget")]
    yes: bool,
    #[command(flatten)]
    origin: ArchiveOptions,
    /// Whether a search has passed a write whose parameters it could not see.
    #[arg(skip)]
    has_passed_unseen: Cell<bool>,
    /// Whether a statement has had the name of `--table`, even if another filter hid it.
    #[arg(skip)]
    has_seen_table: Cell<bool>,
    /// Whether `--limit` or `--since` has ended the list.
    #[arg(skip)]
    has_stopped_early: Cell<bool>,
    #[arg(skip)]
    repeats: RefCell<RepeatFilter>,
    /// The steps of the clock in the source that is being read.
    #[arg(skip)]
    clock: RefCell<ClockRecord>,
    /// The rows of a protected file's entries.
    #[arg(skip)]
    counted: RefCell<BTreeMap<u64, EntryRows>>,
}

/// A line of `--json`.
#[derive(Serialize)]
struct PrintedStatement<'c> {
    #[serde(flatten)]
    change: &'c LoggedStatement,
    time: String,
    /// Whether the statement is listed only because its truncated part may match the filter.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    may_match: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    tables: Option<&'c EntryRows>,
}

impl HistoryCommand {
    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        if self.forget {
            if !self.yes {
                forget::confirm(session)?;
            }
            forget::run(self.json, session)
        } else if self.origin.is_given() {
            self.read_archive(
                &self.origin.exactly().open(Moment::Latest, session)?,
                None,
                0,
                session,
            )?;
            // Only a download of the database would show whether it has that table.
            if let Some(table) = self.unseen_table() {
                session.terminal.remark(format_args!(
                    "none of the statements that were read mentions a table {table:?}: check its \
                     name"
                ));
            }
            Ok(())
        } else {
            self.read_from_node(session)?;
            if !self.has_stopped_early.get()
                && !session.terminal.is_quiet
                && let Some(predecessors) = Predecessors::find(session)
            {
                session.output.flush()?;
                predecessors.print_history_commands();
            }
            self.check_table(session)
        }
    }

    /// The name of `--table`, if no statement has had it.
    fn unseen_table(&self) -> Option<&str> {
        self.table.as_deref().filter(|_| !self.has_seen_table.get())
    }

    /// Fails if `--table` is probably mistyped, because an empty list would suggest that the table
    /// was not written. A dropped table is known from the history, and an idle one from the schema.
    fn check_table(&self, session: &mut Session) -> Result<(), Failure> {
        match self.unseen_table() {
            Some(table) if matches!(sql::has_table(table, session), Ok(false)) => {
                session.output.flush()?;
                Err(Failure::refused(format!(
                    "there is no table {table:?}, and none of the statements that were read \
                     mentions it"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Lists the history, beginning with the connected node's own, which needs no leader.
    fn read_from_node(&self, session: &mut Session) -> Result<(), Failure> {
        let (mut printed, mut route) = (0, "db/history?");
        let clock = if self.since.is_some() { "&clock" } else { "" };
        let mut page =
            live_cluster::page(&format!("db/history?index=0{clock}"), &mut session.client)?;
        let next = loop {
            let HistoryAnswer { changes, next, has_more, clock, .. } = page;
            if !self.print_page(&changes, clock.flatten(), &mut printed, session)? || next == 0 {
                return Ok(());
            }
            // When the node has no older entries, switch to the other members. When those have none
            // either, continue with the archive.
            if !has_more && std::mem::replace(&mut route, MEMBERS_ROUTE) == MEMBERS_ROUTE {
                break next;
            }
            page = match live_cluster::page(&format!("{route}index={next}"), &mut session.client) {
                Err(_) if !has_more => break next,
                older => older?,
            };
        };
        if ArchiveOptions::is_in_environment() {
            if let Some(archive) = self.origin.open_live(session)? {
                return self.read_archive(&archive, Some(next), printed, session);
            }
            warn("the archive of QUORLITE_ARCHIVE is not known to be this cluster's");
        }
        self.read_archive_via_leader(next, printed, session)
    }

    /// Lists the statements from entry `next` backwards, if the leader can read its archive.
    fn read_archive_via_leader(
        &self,
        mut next: u64,
        mut printed: u64,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let (mut is_complete, first) = (true, next);
        while next > 0 {
            let page = match live_cluster::archive_page(next, &mut session.client) {
                Ok(page) if page.locked.is_some() => {
                    self.read_encrypted(next, printed, session)?;
                    next = 0;
                    continue;
                }
                Ok(page) if page.timeline.is_some() => page,
                Err(failure) if next != first => return Err(failure),
                Ok(_) | Err(_) => break,
            };
            let wants_more = self.print_page(&page.changes, page.clock, &mut printed, session)?;
            session.output.flush()?;
            for gap in page.gaps {
                is_complete = false;
                warn(format_args!("the history is not complete: {gap}"));
            }
            next = if wants_more { page.next.unwrap_or(0) } else { 0 };
        }
        if next > 0
            && let Some(archive) = self.origin.open_with_own_key(session)
        {
            self.read_archive(&archive, Some(next), printed, session)?;
        } else if next > 0 {
            session.output.flush()?;
            session.terminal.remark(format_args!(
                "the node no longer has the entries up to {next}; --from CONFIG reads an archive"
            ));
        }
        if is_complete { Ok(()) } else { Err(Failure::silent(Status::BadFile)) }
    }

    /// Lists the statements from entry `next` backwards, which the leader cannot decrypt. Without a
    /// key, an empty list is an error, because it would suggest that nothing matches.
    fn read_encrypted(
        &self,
        next: u64,
        printed: u64,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let text = if session.client.settings().identity_files.is_empty() {
            format!(
                "the entries up to {next} are only in the archive, which is encrypted. Specify its \
                 secret key file with --identity"
            )
        } else if let Some(archive) = self.origin.open_live(session)? {
            return self.read_archive(&archive, Some(next), printed, session);
        } else {
            format!("the entries up to {next} are only in the archive; specify it with --from")
        };
        if printed == 0 {
            return Err(Failure::usage(text));
        }
        session.output.flush()?;
        warn(text);
        Ok(())
    }

    /// Prints the matching statements of one response. Returns whether to continue with older ones.
    fn print_page(
        &self,
        changes: &[LoggedStatement],
        clock: Option<ClockRecord>,
        printed: &mut u64,
        session: &mut Session,
    ) -> Result<bool, Failure> {
        if let Some(record) = clock {
            self.clock.replace(record);
        }
        for entry in changes.chunk_by(|a, b| a.entry == b.entry) {
            if !self.print_entry(entry, printed, session)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Lists the statements in `archive` backwards, from entry `last` or from its end.
    fn read_archive(
        &self,
        archive: &Archive,
        last: Option<u64>,
        mut printed: u64,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let (mut is_complete, mut wants_more, mut entry) =
            (true, Ok(true), Vec::<LoggedStatement>::new());
        self.clock.replace(archive.clock_record().clone());
        if archive.is_protected_file() && self.grep.is_some() {
            session
                .terminal
                .remark("a file's entries have no SQL, so --grep finds only names of tables");
        }
        if archive.is_protected_file() && !self.quick {
            self.counted.replace(self.count_rows(archive, session.terminal)?);
        }
        ArchiveHistory::new(archive).visit_statements(last, &mut |change| {
            let number = change.as_ref().ok().map(|change| change.entry);
            if entry.first().is_some_and(|first| Some(first.entry) != number) {
                wants_more = self.print_entry(&std::mem::take(&mut entry), &mut printed, session);
            }
            match change {
                _ if !matches!(wants_more, Ok(true)) => return false,
                Ok(change) => entry.push(change),
                Err(error) => {
                    is_complete = false;
                    warn(format_args!("the history is not complete: {error}"));
                }
            }
            true
        })?;
        if wants_more? {
            self.print_entry(&entry, &mut printed, session)?;
        }
        session.output.flush()?;
        if is_complete { Ok(()) } else { Err(Failure::silent(Status::BadFile)) }
    }

    /// Prints the matching statements of one entry. Returns whether to continue with older entries.
    fn print_entry(
        &self,
        changes: &[LoggedStatement],
        printed: &mut u64,
        session: &mut Session,
    ) -> io::Result<bool> {
        if changes.first().is_some_and(|change| self.is_too_old(change)) {
            self.has_stopped_early.set(true);
            return Ok(false);
        }
        let is_full = |printed: u64| printed == self.limit && self.limit > 0;
        let mut shown = Vec::new();
        for change in changes {
            if !is_full(*printed) && self.print(change, *printed == 0, session)? {
                *printed += 1;
                shown.push(change.request);
            }
        }
        shown.dedup();
        let hidden: Vec<&LoggedStatement> =
            changes.iter().filter(|change| !shown.contains(&change.request)).collect();
        if !shown.is_empty() && hidden.iter().any(|change| !change.is_unchanged) {
            session.output.flush()?;
            warn_of_statements(
                "is shared with other requests, and --before leaves them out too",
                &hidden,
            );
        }
        if is_full(*printed) {
            self.has_stopped_early.set(true);
            session.output.flush()?;
            session
                .terminal
                .remark(format_args!("these are the newest {printed}; -n 0 prints all"));
        }
        Ok(!is_full(*printed))
    }

    /// Whether a statement and all earlier ones were certainly written before `--since`.
    fn is_too_old(&self, change: &LoggedStatement) -> bool {
        let dated = DatedEntry { entry: change.entry, time: change.unix_ms };
        let (record, now) = (&*self.clock.borrow(), crate::common::os::unix_milliseconds());
        self.since.is_some_and(|time| !WantedTime { record, time, now }.may_precede(dated))
    }

    fn has_table(&self, change: &LoggedStatement) -> bool {
        self.table.iter().all(|table| change.mentions_table(table))
    }

    fn matches(&self, change: &LoggedStatement) -> bool {
        self.has_table(change) && self.grep.iter().all(|part| change.contains(part))
    }

    /// Prints a statement if it passes the filters, and returns whether it was printed.
    fn print(
        &self,
        change: &LoggedStatement,
        is_first: bool,
        session: &mut Session,
    ) -> io::Result<bool> {
        if self.unseen_table().is_some_and(|table| change.names_table(table)) {
            self.has_seen_table.set(true);
        }
        let text = text_of(change);
        let (has_table, matches) = (self.has_table(change), self.matches(change));
        if !matches && !change.is_partial() {
            if self.grep.is_some()
                && has_table
                && hides_written_values(change)
                && !self.has_passed_unseen.replace(true)
            {
                session.output.flush()?;
                warn(format_args!(
                    "--grep may miss writes, because the log lacks their parameters, as in entry \
                     {}; --table NAME lists them",
                    change.entry
                ));
            }
            return Ok(false);
        }
        if self.repeats.borrow_mut().has_seen(change) {
            return Ok(false);
        }
        let (time, counted) = (local_time(change.unix_ms), self.counted.borrow());
        let tables = counted.get(&change.entry);
        let rows = tables.map(EntryRows::total).or(change.rows);
        if self.json {
            let (change, time) =
                (&LoggedStatement { rows, ..change.clone() }, time.replace(' ', "T"));
            let line = PrintedStatement { change, time, may_match: !matches, tables };
            writeln!(session.output, "{}", json!(line))?;
            return Ok(true);
        }
        if is_first {
            write_line(&mut session.output, ["entry", "time", "user", "rows", "statement"])?;
        }
        let unknown = if change.has_failed { "failed" } else { "-" };
        let rows = rows.map_or(unknown.to_owned(), |rows| rows.to_string());
        let (entry, user) = (change.entry.to_string(), change.user.as_deref());
        let text = tables.and_then(EntryRows::comment).unwrap_or(text);
        let text = change.script_comment().map_or(text, str::to_owned);
        let marked = format!("{MAY_MATCH} {}", text.trim_end_matches(TRUNCATED));
        let mut text = shorten(if matches { &text } else { &marked });
        if change.is_unchanged {
            text += "  -- changed nothing";
        }
        write_line(&mut session.output, [&entry, &time, user.unwrap_or("-"), &rows, &text])?;
        Ok(true)
    }
}

/// Whether a statement changed rows, but the log keeps none of its parameters.
fn hides_written_values(change: &LoggedStatement) -> bool {
    change.parameters == [json!([LEFT_OUT])] && change.rows > Some(0) && !change.is_rolled_back
}

/// If an entry holds several requests, warns that `--before` excludes all of them, and lists them.
pub(super) fn warn_of_shared_entry(changes: &[LoggedStatement]) {
    if changes.iter().any(|change| change.request != changes[0].request) {
        let all: Vec<&LoggedStatement> = changes.iter().collect();
        warn_of_statements(
            "is shared by several requests, and the state before it has none of them",
            &all,
        );
    }
}

/// Prints a warning that lists statements of one entry. `changes` must not be empty.
fn warn_of_statements(message: &str, changes: &[&LoggedStatement]) {
    warn(format_args!("entry {} {message}:", changes[0].entry));
    for change in changes.iter().take(SHARED_MAX) {
        let user = change.user.as_deref().map_or_default(|user| format!(" by {user}"));
        warn(format_args!(
            "  request {}{user}: {}",
            change.request.unwrap_or(1),
            shorten(&text_of(change))
        ));
    }
    if changes.len() > SHARED_MAX {
        let more = changes.len() - SHARED_MAX;
        warn(format_args!("  and {more} more; quorlite history -n 0 lists all"));
    }
}

/// The SQL of a statement with its parameters.
fn text_of(change: &LoggedStatement) -> String {
    let sql = &change.sql;
    if change.parameters.is_empty() {
        sql.clone()
    } else {
        format!("{sql}  {}", change.parameters_text())
    }
}

fn write_line(output: &mut dyn Write, [entry, time, user, rows, sql]: [&str; 5]) -> io::Result<()> {
    writeln!(output, "{entry:>8}  {time:<29}  {user:<8} {rows:>6}  {sql}")
}

/// Puts a statement on one line of limited length.
fn shorten(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    shortened(&line, SHOWN_MAX)
}
