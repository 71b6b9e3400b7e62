//! The data types of a session: its steps, their results, and the state that it carries from one
//! request to the next.
//!
//! A session is what a client of Hrana (libSQL's protocol) sees as one SQLite connection, and a
//! *step* is one of its statements. A session owns no connection. For each step it borrows a reader
//! (`query::session_reader`) or the draft, the overlay in which the leader runs writes
//! (`write::calls`). It then applies its [`SessionContext`], which holds what SQLite would keep on
//! a connection between transactions: pragmas, change counters and temporary objects.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, Error, Result, ffi};
use serde::{Deserialize, Serialize};

use crate::common::os;
use crate::common::util::advice::advice;
use crate::engine::run::codes;
use crate::engine::run::counters::{CounterOrigins, UNSET_COUNTERS};
use crate::engine::run::outcome::Rows;
use crate::engine::run::row_spool::RowSpool;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::foreign_keys::KeyEnforcement;
use crate::engine::sql::lexer::Tokens;
use crate::engine::sql::pragmas::Pragma;
use crate::engine::sql::scan;
use crate::engine::sql::splitter::Splitter;
use crate::replication::command::Statement;

/// The number of pages of a session's temporary objects that stay in memory. The others are in a
/// file.
const CACHED_PAGES: u64 = 16;

/// The memory used by those cached pages and their connection.
const TEMPORARY_BYTES: u64 = 256 << 10;

/// The error code of a statement that needs state which ends, or has ended, with a session.
pub(crate) const SESSION_CLOSES: &str = "SESSION_CLOSES";

/// A statement in a batch.
#[derive(Debug)]
pub(crate) struct SessionStep {
    pub(crate) statement: Statement,
    pub(crate) kind: StepAction,
    pub(crate) condition: Option<StepCondition>,
    /// If false, the statement runs to its end and its rows are dropped.
    pub(crate) wants_rows: bool,
}

/// What is done with a step's statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StepAction {
    Run(StatementClass),
    /// The text holds several INSERTs. They run one by one until one fails, and return no rows.
    RunInserts,
    /// An INSERT, UPDATE or DELETE runs this many times, or until it fails, and returns no rows.
    /// Each run takes an equal share of the positional values. The number is not 0.
    RunMany(StatementClass, usize),
    /// The statement is only compiled.
    Describe,
    /// The step fails without reaching SQLite.
    Invalid(StepError),
}

/// The condition under which a step runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StepCondition {
    /// The earlier step at this position has run and succeeded.
    Succeeded(usize),
    Not(Box<Self>),
    All(Vec<Self>),
    Any(Vec<Self>),
    IsAutocommit,
}

impl StepCondition {
    fn holds(&self, succeeded: &[bool], is_autocommit: bool) -> bool {
        let holds = |inner: &Self| inner.holds(succeeded, is_autocommit);
        match self {
            Self::Succeeded(position) => succeeded.get(*position) == Some(&true),
            Self::Not(inner) => !holds(inner),
            Self::All(inner) => inner.iter().all(holds),
            Self::Any(inner) => inner.iter().any(holds),
            Self::IsAutocommit => is_autocommit,
        }
    }
}

impl SessionStep {
    /// Makes a step that always runs and returns its rows.
    pub(crate) fn new(mut statement: Statement) -> Self {
        let mut kind = StepAction::from_sql(&statement.sql);
        if kind == StepAction::Run(StatementClass::Pragma)
            && let Some(sql) = Pragma::parse(&statement.sql).and_then(Pragma::without_tuning)
        {
            (kind, statement.sql) = (StepAction::from_sql(&sql), sql);
        }
        if kind == StepAction::Run(StatementClass::BeginToRead) {
            "BEGIN".clone_into(&mut statement.sql);
        }
        Self { statement, kind, condition: None, wants_rows: true }
    }

    /// Makes a step that describes the first statement of `sql`.
    pub(crate) fn describing(sql: &str) -> Self {
        let first = Splitter::pieces(sql).first().copied().unwrap_or_default();
        let step = Self::new(Statement::plain(first));
        Self { kind: if first.is_empty() { step.kind } else { StepAction::Describe }, ..step }
    }

    /// The class of the statement that the step runs; `Blank` if it runs none.
    pub(crate) fn class(&self) -> StatementClass {
        match self.kind {
            StepAction::Run(class) | StepAction::RunMany(class, _) => class,
            StepAction::RunInserts => StatementClass::Insert,
            StepAction::Describe | StepAction::Invalid(_) => StatementClass::Blank,
        }
    }

