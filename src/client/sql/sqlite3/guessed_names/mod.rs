//! Compatibility code: guesses whether the database name given to `quorlite sqlite3` means the
//! cluster, when the user has not configured a placeholder (a file whose name stands for the
//! cluster). A *call* is one invocation of that command, typically by a shell script.
//!
//! In release 0.5.0 every name meant the cluster, so a script that used a throwaway database could
//! empty a live table. Scripts that rely on that meaning must keep working, and new scripts should
//! set a placeholder. Do not extend these rules: a guess here may only refuse a call or print a
//! warning, and it never sends a call to another database.
//!
//! 1. The first name that a script uses means the cluster, unless it is a backup or looks like a
//!    file from `mktemp`.
//! 2. Any other name may be a throwaway database. Such a database starts empty, so the first
//!    statement that needs or creates a table decides. For example, `INSERT INTO checks ...` is
//!    accepted if the cluster has that table, because it can only be meant for the cluster, whereas
//!    `CREATE TABLE checks ...` is refused. Statements that only read or use temporary tables
//!    decide nothing, and run with a warning.
//! 3. Rule 2 can be wrong, for example if a script probes its throwaway database for a table. With
//!    such a name, each call that writes prints a warning, and a call whose first write is
//!    `DROP TABLE` or `.restore` is refused. A later refusal would leave a migration half done.
//! 4. With the first name, a call that drops or replaces data prints a warning.
//!
//! | file      | purpose                                               |
//! |-----------|-------------------------------------------------------|
//! | `records` | remembers the names that a running script has used    |
//! | `mktemp`  | recognises the files and directories from `mktemp`    |

mod mktemp;
mod records;

use std::io;
use std::path::{Path, PathBuf};

pub(super) use self::records::InputUse;
use self::records::{NameMeaning, NameRecords};
use super::context::DotContext;
use crate::client::connection::ConnectionSettings;
use crate::client::failure::Failure;
use crate::client::input::SQLITE_MAGIC;
use crate::client::sender::InputStatement;
use crate::client::sidecar::Sidecar;
use crate::client::{inspect, terminal};
use crate::common::os::fs;
use crate::common::os::script::CallingScript;
use crate::common::util::advice::advice;
use crate::engine::db::class::{StatementClass, creates_temporary, statement as tokens};
use crate::engine::db::dump::literal::literal_of;
use crate::engine::db::pragmas::{Pragma, PragmaPolicy};
use crate::engine::db::rehearse;

const REMEDY: &str = "name the cluster's files in QUORLITE_PLACEHOLDER, as `quorlite help sqlite3` \
                      shows. The real sqlite3 then gets all other files";

/// The database name of a call that goes to the cluster although no placeholder confirms that.
pub(in crate::client::sql) struct GuessedName {
    name: String,
    /// Set if the name may be a throwaway database. `None` for the script's first name.
    suspicion: Option<NameSuspicion>,
    has_warned: bool,
    has_written: bool,
}

/// Why a name may not mean the cluster, and whether it has been accepted anyway.
struct NameSuspicion {
    path: PathBuf,
    records: NameRecords,
    /// The reason for the suspicion, worded to follow the name in a message.
    reason: String,
    /// False for a file that `mktemp` has created, because the script may have meant to copy a
    /// database to it.
    may_mean_cluster: bool,
    /// Whether a statement has needed a table of the cluster.
    is_accepted: bool,
}

impl GuessedName {
    /// Classifies `name` at the start of a call, and fails if it is known not to mean the cluster.
    /// Even a call that only reads fails, because a script that checks its backup must not get
    /// results from the cluster.
    pub(super) fn check(
        name: &str,
        input: InputUse,
        words: &[String],
        settings: &ConnectionSettings,
    ) -> Result<Self, Failure> {
        let path = resolved(name.as_ref());
        let script = CallingScript::find(&|outer| is_wrapper(outer, words));
        if fs::is_file(&path) && Sidecar::read(&path).is_some() {
            return Err(refusal(name, "is a backup, not the cluster"));
        }
        let is_from_mktemp = mktemp::is_from_mktemp(&path, script.as_ref());
        // Refuse a local database if the script pipes one database into another, because such a
        // script may empty its copy before it uses the original's name.
        let is_local = inspect::starts_with(&path, SQLITE_MAGIC);
        let mut texts = script.iter().flat_map(CallingScript::texts);
        if is_local && texts.any(|text| text.lines().any(pipes_into_copy)) {
            let reason = "is a local database, and the script pipes one database into another";
            return Err(refusal(name, reason));
        }
        drop(texts);
        let script = script.ok_or_else(|| io::Error::other("/proc is missing"));
        let records = script.and_then(|script| NameRecords::open(&script, settings));
        let suspicion = if is_from_mktemp {
            let reason = "looks like a scratch file from mktemp".to_owned();
            let records = records.map_err(|_| refusal(name, &reason))?;
            Some(NameSuspicion {
                may_mean_cluster: !fs::is_present(&path),
                path,
                records,
                reason,
                is_accepted: false,
            })
        } else {
            NameSuspicion::for_second_name(path, records, input).unwrap_or_else(|error| {
                terminal::warn(format_args!("every name means the cluster ({error}): {REMEDY}"));
                None
            })
        };
        let suspicion =
            suspicion.map(|suspicion| suspicion.with_earlier_calls(name)).transpose()?;
        // Only warn, because this may be the file that the script used before it was moved to
        // Quorlite.
        if is_local {
            terminal::warn(format_args!(
                "{name} is a local database, but this call goes to the cluster: {REMEDY}"
            ));
        }
        Ok(Self { name: name.to_owned(), suspicion, has_warned: is_local, has_written: false })
    }

