//! The guard: the SQLite authorizer that decides what user SQL may do.
//!
//! SQLite consults it for every action while compiling, including in triggers and views. A write
//! must leave no unreplicated state on the connection, and no SQL may access other files. This
//! module must never inspect SQL text. Parsing is left to SQLite.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use rusqlite::hooks::{AuthAction, AuthContext, Authorization, TransactionOperation};
use rusqlite::{Connection, Result};

use super::released;

/// The kind of connection being guarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::db) enum Access {
    /// The write connection, applying entries.
    Write,
    /// A read-only connection.
    Read,
}

/// Why a statement is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(in crate::db) enum Refusal {
    Attach = 1,
    Pragma,
    WritableSchema,
    Function,
    Internal,
    TransactionControl,
    WriteInQuery,
    NotUpgraded,
    Unknown,
}

impl Refusal {
    const ALL: [Self; 9] = [
        Self::Attach,
        Self::Pragma,
        Self::WritableSchema,
        Self::Function,
        Self::Internal,
        Self::TransactionControl,
        Self::WriteInQuery,
        Self::NotUpgraded,
        Self::Unknown,
    ];

    /// The error message for the client.
    pub(in crate::db) fn sentence(self) -> &'static str {
        match self {
            Self::Attach => "not authorized: ATTACH, DETACH and VACUUM INTO are not available",
            Self::Pragma => "disallowed pragma",
            Self::WritableSchema => {
                "disallowed pragma: writable_schema (load a dump of the sqlite3 shell with \
                 `quorlite restore`, or by /db/load)"
            }
            Self::Function => "not authorized: this function is not available",
            Self::Internal => {
                "not authorized: sqlite_dbpage and tables of dbstat are not available"
            }
            Self::TransactionControl => {
                "not authorized: COMMIT and ROLLBACK are not available here"
            }
            Self::WriteInQuery => "attempt to change database via query operation",
            Self::NotUpgraded => released::REFUSAL,
            Self::Unknown => "not authorized",
        }
    }
}

/// How a PRAGMA may be used; those not in the list may not be used at all.
#[derive(Clone, Copy)]
enum Use {
    /// Returns information about the object named by its argument.
    Ask,
    /// May be read but not set.
    Show,
    /// A server-controlled setting that affects no result. Setting it is silently ignored, because
    /// many libraries do so on connect.
    PassOver,
    /// A setting that is part of the file: a write may set it.
    Set,
    /// A setting that affects writes. A write may set it. Setting it in a query is ignored.
    Keep,
    /// A write may set it until its request ends. Setting it in a query is ignored.
    Lend,
    /// Performs an action. Allowed only in writes.
    Act,
}

const PRAGMAS: &[(&str, Use)] = &[
    ("application_id", Use::Set),
    ("auto_vacuum", Use::Show),
    ("automatic_index", Use::Lend),
    ("busy_timeout", Use::PassOver),
    ("cache_size", Use::PassOver),
    ("cache_spill", Use::PassOver),
    ("case_sensitive_like", Use::Lend),
    ("cell_size_check", Use::Lend),
    ("checkpoint_fullfsync", Use::PassOver),
    ("collation_list", Use::Show),
    ("compile_options", Use::Show),
    ("data_version", Use::Show),
    ("database_list", Use::Show),
    ("defer_foreign_keys", Use::Keep),
    ("encoding", Use::PassOver),
    ("foreign_key_check", Use::Ask),
    ("foreign_key_list", Use::Ask),
    ("foreign_keys", Use::Keep),
    ("freelist_count", Use::Show),
    ("fullfsync", Use::PassOver),
    ("function_list", Use::Show),
    ("ignore_check_constraints", Use::Lend),
    ("incremental_vacuum", Use::Act),
    ("index_info", Use::Ask),
    ("index_list", Use::Ask),
    ("index_xinfo", Use::Ask),
    ("integrity_check", Use::Ask),
    ("journal_mode", Use::Show),
    ("journal_size_limit", Use::PassOver),
    ("legacy_alter_table", Use::Lend),
    ("locking_mode", Use::Show),
    ("mmap_size", Use::PassOver),
    ("module_list", Use::Show),
    ("optimize", Use::Act),
    ("page_count", Use::Show),
    ("page_size", Use::Show),
    ("pragma_list", Use::Show),
    ("query_only", Use::Show),
    ("quick_check", Use::Ask),
    ("read_uncommitted", Use::PassOver),
    ("recursive_triggers", Use::Lend),
    ("reverse_unordered_selects", Use::Lend),
    ("schema_version", Use::Show),
    ("secure_delete", Use::Lend),
    ("synchronous", Use::Show),
    ("table_info", Use::Ask),
    ("table_list", Use::Ask),
    ("table_xinfo", Use::Ask),
    ("temp_store", Use::PassOver),
    ("threads", Use::PassOver),
    ("trusted_schema", Use::Show),
    ("user_version", Use::Set),
    ("wal_autocheckpoint", Use::Show),
    ("writable_schema", Use::Show),
];

