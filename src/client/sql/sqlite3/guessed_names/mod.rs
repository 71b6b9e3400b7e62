//! Compatibility code: guesses whether a file name means the cluster when no placeholder is set.
//!
//! In release 0.5.0 every name meant the cluster, so a script's scratch file could empty a live
//! table. Scripts that rely on that meaning must keep working, and new ones should set a
//! placeholder. Do not extend these rules: a guess here may only refuse a call or print a warning,
//! and it never sends a call to another database.
//!
//! 1. The first name that a script uses means the cluster, unless it is a backup or looks like a
//!    file from `mktemp`.
//! 2. Any other name may be a scratch database. Such a database starts empty, so the first statement
//!    that needs or creates a table decides. For example, `INSERT INTO checks ...` can only be meant
//!    for the cluster if that has the table, whereas `CREATE TABLE checks ...` is refused.
//!    Statements that only read or use temporary tables decide nothing, and run with a warning.
//! 3. A call that drops or replaces data prints a warning.
//!
//! | file      | purpose                                               |
//! |-----------|-------------------------------------------------------|
//! | `records` | remembers the names that a running script has used    |
//! | `mktemp`  | recognises the files and directories from `mktemp`    |

mod mktemp;
mod records;

use std::io;
use std::path::{Path, PathBuf};

use rusqlite::Connection;

pub(super) use self::records::InputUse;
use self::records::{NameMeaning, NameRecords};
use super::context::DotContext;
use crate::client::connection::ConnectionSettings;
use crate::client::failure::Failure;
use crate::client::input::SQLITE_MAGIC;
use crate::client::sender::InputStatement;
use crate::client::sidecar::Sidecar;
use crate::client::{inspect, terminal};
use crate::db::class::{StatementClass, creates_temporary, statement as tokens};
use crate::db::dump::literal::literal_of;
use crate::db::pragmas::{Pragma, PragmaPolicy};
use crate::os::fs;
use crate::os::script::CallingScript;
use crate::util::advice::advice;

const REMEDY: &str = "name the cluster's files in QUORLITE_PLACEHOLDER, as `quorlite help sqlite3` \
                      shows. The real sqlite3 then gets all other files";

/// The file name of a call that goes to the cluster although no placeholder says so.
pub(in crate::client::sql) struct GuessedName {
    name: String,
    /// Set while the name may still be a scratch database.
    doubt: Option<Doubt>,
    has_warned: bool,
}

struct Doubt {
    path: PathBuf,
    records: NameRecords,
    /// Completes a sentence that begins with the name.
    reason: String,
    /// False for a file that `mktemp` has created. A script may have meant to copy a database to it.
    may_mean_cluster: bool,
}

impl GuessedName {
    /// Fails if the name is known not to mean the cluster. That includes reads, because a script
    /// that checks its backup must not get the cluster's answer.
    pub(super) fn check(
        name: &str,
        input: InputUse,
        words: &[String],
        settings: &ConnectionSettings,
    ) -> Result<Self, Failure> {
        let path = resolved(name.as_ref());
        let script = CallingScript::find(&|outer| passes_on(outer, words));
        if fs::is_file(&path) && Sidecar::read(&path).is_some() {
            return Err(refusal(name, "is a backup, not the cluster"));
        }
        let is_from_mktemp = mktemp::is_from_mktemp(&path, script.as_ref());
        // Such a script may empty its copy before it names the original.
        let is_local = inspect::starts_with(&path, SQLITE_MAGIC);
        let mut texts = script.iter().flat_map(CallingScript::texts);
        if is_local && texts.any(|text| text.lines().any(pipes_into_copy)) {
            let reason = "is a local database, and the script pipes one database into another";
            return Err(refusal(name, reason));
        }
        drop(texts);
        let script = script.ok_or_else(|| io::Error::other("/proc is missing"));
        let records = script.and_then(|script| NameRecords::open(&script, settings));
        let doubt = if is_from_mktemp {
            let reason = "looks like a scratch file from mktemp".to_owned();
            let records = records.map_err(|_| refusal(name, &reason))?;
            Some(Doubt { may_mean_cluster: !fs::is_present(&path), path, records, reason })
        } else {
            Doubt::for_second_name(path, records, input).unwrap_or_else(|error| {
                terminal::warn(format_args!("every name means the cluster ({error}): {REMEDY}"));
                None
            })
        };
        let doubt = doubt.map_or(Ok(None), |doubt| doubt.unless_decided(name))?;
        // This may be the file that the script has used until its move.
        if is_local {
            terminal::warn(format_args!(
                "{name} is a local database, but this call goes to the cluster: {REMEDY}"
            ));
        }
        Ok(Self { name: name.to_owned(), doubt, has_warned: is_local })
    }