    /// Whether the step runs, given which earlier steps have succeeded.
    pub(crate) fn is_due(&self, succeeded: &[bool], is_autocommit: bool) -> bool {
        self.condition.as_ref().is_none_or(|test| test.holds(succeeded, is_autocommit))
    }

    /// Whether the step only describes a statement, and does so without the session's connection. A
    /// pragma takes effect while it is compiled, so it must not be compiled on that connection.
    pub(crate) fn is_described_apart(&self) -> bool {
        let sql = &self.statement.sql;
        let is_pragma =
            || scan::words(sql, 4).iter().any(|word| word.eq_ignore_ascii_case("PRAGMA"));
        self.kind == StepAction::Describe
            && (is_pragma() || StatementClass::from_sql(sql).is_control())
    }
}

impl StepAction {
    pub(crate) fn from_sql(sql: &str) -> Self {
        if scan::is_blank(sql) {
            return Self::invalid("SQL_NO_STATEMENT", "the SQL holds no statement");
        }
        if scan::may_be_several(sql) && Splitter::pieces(sql).len() > 1 {
            let message = "the SQL holds more than one statement: send them as a batch or a script";
            return Self::invalid("SQL_MANY_STATEMENTS", message);
        }
        Self::Run(StatementClass::from_sql(sql))
    }

    pub(crate) fn invalid(code: &'static str, message: &str) -> Self {
        Self::Invalid(StepError::new(code, message))
    }
}

/// The outcome of a step.
#[derive(Clone, Debug)]
pub(crate) enum SessionStepResult {
    /// The step's condition did not hold.
    Skipped,
    Ran(StepOutput),
    Described(StatementDescription),
    Failed(StepError),
}

impl SessionStepResult {
    pub(crate) fn has_succeeded(&self) -> bool {
        matches!(self, Self::Ran(_) | Self::Described(_))
    }
}

/// The original bytes of each text that contains U+FFFD, and so may be invalid UTF-8. The key is
/// the text's index among all values of a result.
pub(crate) type StoredTexts = BTreeMap<usize, Vec<u8>>;

/// The result of a statement. Declared types keep their case.
#[derive(Clone, Debug, Default)]
pub(crate) struct StepOutput {
    pub(crate) rows: Rows,
    pub(crate) stored_texts: StoredTexts,
    /// The rows that follow those in `rows`.
    pub(crate) spool: Option<RowSpool>,
    /// 0 for anything but an INSERT, UPDATE or DELETE.
    pub(crate) rows_changed: u64,
    /// Set after an INSERT.
    pub(crate) last_insert_id: Option<i64>,
    pub(crate) time: Duration,
}

/// A compiled statement.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StatementDescription {
    /// The names with their prefixes; `None` for a bare `?`.
    pub(crate) parameters: Vec<Option<String>>,
    /// The columns, without values.
    pub(crate) rows: Rows,
    pub(crate) is_explain: bool,
    pub(crate) is_read_only: bool,
}

/// An error with the code that clients match on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StepError {
    pub(crate) code: &'static str,
    /// SQLite's extended code, if it is more specific.
    pub(crate) extended_code: Option<&'static str>,
    pub(crate) message: String,
    /// What the step did before the error.
    pub(crate) progress: StepProgress,
}

/// The statements that have succeeded in a step which runs several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StepProgress {
    pub(crate) statements: usize,
    pub(crate) rows_changed: u64,
    /// Set if the statements are INSERTs.
    pub(crate) last_insert_id: Option<i64>,
}

impl StepProgress {
    /// Adds statements, each with the number of rows that it has changed.
    pub(in crate::engine) fn add(&mut self, counts: &[u64]) {
        self.statements += counts.len();
        self.rows_changed += counts.iter().sum::<u64>();
    }

    pub(in crate::engine) fn into_result(
        self,
        failure: Option<StepError>,
        time: Duration,
    ) -> SessionStepResult {
        let Self { statements, rows_changed, last_insert_id } = self;
        match failure {
            Some(failure) if statements == 0 => SessionStepResult::Failed(failure),
            Some(failure) => SessionStepResult::Failed(StepError { progress: self, ..failure }),
            None => SessionStepResult::Ran(StepOutput {
                rows_changed,
                last_insert_id,
                time,
                ..StepOutput::default()
            }),
        }
    }
}