    /// Whether [`Self::check_statement`] may query the session. If so, the caller must send all
    /// earlier statements first.
    pub(in crate::client::sql) fn may_query(&self) -> bool {
        self.suspicion.is_some() && !self.has_written
    }

    fn is_undecided(&self) -> bool {
        self.suspicion.as_ref().is_some_and(|suspicion| !suspicion.is_accepted)
    }

    /// Applies rules 2 to 4 to a statement that is about to run.
    pub(in crate::client::sql) fn check_statement(
        &mut self,
        statement: &InputStatement,
        context: &mut DotContext<'_>,
    ) -> Result<(), Failure> {
        if self.is_undecided()
            && let Some(table) = table_missing_in_empty_database(statement)
        {
            if cluster_has_table(context, &table)? {
                self.accept(&table)?;
            } else if statement.class != StatementClass::Create {
                // The table is temporary, or the statement fails in either database.
                return Ok(());
            }
        }
        let drops_table = statement.class == StatementClass::Drop && has_word(statement, "TABLE");
        if drops_table && self.may_query() && drops_temporary_table(statement, context)? {
            return Ok(());
        }
        if changes_database(statement) {
            self.check_write(drops_table)?;
        }
        if drops_table || replaces_data(statement) {
            self.warn_once("means the cluster, so this call drops or replaces live data");
        }
        Ok(())
    }

    /// Applies rules 2 and 3 to a write that is not known to need a table of the cluster.
    pub(in crate::client::sql) fn check_write(
        &mut self,
        is_destructive: bool,
    ) -> Result<(), Failure> {
        match &self.suspicion {
            Some(suspicion) if is_destructive && !self.has_written || !suspicion.is_accepted => {
                return Err(suspicion.refuse(&self.name));
            }
            Some(_) => self.warn_once("is taken for the cluster, so this call changes live data"),
            None => {}
        }
        self.has_written = true;
        Ok(())
    }

    /// Warns that `.restore` has replaced the live database, and prints the command that reverts
    /// it.
    pub(in crate::client::sql) fn warn_after_restore(&self, settings: &ConnectionSettings) {
        terminal::warn(format_args!(
            "{} means the cluster, so .restore has replaced the live database. `{}` reverts that. \
             To avoid this warning, {REMEDY}",
            self.name,
            settings.with_connection_options(advice!("quorlite undo"))
        ));
    }

    /// At the end of a successful call, warns if no statement has shown that the name means the
    /// cluster.
    pub(in crate::client::sql) fn warn_if_undecided(&mut self) {
        if let Some(NameSuspicion { reason, is_accepted: false, .. }) = &self.suspicion {
            self.warn_once(&format!("{reason}, but this call ran on the cluster"));
        }
    }

    /// Records that the name means the cluster, because a statement needs the cluster's `table`.
    fn accept(&mut self, table: &str) -> Result<(), Failure> {
        let Some(suspicion) = &mut self.suspicion else { return Ok(()) };
        if !suspicion.may_mean_cluster {
            return Err(suspicion.refuse(&self.name));
        }
        suspicion.is_accepted = true;
        suspicion.records.mark_as_cluster(&suspicion.path);
        self.warn_once(&format!(
            "is taken for the cluster, because this call needs its table {table}"
        ));
        Ok(())
    }

    fn warn_once(&mut self, text: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            terminal::warn(format_args!("{} {text}: {REMEDY}", self.name));
        }
    }
}

impl NameSuspicion {
    /// Returns a suspicion unless `path` is the script's first name. Registers `path` as the first
    /// name if the script has none yet.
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
            is_accepted: false,
        }))
    }

    /// Applies what earlier calls have decided about this name. Fails if they refused it, or if the
    /// file is not empty.
    fn with_earlier_calls(self, name: &str) -> Result<Self, Failure> {
        // A file with contents is a database or a copy of one, so rule 2, which assumes an empty
        // database, does not apply.
        let is_empty = !fs::metadata(&self.path).is_ok_and(|file| file.len() > 0);
        match self.records.meaning(&self.path) {
            Some(NameMeaning::Cluster) if is_empty => Ok(Self { is_accepted: true, ..self }),
            None if is_empty => Ok(self),
            _ => Err(refusal(name, &self.reason)),
        }
    }

    /// Returns the refusal, and records it so that later calls with this name are refused too. The
    /// script may continue, and those calls would expect the tables that this call should have
    /// left.
    fn refuse(&self, name: &str) -> Failure {
        self.records.mark_as_throwaway(&self.path);
        refusal(name, &self.reason)
    }
}