    pub(in crate::client::sql) fn is_undecided(&self) -> bool {
        self.doubt.is_some()
    }

    /// Applies rules 2 and 3 to a statement that is about to run. While the name is undecided, all
    /// earlier statements must have been sent.
    pub(in crate::client::sql) fn check_statement(
        &mut self,
        statement: &InputStatement,
        context: &mut DotContext<'_>,
    ) -> Result<(), Failure> {
        if self.is_undecided() {
            match table_missing_in_empty_database(statement) {
                Some(table) if cluster_has_table(context, &table)? => self.accept(&table)?,
                // The table is temporary, or the statement fails in either database.
                Some(_) => return Ok(()),
                None if changes_database(statement) => self.refuse_if_undecided()?,
                None => {}
            }
        }
        if drops_or_replaces_data(statement) && !std::mem::replace(&mut self.has_warned, true) {
            terminal::warn(format_args!(
                "{} means the cluster, so this call drops or replaces live data: {REMEDY}",
                self.name
            ));
        }
        Ok(())
    }

    /// For a write that would also work in an empty scratch database.
    pub(in crate::client::sql) fn refuse_if_undecided(&self) -> Result<(), Failure> {
        let Some(doubt) = &self.doubt else { return Ok(()) };
        // The script may go on, and its next call would need the tables that this one creates.
        doubt.records.set_meaning(&doubt.path, NameMeaning::Scratch);
        Err(refusal(&self.name, &doubt.reason))
    }

    pub(in crate::client::sql) fn warn_after_restore(&self, settings: &ConnectionSettings) {
        terminal::warn(format_args!(
            "{} means the cluster, so .restore has replaced the live database. `{}` reverts that. \
             To avoid this warning, {REMEDY}",
            self.name,
            settings.aim(advice!("quorlite undo"))
        ));
    }

    /// For the end of a call that has run.
    pub(in crate::client::sql) fn warn_if_undecided(&self) {
        if let Some(Doubt { reason, .. }) = &self.doubt {
            let name = &self.name;
            terminal::warn(format_args!(
                "{name} {reason}, but this call ran on the cluster: {REMEDY}"
            ));
        }
    }

    fn accept(&mut self, table: &str) -> Result<(), Failure> {
        let Some(doubt) = self.doubt.take_if(|doubt| doubt.may_mean_cluster) else {
            return self.refuse_if_undecided();
        };
        doubt.records.set_meaning(&doubt.path, NameMeaning::Cluster);
        terminal::warn(format_args!(
            "{} is taken for the cluster, because this call needs its table {table}: {REMEDY}",
            self.name
        ));
        Ok(())
    }
}

impl Doubt {
    /// `None` for the first name of the script.
    fn for_second_name(
        path: PathBuf,
        records: io::Result<NameRecords>,
        input: InputUse,
    ) -> io::Result<Option<Self>> {
        let records = records?;
        let first = records.claim_first(&path, input)?;
        let reason =
            format!("is a second database (the calls for {} went to the cluster)", first.display());
        Ok((resolved(&first) != path).then_some(Self {
            path,
            records,
            reason,
            may_mean_cluster: true,
        }))
    }

