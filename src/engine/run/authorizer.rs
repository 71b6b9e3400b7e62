//! The SQLite authorizer, which decides what user SQL may do and records its side effects.
//!
//! SQLite consults the authorizer for every action while compiling, including in triggers and
//! views. Two rules are enforced: no SQL may access other files, and a write must leave no
//! unreplicated state on the shared connection. Temporary tables and some pragmas are allowed, but
//! set a flag so that the connection is replaced when the request ends.
//!
//! The callback cannot run SQL, so it only sets flags and records a `CompileEvent`, which the
//! executor then acts on. This module must never inspect SQL text. Parsing is left to SQLite.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Arc, Mutex};

use rusqlite::hooks::Authorization::{self, Allow, Deny, Ignore};
use rusqlite::hooks::{AuthAction, AuthContext, TransactionOperation};
use rusqlite::{Connection, Result};

use super::codes;
use super::denial::AuthorizerDenial;
use super::schema::{self, SchemaSummary};
use super::statement_cache::CachingConnection;
use crate::common::os::lock;
use crate::common::util::sql_cause::SqlCause;
use crate::engine::check;
use crate::engine::sql::pragmas::{self, PragmaPolicy};

/// The answer to an action of a statement.
pub(in crate::engine) type Verdict = Result<Authorization, AuthorizerDenial>;

/// A table that no statement may read.
#[derive(Clone, Copy)]
pub(in crate::engine) struct BlockedTable {
    pub(in crate::engine) name: &'static str,
    /// The error of a statement that reads it.
    pub(in crate::engine) refusal: &'static str,
}

/// The kind of connection that is authorized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum ConnectionMode {
    /// The write connection, applying entries.
    Write,
    /// A read-only connection.
    Read,
}

/// Functions that load code or expose pointers.
const FUNCTIONS_REFUSED: &[&str] = &["load_extension", "fts3_tokenizer"];

/// The pragmas that check the database, and their table-valued functions.
const CHECKS: &[&str] =
    &["integrity_check", "quick_check", "pragma_integrity_check", "pragma_quick_check"];

/// The length limit for a recorded pragma value. The pragmas that a session preserves accept a
/// number or a short word.
const PRAGMA_VALUE_MAX: usize = 20;

/// A property of a compiled statement that the executor must handle before running it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::engine) enum CompileEvent {
    /// The statement changes this shadow table, or it connected a virtual table whose internal
    /// statements do.
    Shadow(String),
    /// The statement checks the integrity of the database.
    Check,
    /// The statement sets `page_size` or `auto_vacuum`.
    Layout,
}

/// A flag that a connection's thread shares with its callbacks.
#[derive(Default)]
pub(in crate::engine) struct SharedFlag(AtomicBool);

impl SharedFlag {
    pub(in crate::engine) fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(in crate::engine) fn set(&self, is_on: bool) {
        self.0.store(is_on, Ordering::Relaxed);
    }

    fn set_if(&self, is_on: bool) {
        self.0.fetch_or(is_on, Ordering::Relaxed);
    }