impl StepError {
    pub(crate) fn new(code: &'static str, message: &str) -> Self {
        Self {
            code,
            extended_code: None,
            message: message.to_owned(),
            progress: StepProgress::default(),
        }
    }

    pub(in crate::engine) fn from_sqlite(code: i32, message: String) -> Self {
        let (primary, extended) = (codes::name(code & 0xff), codes::name(code));
        Self {
            code: primary,
            extended_code: (extended != primary).then_some(extended),
            message,
            progress: StepProgress::default(),
        }
    }

    pub(crate) fn read_only() -> Self {
        Self::new("SQLITE_READONLY", "attempt to write in a read-only transaction")
    }

    /// Whether this is a constraint error, in which case the SQL itself may have requested the
    /// rollback that came with it.
    pub(in crate::engine) fn is_constraint(&self) -> bool {
        self.code == "SQLITE_CONSTRAINT"
    }
}

/// The state of a session outside a transaction. Except for temporary objects, it fits into the
/// token that the client holds between requests.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SessionContext {
    pub(crate) foreign_keys: bool,
    #[serde(default)]
    keys_origin: KeysOrigin,
    #[serde(default)]
    pub(crate) kind: SessionKind,
    /// Whether the last statement was the COMMIT of a lost transaction.
    #[serde(default)]
    pub(crate) has_failed_commit: bool,
    pub(crate) last_insert_id: i64,
    pub(in crate::engine) changes: u64,
    pub(crate) total_changes: u64,
    /// Whether the session has set `last_insert_id` and `changes`.
    #[serde(default)]
    pub(crate) counter_origins: CounterOrigins,
    /// The other pragmas that the session has set, with their values.
    pub(in crate::engine) pragmas: BTreeMap<String, String>,
    #[serde(skip)]
    pub(in crate::engine) temporary: Option<Arc<TempDatabase>>,
}

/// How a client uses its session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SessionKind {
    /// The client may close the session after any statement, and continue in a new one as if it
    /// still had the old session's state. libSQL's clients do that.
    #[default]
    LibSql,
    /// The session stands for one request to rqlite's API, such as one call of `quorlite execute`.
    ShortLived,
    /// The session lasts as long as the client's connection, so it behaves like one of SQLite.
    Lasting,
}

/// Where a session's setting of `foreign_keys` comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum KeysOrigin {
    #[default]
    Default,
    /// The client has queried the default value.
    Seen,
    /// The client has queried the default and then turned foreign keys off. Turning them on again
    /// only restores the default, and is not a choice. The query builder knex does this around a
    /// migration, and on a plain SQLite file foreign keys would be off afterwards.
    Suspended,
    /// The client has chosen the setting explicitly.
    Chosen,
}

impl SessionContext {
    pub(crate) fn new(kind: SessionKind, foreign_keys: bool) -> Self {
        let counter_origins =
            if kind == SessionKind::Lasting { CounterOrigins::default() } else { UNSET_COUNTERS };
        Self { foreign_keys, kind, counter_origins, ..Self::default() }
    }

    /// Updates the state after a step has succeeded outside a transaction, if it reads or sets
    /// `foreign_keys`.
    pub(crate) fn follow_pragma(&mut self, step: &SessionStep) {
        use KeysOrigin as O;
        let shows = || Pragma::parse(&step.statement.sql).is_some_and(Pragma::shows_foreign_keys);
        self.keys_origin = match (step.class(), self.keys_origin) {
            (StatementClass::Pragma, O::Default) if self.kind == SessionKind::LibSql && shows() => {
                O::Seen
            }
            (StatementClass::ForeignKeys(false), O::Seen | O::Suspended) => O::Suspended,
            (StatementClass::ForeignKeys(true), O::Suspended) => O::Seen,
            (StatementClass::ForeignKeys(_), _) => O::Chosen,
            (_, origin) => origin,
        };
        if let StatementClass::ForeignKeys(is_on) = step.class() {
            self.foreign_keys = is_on;
        }
    }

    /// Whether a statement runs with foreign keys off, because they are on only by default. See
    /// `sql::foreign_keys` for the reason.
    pub(in crate::engine) fn suspends_foreign_keys(&self, class: StatementClass) -> bool {
        self.foreign_keys
            && self.keys_origin != KeysOrigin::Chosen
            && !KeyEnforcement::ForRows.covers(class)
    }