/// Functions that load code or hand out pointers.
const FUNCTIONS_REFUSED: &[&str] = &["load_extension", "fts3_tokenizer"];

/// The verdict on an action that is not refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leave {
    Given,
    /// SQLite ignores the action.
    PassedOver,
}

/// The mutable state shared with the authorizer callback.
#[derive(Default)]
pub(in crate::db) struct Guard {
    trusted: AtomicBool,
    strict: AtomicBool,
    grouped: AtomicBool,
    running: AtomicBool,
    virtual_tables: AtomicBool,
    soiled: AtomicBool,
    deferred: AtomicBool,
    passed_over: AtomicBool,
    refusal: AtomicU8,
}

impl Guard {
    /// Installs the authorizer on `connection`.
    pub(super) fn install(connection: &mut Connection, access: Access) -> Result<Arc<Self>> {
        let guard = Arc::new(Self::default());
        let asked = Arc::clone(&guard);
        connection.authorizer(Some(move |context: AuthContext<'_>| {
            match asked.judge(access, &context) {
                Ok(Leave::Given) => Authorization::Allow,
                Ok(Leave::PassedOver) => Authorization::Ignore,
                Err(refusal) => {
                    asked.refusal.store(refusal as u8, Ordering::Relaxed);
                    Authorization::Deny
                }
            }
        }))?;
        Ok(guard)
    }

    /// Applies the rules of [`released`] from now on. Call it before any user SQL is compiled.
    pub(in crate::db) fn make_strict(&self, connection: &Connection) -> Result<()> {
        released::refuse_total_changes(connection)?;
        self.strict.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub(in crate::db) fn is_strict(&self) -> bool {
        self.strict.load(Ordering::Relaxed)
    }

    /// Sets whether everything is allowed, for the server's own statements.
    pub(in crate::db) fn trust(&self, trusted: bool) {
        self.trusted.store(trusted, Ordering::Relaxed);
    }

    /// Sets whether the request uses `transaction`, which only the server may end.
    pub(in crate::db) fn group(&self, grouped: bool) {
        self.grouped.store(grouped, Ordering::Relaxed);
    }

    pub(super) fn is_grouped(&self) -> bool {
        self.grouped.load(Ordering::Relaxed)
    }

    /// Sets whether a statement is running rather than compiling. This tells VACUUM's internal
    /// ATTACH, authorized at run time, from a user's, authorized at compile time.
    pub(super) fn run(&self, running: bool) {
        self.running.store(running, Ordering::Relaxed);
    }

    /// Returns and clears the reason for the last refusal.
    pub(in crate::db) fn take_refusal(&self) -> Option<Refusal> {
        let code = self.refusal.swap(0, Ordering::Relaxed);
        Refusal::ALL.into_iter().find(|&refusal| refusal as u8 == code)
    }

    /// Whether a virtual table was made on this connection.
    pub(in crate::db) fn made_virtual_table(&self) -> bool {
        self.virtual_tables.load(Ordering::Relaxed)
    }

    /// Whether the connection has a temporary object or setting that must not outlive the request.
    pub(in crate::db) fn is_soiled(&self) -> bool {
        self.soiled.load(Ordering::Relaxed)
    }

    /// Records that the connection must be replaced when the request ends.
    pub(in crate::db) fn soil(&self) {
        self.soiled.store(true, Ordering::Relaxed);
    }

    /// Whether foreign keys may have been deferred since the last call.
    pub(in crate::db) fn take_deferred(&self) -> bool {
        self.deferred.swap(false, Ordering::Relaxed)
    }

    /// Whether, since the last call, a pragma was ignored that a write would have applied.
    pub(in crate::db) fn take_passed_over(&self) -> bool {
        self.passed_over.swap(false, Ordering::Relaxed)
    }

    fn lend(&self, access: Access) -> Result<(), Refusal> {
        if access == Access::Read {
            return Err(Refusal::WriteInQuery);
        }
        if self.is_strict() {
            return Err(Refusal::NotUpgraded);
        }
        self.soil();
        Ok(())
    }

    fn judge(&self, access: Access, context: &AuthContext<'_>) -> Result<Leave, Refusal> {
        match context.action {
            _ if self.trusted.load(Ordering::Relaxed) => Ok(Leave::Given),
            AuthAction::Pragma { pragma_name, pragma_value } => {
                self.judge_pragma(access, pragma_name, pragma_value.is_some())
            }
            _ if self.is_strict() && released::refuses_table(context) => Err(Refusal::NotUpgraded),
            _ => self.judge_other(access, context).map(|()| Leave::Given),
        }
    }

    fn judge_other(&self, access: Access, context: &AuthContext<'_>) -> Result<(), Refusal> {
        use AuthAction as A;
        // `CREATE TABLE temp.x` appears only as an insert into the temporary schema. Updates do not
        // count, because every ALTER TABLE updates that schema.
        let adds = matches!(context.action, A::Insert { .. } | A::Delete { .. });
        if adds && context.database_name == Some("temp") {
            return self.lend(access);
        }
        match context.action {
            A::Attach { filename: "" } if self.running.load(Ordering::Relaxed) => Ok(()),
            A::Attach { .. } | A::Detach { .. } => Err(Refusal::Attach),
            A::CreateTempIndex { .. }
            | A::CreateTempTable { .. }
            | A::CreateTempTrigger { .. }
            | A::CreateTempView { .. }
            | A::DropTempIndex { .. }
            | A::DropTempTable { .. }
            | A::DropTempTrigger { .. }
            | A::DropTempView { .. } => self.lend(access),
            A::Function { function_name } if is_in(FUNCTIONS_REFUSED, function_name) => {
                Err(Refusal::Function)
            }
            A::Transaction { operation } => self.judge_transaction(access, operation),
            A::Savepoint { .. } if access == Access::Read => Err(Refusal::WriteInQuery),
            A::Insert { table_name }
            | A::Delete { table_name }
            | A::Update { table_name, .. }
            | A::Read { table_name, .. }
                if table_name.eq_ignore_ascii_case("sqlite_dbpage") =>
            {
                Err(Refusal::Internal)
            }
            A::CreateVtable { module_name, .. } if shows_pages(module_name) => {
                Err(Refusal::Internal)
            }
            A::CreateVtable { .. } => {
                self.virtual_tables.store(true, Ordering::Relaxed);
                Ok(())
            }
            A::Unknown { code: rusqlite::ffi::SQLITE_ATTACH, .. } => Err(Refusal::Attach),
            A::Unknown { .. } => Err(Refusal::Unknown),
            _ => Ok(()),
        }
    }

    fn judge_pragma(&self, access: Access, name: &str, sets: bool) -> Result<Leave, Refusal> {
        let found = PRAGMAS.iter().find(|(pragma, _)| name.eq_ignore_ascii_case(pragma));
        if name.eq_ignore_ascii_case("defer_foreign_keys") {
            self.deferred.store(true, Ordering::Relaxed);
        }
        match (found.map(|&(_, used)| used), access) {
            (Some(Use::PassOver | Use::Lend), _)
                if self.is_strict()
                    && (sets || name.eq_ignore_ascii_case("case_sensitive_like")) =>
            {
                Err(Refusal::NotUpgraded)
            }
            (Some(Use::PassOver), _) if sets => Ok(Leave::PassedOver),
            (Some(Use::Keep | Use::Lend), Access::Read) if sets => {
                self.passed_over.store(true, Ordering::Relaxed);
                Ok(Leave::PassedOver)
            }
            (Some(Use::Lend), Access::Write) if sets => self.lend(access).map(|()| Leave::Given),
            (Some(Use::Set | Use::Keep | Use::Act), Access::Write) | (Some(Use::Ask), _) => {
                Ok(Leave::Given)
            }
            (Some(Use::Show | Use::PassOver | Use::Set | Use::Keep | Use::Lend), _) if !sets => {
                Ok(Leave::Given)
            }
            (Some(_), Access::Read) => Err(Refusal::WriteInQuery),
            _ if self.is_strict() && name.eq_ignore_ascii_case("writable_schema") => {
                Err(Refusal::NotUpgraded)
            }
            _ if name.eq_ignore_ascii_case("writable_schema") => Err(Refusal::WritableSchema),
            _ => Err(Refusal::Pragma),
        }
    }

    fn judge_transaction(
        &self,
        access: Access,
        operation: TransactionOperation,
    ) -> Result<(), Refusal> {
        let begins = operation == TransactionOperation::Begin;
        match access {
            Access::Read => Err(Refusal::WriteInQuery),
            Access::Write if !begins && self.grouped.load(Ordering::Relaxed) => {
                Err(Refusal::TransactionControl)
            }
            Access::Write => Ok(()),
        }
    }
}

/// Whether this module exposes the file's page layout, which can differ between nodes.
pub(in crate::db) fn shows_pages(module: &str) -> bool {
    is_in(&["dbstat", "sqlite_dbpage"], module)
}

fn is_in(names: &[&str], name: &str) -> bool {
    names.iter().any(|listed| name.eq_ignore_ascii_case(listed))
}