    /// `None` if an earlier call has shown that the name means the cluster.
    fn unless_decided(self, name: &str) -> Result<Option<Self>, Failure> {
        // A file with contents is a database or a copy, so it does not start empty.
        let is_empty = !fs::metadata(&self.path).is_ok_and(|file| file.len() > 0);
        match self.records.meaning(&self.path) {
            Some(NameMeaning::Cluster) if is_empty => Ok(None),
            None if is_empty => Ok(Some(self)),
            _ => Err(refusal(name, &self.reason)),
        }
    }
}

fn refusal(name: &str, reason: &str) -> Failure {
    Failure::usage(format!("{name} {reason}, so this call changed nothing: {REMEDY}"))
}

/// Asks SQLite which table the statement needs. A `DROP TABLE` does not count, because scripts often
/// begin with one and ignore its error.
fn table_missing_in_empty_database(statement: &InputStatement) -> Option<String> {
    let class = statement.class;
    if class == StatementClass::Drop || !(class.is_read() || class.is_write()) {
        return None;
    }
    let error = Connection::open_in_memory().ok()?.prepare(&statement.sql).err()?;
    let (rusqlite::Error::SqliteFailure(_, Some(message))
    | rusqlite::Error::SqlInputError { msg: message, .. }) = error
    else {
        return None;
    };
    let table = message.strip_prefix("no such table: ")?;
    Some(table.strip_prefix("main.").unwrap_or(table).to_owned())
}

/// A temporary table of the same name hides that of the cluster.
fn cluster_has_table(context: &mut DotContext<'_>, table: &str) -> Result<bool, Failure> {
    let sql = format!(
        "SELECT count(*) FROM pragma_table_list({}) HAVING count(*) > 0 AND NOT max(schema = 'temp')",
        literal_of(table)
    );
    Ok(!context.texts(&sql)?.is_empty())
}

/// Maintenance such as VACUUM does not count, because it changes no data.
fn changes_database(statement: &InputStatement) -> bool {
    use StatementClass::{Alter, Change, Create, Drop, Insert};
    let sets_file = |pragma: Pragma<'_>| {
        matches!(pragma.policy, PragmaPolicy::FileSetting | PragmaPolicy::Layout)
            && pragma.value.is_some()
            && !pragma.tunes_file()
    };
    matches!(statement.class, Insert | Change | Create | Alter | Drop)
        && !creates_temporary(&statement.sql)
        || statement.class.is_pragma() && Pragma::of(&statement.sql).is_some_and(sets_file)
}

/// Whether it drops a table or a column, or deletes or updates all rows. This only selects a
/// warning, so a scan of the text is enough.
fn drops_or_replaces_data(statement: &InputStatement) -> bool {
    let has = |word: &str| tokens(&statement.sql).any(|token| token.is_word(word));
    match statement.class {
        StatementClass::Drop => has("TABLE"),
        StatementClass::Alter => has("DROP"),
        StatementClass::Change => !has("WHERE"),
        _ => false,
    }
}

/// Whether a script's line reads `sqlite3 ONE ... | sqlite3 OTHER`. The program may be a variable.
fn pipes_into_copy(line: &str) -> bool {
    let line = line.replace("||", " ").replace(['"', '{', '}', ';'], "");
    let code = line.split('#').next().unwrap_or_default();
    let mut files = code.split('|').filter_map(|command| {
        let mut words = command.split_whitespace();
        words.next().filter(|program| program.to_ascii_lowercase().contains("sqlite"))?;
        // The value of an option would look like a file.
        words.next().filter(|file| !file.starts_with('-'))
    });
    files.next().is_some_and(|first| files.any(|other| other != first))
}

/// Whether `outer` is the command line of a wrapper such as `timeout`. A script that only takes
/// the name of its database is none.
fn passes_on(outer: &[String], words: &[String]) -> bool {
    let program = outer.strip_suffix(words).and_then(<[String]>::last);
    program.is_some_and(|name| words.len() > 1 || name.ends_with("sqlite3"))
}

/// The absolute path without links, as far as it exists.
fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let real = path.ancestors().find_map(|start| {
        let mut real = fs::canonicalize(start).ok()?;
        real.extend(path.strip_prefix(start).ok()?);
        Some(real)
    });
    real.unwrap_or(path)
}