    /// Clears the flag, and returns whether it was set.
    pub(in crate::engine) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// The mutable state shared with the authorizer callback.
#[derive(Default)]
pub(in crate::engine) struct Authorizer {
    /// Whether everything is allowed, for the server's own statements.
    pub(in crate::engine) trusted: SharedFlag,
    /// Whether the request has the `transaction` option, so that only the server may end the
    /// transaction.
    pub(in crate::engine) in_request_transaction: SharedFlag,
    /// Whether a statement is running rather than compiling.
    running: SharedFlag,
    /// Whether a statement has been compiled and bound, and has started to run.
    pub(super) has_run: SharedFlag,
    schema: Mutex<SchemaSummary>,
    /// Whether the request may have changed the schema. A rollback can change it back at any time,
    /// so the flag stays set until the request ends.
    pub(in crate::engine) schema_changed: SharedFlag,
    /// Whether the query planner's statistics may have changed.
    pub(in crate::engine) analyzed: SharedFlag,
    /// Whether SQLite could not parse a schema object that a statement had just written.
    pub(super) unparsed: SharedFlag,
    /// Whether `inexact_name` need not check the schema. A check that has found no problem stays
    /// valid, because SQLite itself writes all later schema rows.
    pub(in crate::engine) has_exact_names: SharedFlag,
    event: Mutex<Option<CompileEvent>>,
    /// The tables and views that the statements compiled since `take_targets` can write, in order.
    targets: Mutex<Vec<String>>,
    /// Whether `targets` has any, which spares a cached statement the lock.
    has_targets: SharedFlag,
    /// The values of the [`PragmaPolicy::Layout`] pragmas, which take effect at the next VACUUM.
    layout: Mutex<BTreeMap<&'static str, String>>,
    /// Whether the connection has a temporary object or setting that must not outlive the request.
    /// The connection is then replaced when the request ends.
    pub(in crate::engine) session_state: SharedFlag,
    /// Whether foreign keys may have been deferred.
    pub(in crate::engine) deferred: SharedFlag,
    /// Whether a query has set a pragma that can affect a write.
    pub(in crate::engine) pragma_affects_writes: SharedFlag,
    /// Whether a query has set a pragma that only a write can set.
    pub(in crate::engine) pragma_ignored: SharedFlag,
    blocked: Mutex<Option<BlockedTable>>,
    /// Whether `blocked` applies, which spares other statements that mutex.
    is_blocking: SharedFlag,
    /// Whether a read connection may begin and end transactions.
    pub(in crate::engine) allows_transactions: SharedFlag,
    /// The pragmas to preserve in a session, with the values set since the last `take_pragmas`.
    pragmas: Mutex<Vec<(String, String)>>,
    /// The reason for the last refusal.
    denial: Mutex<Option<AuthorizerDenial>>,
    /// The extended result code of the last error.
    code: AtomicI32,
}

impl Authorizer {
    /// Installs the authorizer on `connection`.
    pub(super) fn install(
        connection: &mut Connection,
        access: ConnectionMode,
    ) -> Result<Arc<Self>> {
        let authorizer = Arc::new(Self::default());
        authorizer
            .install_rules(connection, move |this, context| this.authorize(access, context))?;
        Ok(authorizer)
    }

    /// Makes `rules` decide about all statements of `connection` but the server's own.
    pub(in crate::engine) fn install_rules(
        self: &Arc<Self>,
        connection: &mut Connection,
        rules: impl Fn(&Self, &AuthContext<'_>) -> Verdict + Send + 'static,
    ) -> Result<()> {
        let shared = Arc::clone(self);
        connection.authorizer(Some(move |context: AuthContext<'_>| {
            let verdict = if shared.trusted.get() { Ok(Allow) } else { rules(&shared, &context) };
            verdict.inspect_err(|denial| *lock(&shared.denial) = Some(*denial)).unwrap_or(Deny)
        }))
    }

    /// Refuses the statements that read this table, until the next call.
    pub(in crate::engine) fn block(&self, table: Option<BlockedTable>) {
        self.is_blocking.set(table.is_some());
        if table.is_some() {
            *lock(&self.blocked) = table;
        }
    }

    /// Runs the server's own statements.
    pub(in crate::engine) fn as_trusted<T>(&self, work: impl FnOnce() -> T) -> T {
        self.trusted.set(true);
        let result = work();
        self.trusted.set(false);
        result
    }

    pub(super) fn note_code(&self, code: i32) {
        self.code.store(code, Ordering::Relaxed);
    }

    /// The extended result code of the last error.
    pub(super) fn code(&self) -> i32 {
        self.code.load(Ordering::Relaxed)
    }

    /// Classifies the last error, whose text is `message`.
    pub(in crate::engine) fn cause(&self, message: &str) -> Option<SqlCause> {
        SqlCause::classify(Some(codes::name(self.code.load(Ordering::Relaxed))), message)
    }

    pub(in crate::engine) fn take_code(&self) -> i32 {
        self.code.swap(0, Ordering::Relaxed)
    }

    pub(in crate::engine) fn take_pragmas(&self) -> Vec<(String, String)> {
        std::mem::take(&mut lock(&self.pragmas))
    }

    /// Sets whether a statement is running rather than compiling. This distinguishes VACUUM's
    /// internal ATTACH, authorized at run time, from a user's, authorized at compile time.
    pub(super) fn set_running(&self, running: bool) {
        self.running.set(running);
        self.has_run.set(true);
    }

    /// Returns and clears the reason for the last refusal.
    pub(in crate::engine) fn take_denial(&self) -> Option<AuthorizerDenial> {
        lock(&self.denial).take()
    }