fn refusal(name: &str, reason: &str) -> Failure {
    Failure::usage(format!("{name} {reason}, so this call was stopped: {REMEDY}"))
}

/// Returns a table that the statement would fail to find in an empty database. A `DROP TABLE` does
/// not count, because scripts often begin with one and ignore its error.
fn table_missing_in_empty_database(statement: &InputStatement) -> Option<String> {
    let class = statement.class;
    if class == StatementClass::Drop || !(class.is_read() || class.is_write()) {
        return None;
    }
    rehearse::missing_table(&statement.sql)
}

/// Whether `table` refers to a table of the cluster. A temporary table of the same name hides it,
/// unless the name begins with `main.`.
fn cluster_has_table(context: &mut DotContext<'_>, table: &str) -> Result<bool, Failure> {
    let (name, filter) = match table.split_once('.') {
        Some((schema, name)) if schema.eq_ignore_ascii_case("main") => (name, "schema = 'main'"),
        _ => (table, "1"),
    };
    let sql = format!(
        "SELECT count(*) FROM pragma_table_list({}) WHERE {filter}
         HAVING count(*) > 0 AND NOT max(schema = 'temp')",
        literal_of(name)
    );
    Ok(!context.texts(&sql)?.is_empty())
}

fn drops_temporary_table(
    statement: &InputStatement,
    context: &mut DotContext<'_>,
) -> Result<bool, Failure> {
    let names: Vec<_> = tokens(&statement.sql).filter_map(|token| token.name()).collect();
    let [.., schema, table] = &names[..] else { return Ok(false) };
    let sql =
        format!("SELECT 1 FROM pragma_table_list({}) WHERE schema = 'temp'", literal_of(&**table));
    Ok(!schema.eq_ignore_ascii_case("main") && !context.texts(&sql)?.is_empty())
}

/// Whether the statement changes persistent data, the schema or a setting of the file. Maintenance
/// such as VACUUM does not count, because it changes no data.
fn changes_database(statement: &InputStatement) -> bool {
    use StatementClass::{Alter, Change, Create, Drop, Insert};
    let sets_file = |pragma: Pragma<'_>| {
        matches!(pragma.policy, PragmaPolicy::FileSetting | PragmaPolicy::Layout)
            && pragma.value.is_some()
            && !pragma.tunes_file()
    };
    matches!(statement.class, Insert | Change | Create | Alter | Drop)
        && !creates_temporary(&statement.sql)
        || statement.class.is_pragma() && Pragma::parse(&statement.sql).is_some_and(sets_file)
}

/// Whether the statement drops a column, or deletes or updates all rows. The result only selects a
/// warning, so a scan of the text is enough.
fn replaces_data(statement: &InputStatement) -> bool {
    match statement.class {
        StatementClass::Alter => has_word(statement, "DROP"),
        StatementClass::Change => !has_word(statement, "WHERE"),
        _ => false,
    }
}

fn has_word(statement: &InputStatement, word: &str) -> bool {
    tokens(&statement.sql).any(|token| token.is_word(word))
}

/// Whether a line of a shell script looks like `sqlite3 ONE ... | sqlite3 OTHER`. The program's
/// name may be a variable.
fn pipes_into_copy(line: &str) -> bool {
    let line = line.replace("||", " ").replace(['"', '{', '}', ';'], "");
    let code = line.split('#').next().unwrap_or_default();
    let mut files = code.split('|').filter_map(|command| {
        let mut words = command.split_whitespace();
        words.next().filter(|program| program.to_ascii_lowercase().contains("sqlite"))?;
        // Ignore commands that begin with an option, because the option's value would look like a
        // file name.
        words.next().filter(|file| !file.starts_with('-'))
    });
    files.next().is_some_and(|first| files.any(|other| other != first))
}

/// Whether `outer`, the command line of a parent process, is a wrapper such as `timeout` that only
/// passes on `words`. A script whose only argument is the name of its database is not a wrapper.
fn is_wrapper(outer: &[String], words: &[String]) -> bool {
    let program = outer.strip_suffix(words).and_then(<[String]>::last);
    program.is_some_and(|name| words.len() > 1 || name.ends_with("sqlite3"))
}

/// Returns the absolute path, with symbolic links resolved in the part of it that exists.
fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let real = path.ancestors().find_map(|start| {
        let mut real = fs::canonicalize(start).ok()?;
        real.extend(path.strip_prefix(start).ok()?);
        Some(real)
    });
    real.unwrap_or(path)
}