    /// Adds advice to the error if foreign keys, being on by default, have stopped a migration from
    /// copying a table. Other statements keep SQLite's own message.
    pub(in crate::engine) fn explain(
        &self,
        step: &SessionStep,
        mut failure: StepError,
    ) -> StepError {
        let tokens = || Tokens::of(&step.statement.sql);
        if failure.extended_code != Some("SQLITE_CONSTRAINT_FOREIGNKEY")
            || self.kind != SessionKind::LibSql
            || self.keys_origin == KeysOrigin::Chosen
            || step.class() != StatementClass::Insert
            || !tokens().any(|token| token.is_word("FROM"))
            || tokens().any(|token| token.is_word("VALUES"))
        {
            return failure;
        }
        failure.message += ": a copied row has no parent, and each new session enforces foreign \
                            keys. Fix the rows that PRAGMA foreign_key_check lists, or run: \
                            quorlite settings set session-foreign-keys false";
        // The migration tool Alembic has committed its empty copy, and would fail on it at the next
        // try.
        if let Some(copy) = tokens().find(|token| token.text.contains("_alembic_tmp_")) {
            let sql = format!("DROP TABLE IF EXISTS {}", copy.text);
            let command = advice!("quorlite execute {}", sql);
            failure.message += &format!(". Before the next try, also run: {command}");
        }
        failure
    }

    /// The context after a statement that has failed before its first change.
    pub(crate) fn after_failure(&self, sql: &str) -> Self {
        Self {
            changes: if StatementClass::from_sql(sql).changes_rows() { 0 } else { self.changes },
            ..self.clone()
        }
    }

    /// Whether the session has temporary objects. Its steps must then run in the draft.
    pub(crate) fn has_temporary(&self) -> bool {
        self.temporary.is_some()
    }

    /// The memory used by the temporary objects.
    pub(crate) fn bytes(&self) -> u64 {
        if self.has_temporary() { TEMPORARY_BYTES } else { 0 }
    }
}

/// A copy of a connection's database `temp`. SQLite deletes its file with the connection.
#[derive(Debug)]
pub(in crate::engine) struct TempDatabase(Mutex<Connection>);

impl TempDatabase {
    /// Copies the temporary objects, if there are any. No transaction may be open.
    pub(in crate::engine) fn copy_from(connection: &Connection) -> Result<Option<Arc<Self>>> {
        let sql = "SELECT EXISTS(SELECT 1 FROM temp.sqlite_schema WHERE name!='sqlite_sequence')";
        if !connection.query_row(sql, [], |row| row.get::<_, bool>(0))? {
            return Ok(None);
        }
        let mut copy = Connection::open("")?;
        let settings = format!("PRAGMA journal_mode=OFF; PRAGMA cache_size={CACHED_PAGES}");
        copy.execute_batch(&settings)?;
        copy_all(&Backup::new_with_names(connection, "temp", &mut copy, "main")?)?;
        Ok(Some(Arc::new(Self(Mutex::new(copy)))))
    }

    /// Copies the temporary objects into the connection's database `temp`.
    pub(in crate::engine) fn copy_to(&self, connection: &mut Connection) -> Result<()> {
        copy_all(&Backup::new_with_names(&os::lock(&self.0), "main", connection, "temp")?)
    }
}

pub(in crate::engine) fn copy_all(backup: &Backup<'_, '_>) -> Result<()> {
    match backup.step(-1)? {
        StepResult::Done => Ok(()),
        _ => Err(Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_BUSY), None)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_exactly_one_statement() {
        let trigger = "CREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END; -- one";
        assert_eq!(StepAction::from_sql(trigger), StepAction::Run(StatementClass::Create));
        for (sql, code) in [("; -- ", "SQL_NO_STATEMENT"), ("BEGIN; END", "SQL_MANY_STATEMENTS")] {
            assert!(
                matches!(StepAction::from_sql(sql), StepAction::Invalid(error) if error.code == code),
                "{sql}"
            );
        }
    }

    #[test]
    fn a_skipped_step_has_not_succeeded() {
        let failed = StepCondition::Not(Box::new(StepCondition::Succeeded(1)));
        let both = StepCondition::All(vec![StepCondition::Succeeded(0), failed]);
        assert!(both.holds(&[true, false], true) && !both.holds(&[true, true], true));
        assert!(StepCondition::All(Vec::new()).holds(&[], true));
        assert!(!StepCondition::Any(Vec::new()).holds(&[], true));
    }
}