    /// Updates the schema summary if the schema has changed. Cached statements are then discarded,
    /// because they were authorized against the old schema.
    pub(in crate::engine) fn refresh_schema(&self, connection: &CachingConnection) -> Result<()> {
        self.as_trusted(|| {
            let version = schema::version(connection)?;
            if self.schema_version() != Some(version) {
                let old = lock(&self.schema).clone();
                *lock(&self.schema) = old.updated(connection, version)?;
                connection.forget_compiled();
            }
            Ok(())
        })
    }

    /// The version of the schema at the last `refresh_schema`.
    pub(in crate::engine) fn schema_version(&self) -> Option<i32> {
        lock(&self.schema).version()
    }

    /// See [`SchemaSummary::needs_reload_since`].
    pub(in crate::engine) fn needs_reload_since(&self, version: i32) -> bool {
        lock(&self.schema).needs_reload_since(version)
    }

    /// Makes SQLite reload the schema and reconnect the virtual tables, as a new connection does.
    pub(in crate::engine) fn forget_schema(&self, connection: &CachingConnection) -> Result<()> {
        connection.forget_compiled();
        self.as_trusted(|| connection.execute_batch("PRAGMA writable_schema=RESET"))
    }

    /// Returns an error message if the schema has a row whose stored name is inexact, so that DROP
    /// or ALTER would miss it.
    pub(super) fn inexact_name(&self, connection: &Connection) -> Option<String> {
        if self.has_exact_names.get() {
            return None;
        }
        let checked = self.as_trusted(|| check::schema::check(connection));
        self.has_exact_names.set(matches!(checked, Ok(None)));
        checked.unwrap_or_default()
    }

    pub(in crate::engine) fn has_virtual_tables(&self) -> bool {
        lock(&self.schema).has_virtual_tables
    }

    pub(in crate::engine) fn has_deferred_keys(&self) -> bool {
        lock(&self.schema).has_deferred_keys
    }

    /// Whether the request has done something that must be undone or finished when it ends.
    pub(in crate::engine) fn needs_cleanup(&self) -> bool {
        self.session_state.get() || self.schema_changed.get() || self.analyzed.get()
    }

    /// Returns and clears the event recorded since the last call.
    pub(in crate::engine) fn take_event(&self) -> Option<CompileEvent> {
        lock(&self.event).take()
    }

    /// Returns and clears the tables that the statements compiled since the last call can write.
    pub(super) fn take_targets(&self) -> Vec<String> {
        if !self.has_targets.get() {
            return Vec::new();
        }
        self.has_targets.set(false);
        std::mem::take(&mut lock(&self.targets))
    }

    /// Adds the table that an action writes to `targets`, unless SQLite maintains it.
    fn note_target(&self, action: &AuthAction<'_>) {
        use AuthAction as A;
        if let A::Insert { table_name } | A::Delete { table_name } | A::Update { table_name, .. } =
            *action
            && !table_name.starts_with("sqlite_")
            && let mut targets = lock(&self.targets)
            && targets.iter().all(|known| known != table_name)
            && !lock(&self.schema).has_shadow(table_name)
        {
            targets.push(table_name.to_owned());
            self.has_targets.set(true);
        }
    }

    /// Returns the pragmas and values that take effect at the next VACUUM.
    pub(super) fn layout(&self) -> BTreeMap<&'static str, String> {
        lock(&self.layout).clone()
    }

    /// Copies the pending layout pragmas from the authorizer of a connection that is being
    /// replaced.
    pub(in crate::engine) fn inherit(&self, old: &Self) {
        *lock(&self.layout) = old.layout();
    }

    /// Records that SQLite could not parse a schema element that a statement had just written.
    pub(super) fn note_unparsed(&self) {
        self.unparsed.set(true);
        self.session_state.set(true);
    }

    /// The default rules.
    pub(in crate::engine) fn authorize(
        &self,
        access: ConnectionMode,
        context: &AuthContext<'_>,
    ) -> Verdict {
        let AuthAction::Pragma { pragma_name, pragma_value } = context.action else {
            self.note_target(&context.action);
            self.record_action(context)?;
            return self.authorize_action(access, context).map(|()| Allow);
        };
        let permit = self.authorize_pragma(access, context, pragma_name, pragma_value)?;
        if permit == Allow
            && let Some(value) = pragma_value
        {
            self.note_pragma(pragma_name, value);
        }
        Ok(permit)
    }

    fn note_pragma(&self, name: &str, value: &str) {
        if pragmas::is_session_pragma(name) {
            let (mut recorded, name) = (lock(&self.pragmas), name.to_ascii_lowercase());
            recorded.retain(|(other, _)| *other != name);
            recorded.push((name, value.chars().take(PRAGMA_VALUE_MAX).collect()));
        }
    }

    /// Sets the flags and the event for an action. Fails if a trigger would modify a shadow table.
    fn record_action(&self, context: &AuthContext<'_>) -> Result<(), AuthorizerDenial> {
        use AuthAction as A;
        let changes_schema = matches!(
            context.action,
            A::AlterTable { .. }
                | A::Insert { table_name: "sqlite_master" }
                | A::Delete { table_name: "sqlite_master" }
        );
        self.schema_changed.set_if(changes_schema);
        let changed = match context.action {
            A::Insert { table_name } | A::Delete { table_name } | A::Update { table_name, .. }
                if context.database_name == Some("main") =>
            {
                table_name
            }
            A::AlterTable { database_name: "main", table_name }
            | A::CreateIndex { table_name, .. }
            | A::CreateTrigger { table_name, .. }
            | A::CreateTempTrigger { table_name, .. } => table_name,
            A::Analyze { .. } => "sqlite_stat1",
            A::Read { table_name, .. } if is_in(CHECKS, table_name) => {
                lock(&self.event).get_or_insert(CompileEvent::Check);
                return Ok(());
            }
            _ => return Ok(()),
        };
        if changed.starts_with("sqlite_stat") {
            self.analyzed.set(true);
        } else if lock(&self.schema).has_shadow(changed) {
            // A trigger can be compiled while a statement runs, which is too late to handle an
            // event.
            if context.accessor.is_some() {
                return Err(AuthorizerDenial::ShadowInTrigger);
            }
            *lock(&self.event) = Some(CompileEvent::Shadow(changed.to_owned()));
        }
        Ok(())
    }

    fn authorize_action(
        &self,
        access: ConnectionMode,
        context: &AuthContext<'_>,
    ) -> Result<(), AuthorizerDenial> {
        use AuthAction as A;
        if changes_temporary(context) {
            if access == ConnectionMode::Read {
                return Err(AuthorizerDenial::WriteInQuery);
            }
            self.session_state.set(true);
            return Ok(());
        }
        match context.action {
            A::Attach { filename: "" } if self.running.get() => Ok(()),
            A::Attach { .. } | A::Detach { .. } => Err(AuthorizerDenial::Attach),
            A::Function { function_name } if is_in(FUNCTIONS_REFUSED, function_name) => {
                Err(AuthorizerDenial::Function)
            }
            A::Function { function_name: name }
            | A::Read { table_name: name @ "pragma_optimize", .. }
                if access == ConnectionMode::Read && is_writing(name) =>
            {
                Err(AuthorizerDenial::WriteInQuery)
            }
            // After a merge, FTS3 looks for the table `_stat` of FTS4, and fails until the
            // connection writes a row of the index or is replaced.
            A::Function { function_name } if is_writing(function_name) => {
                self.session_state.set(true);
                Ok(())
            }
            A::Transaction { .. } | A::Savepoint { .. } if self.allows_transactions.get() => Ok(()),
            A::Transaction { .. } | A::Savepoint { .. } if access == ConnectionMode::Read => {
                Err(AuthorizerDenial::WriteInQuery)
            }
            A::Transaction { operation: TransactionOperation::Begin } => Ok(()),
            A::Transaction { .. } if self.in_request_transaction.get() => {
                Err(AuthorizerDenial::TransactionControl)
            }
            A::Insert { table_name }
            | A::Delete { table_name }
            | A::Update { table_name, .. }
            | A::Read { table_name, .. }
                if table_name.eq_ignore_ascii_case("sqlite_dbpage") =>
            {
                Err(AuthorizerDenial::Internal)
            }
            A::DropTable { table_name } if is_in(&lock(&self.schema).key_tables, table_name) => {
                Err(AuthorizerDenial::DropKeys)
            }
            A::Read { table_name, .. }
                if self.is_blocking.get()
                    && let Some(BlockedTable { name, refusal }) = *lock(&self.blocked)
                    && table_name.eq_ignore_ascii_case(name) =>
            {
                Err(AuthorizerDenial::Added(refusal))
            }
            A::CreateVtable { module_name, .. } if exposes_pages(module_name) => {
                Err(AuthorizerDenial::Internal)
            }
            A::Unknown { code: rusqlite::ffi::SQLITE_ATTACH, .. } => Err(AuthorizerDenial::Attach),
            A::Unknown { .. } => Err(AuthorizerDenial::Unknown),
            _ => Ok(()),
        }
    }

    fn authorize_pragma(
        &self,
        access: ConnectionMode,
        context: &AuthContext<'_>,
        name: &str,
        value: Option<&str>,
    ) -> Verdict {
        // SQLite ignores a pragma that it does not know.
        let Some((name, policy)) = pragmas::find(name) else { return Ok(Ignore) };
        self.deferred.set_if(name == "defer_foreign_keys");
        if CHECKS.contains(&name) {
            lock(&self.event).get_or_insert(CompileEvent::Check);
        }
        match (policy, access, value) {
            (PragmaPolicy::Forbidden, ..) => Err(AuthorizerDenial::Pragma),
            (PragmaPolicy::Action, ConnectionMode::Read, _) => Err(AuthorizerDenial::WriteInQuery),
            (PragmaPolicy::Query, ..)
            | (_, _, None)
            | (
                PragmaPolicy::FileSetting | PragmaPolicy::WriteSetting | PragmaPolicy::Action,
                ConnectionMode::Write,
                _,
            ) => Ok(Allow),
            (PragmaPolicy::Ignored, ..) => Ok(Ignore),
            (_, _, Some(mode)) if name == "locking_mode" && mode.eq_ignore_ascii_case("normal") => {
                Ok(Ignore)
            }
            (PragmaPolicy::WriteSetting | PragmaPolicy::Layout, ConnectionMode::Read, _) => {
                self.pragma_affects_writes.set(true);
                self.pragma_ignored.set(true);
                Ok(Ignore)
            }
            (_, ConnectionMode::Write, Some(value))
                if name == "case_sensitive_like"
                    && pragmas::is_on(value)
                    && lock(&self.schema).has_like_in_index =>
            {
                Err(AuthorizerDenial::LikeInIndex)
            }
            (PragmaPolicy::PerRequest | PragmaPolicy::AffectsRows, ..) => {
                self.pragma_affects_writes.set(true);
                self.session_state.set(true);
                Ok(Allow)
            }
            (PragmaPolicy::Layout, ConnectionMode::Write, Some(value)) => {
                if context.database_name.is_none_or(|name| name.eq_ignore_ascii_case("main")) {
                    lock(&self.layout).insert(name, value.to_owned());
                    *lock(&self.event) = Some(CompileEvent::Layout);
                    self.schema_changed.set(true);
                }
                self.session_state.set(true);
                Ok(Allow)
            }
            (_, ConnectionMode::Read, _) => Err(AuthorizerDenial::WriteInQuery),
            _ if name == "writable_schema" => Err(AuthorizerDenial::WritableSchema),
            (PragmaPolicy::ReadOnly | PragmaPolicy::Server | PragmaPolicy::Recovery, ..) => {
                Err(AuthorizerDenial::Pragma)
            }
        }
    }
}

/// Whether the action creates, changes or drops a temporary object.
pub(in crate::engine) fn changes_temporary(context: &AuthContext<'_>) -> bool {
    use AuthAction as A;
    match context.action {
        // `CREATE TABLE temp.x` appears only as an insert into the temporary schema. Updates do not
        // count, because every ALTER TABLE updates that schema.
        A::Insert { .. } | A::Delete { .. } => context.database_name == Some("temp"),
        A::CreateTempIndex { .. }
        | A::CreateTempTable { .. }
        | A::CreateTempTrigger { .. }
        | A::CreateTempView { .. }
        | A::DropTempIndex { .. }
        | A::DropTempTable { .. }
        | A::DropTempTrigger { .. }
        | A::DropTempView { .. } => true,
        _ => false,
    }
}

/// Whether the function writes, although SQLite reports a query that calls it as read-only.
pub(in crate::engine) fn is_writing(function: &str) -> bool {
    is_in(&["optimize", "pragma_optimize"], function)
}

/// Whether this virtual table module exposes raw pages, with which SQL could corrupt the file.
pub(in crate::engine) fn exposes_pages(module: &str) -> bool {
    module.eq_ignore_ascii_case("sqlite_dbpage")
}

fn is_in(names: &[&str], name: &str) -> bool {
    names.iter().any(|listed| name.eq_ignore_ascii_case(listed))
}
