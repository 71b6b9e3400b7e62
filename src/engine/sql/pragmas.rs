//! The policy for each SQLite pragma in user SQL, and a parser for PRAGMA statements.
//!
//! Clients share connections, and the server depends on settings such as the journal mode, so not
//! every pragma can be allowed. The authorizer enforces the policies in this table.
//!
//! Crash recovery depends on the journal mode, the sync level and the checkpoints. `max_page_count`
//! protects the server's disk, and an exclusive lock would block other reads. Pragmas that tune
//! memory and locks are ignored instead of refused, because many libraries set them when they
//! connect.

use super::lexer::{Token, non_blank};

/// How a pragma may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PragmaPolicy {
    /// Accepts any argument and changes nothing.
    Query,
    /// May be read but not set.
    ReadOnly,
    /// Like `ReadOnly`, for a setting of the file or its locks. A loaded script skips it, because
    /// dumps and schema files set it for the program that wrote them.
    Server,
    /// Like `Server`, for a setting that recovery needs. A request that sets it does not run at
    /// all.
    Recovery,
    /// A setting of the server that affects no row. Setting it is ignored, because many libraries
    /// do so on connect.
    Ignored,
    /// A setting that is part of the file: a write may set it.
    FileSetting,
    /// A setting that affects writes. A write may set it. Setting it in a query is ignored.
    WriteSetting,
    /// Like `WriteSetting`, for a setting that the next VACUUM writes into the file.
    Layout,
    /// Any request may set it, until that request ends.
    PerRequest,
    /// Like `PerRequest`, for a setting that decides which rows a write changes.
    AffectsRows,
    /// Performs an action. Allowed only in writes.
    Action,
    /// Not allowed in any form.
    Forbidden,
}

/// Every pragma that the built-in SQLite has.
const PRAGMAS: &[(&str, PragmaPolicy)] = &[
    ("analysis_limit", PragmaPolicy::PerRequest),
    ("application_id", PragmaPolicy::FileSetting),
    ("auto_vacuum", PragmaPolicy::Layout),
    ("automatic_index", PragmaPolicy::PerRequest),
    ("busy_timeout", PragmaPolicy::Ignored),
    ("cache_size", PragmaPolicy::Ignored),
    ("cache_spill", PragmaPolicy::Ignored),
    ("case_sensitive_like", PragmaPolicy::AffectsRows),
    ("cell_size_check", PragmaPolicy::PerRequest),
    ("checkpoint_fullfsync", PragmaPolicy::Ignored),
    ("collation_list", PragmaPolicy::ReadOnly),
    ("compile_options", PragmaPolicy::ReadOnly),
    ("count_changes", PragmaPolicy::PerRequest),
    ("data_version", PragmaPolicy::ReadOnly),
    ("database_list", PragmaPolicy::ReadOnly),
    ("defer_foreign_keys", PragmaPolicy::WriteSetting),
    ("empty_result_callbacks", PragmaPolicy::PerRequest),
    ("encoding", PragmaPolicy::Ignored),
    ("foreign_key_check", PragmaPolicy::Query),
    ("foreign_key_list", PragmaPolicy::Query),
    ("foreign_keys", PragmaPolicy::WriteSetting),
    ("freelist_count", PragmaPolicy::ReadOnly),
    ("full_column_names", PragmaPolicy::PerRequest),
    ("fullfsync", PragmaPolicy::Ignored),
    ("function_list", PragmaPolicy::ReadOnly),
    ("hard_heap_limit", PragmaPolicy::Ignored),
    ("ignore_check_constraints", PragmaPolicy::AffectsRows),
    ("incremental_vacuum", PragmaPolicy::Action),
    ("index_info", PragmaPolicy::Query),
    ("index_list", PragmaPolicy::Query),
    ("index_xinfo", PragmaPolicy::Query),
    ("integrity_check", PragmaPolicy::Query),
    ("journal_mode", PragmaPolicy::Recovery),
    ("journal_size_limit", PragmaPolicy::Ignored),
    ("legacy_alter_table", PragmaPolicy::AffectsRows),
    ("locking_mode", PragmaPolicy::Server),
    ("max_page_count", PragmaPolicy::ReadOnly),
    ("mmap_size", PragmaPolicy::Ignored),
    ("module_list", PragmaPolicy::ReadOnly),
    ("optimize", PragmaPolicy::Action),
    ("page_count", PragmaPolicy::ReadOnly),
    ("page_size", PragmaPolicy::Layout),
    ("pragma_list", PragmaPolicy::ReadOnly),
    ("query_only", PragmaPolicy::ReadOnly),
    ("quick_check", PragmaPolicy::Query),
    ("read_uncommitted", PragmaPolicy::Ignored),
    ("recursive_triggers", PragmaPolicy::AffectsRows),
    ("reverse_unordered_selects", PragmaPolicy::PerRequest),
    ("schema_version", PragmaPolicy::ReadOnly),
    ("secure_delete", PragmaPolicy::PerRequest),
    ("short_column_names", PragmaPolicy::PerRequest),
    ("shrink_memory", PragmaPolicy::Query),
    ("soft_heap_limit", PragmaPolicy::Ignored),
    ("synchronous", PragmaPolicy::Recovery),
    ("table_info", PragmaPolicy::Query),
    ("table_list", PragmaPolicy::Query),
    ("table_xinfo", PragmaPolicy::Query),
    ("temp_store", PragmaPolicy::Ignored),
    ("temp_store_directory", PragmaPolicy::Forbidden),
    ("threads", PragmaPolicy::Ignored),
    ("trusted_schema", PragmaPolicy::PerRequest),
    ("user_version", PragmaPolicy::FileSetting),
    ("wal_autocheckpoint", PragmaPolicy::Recovery),
    ("wal_checkpoint", PragmaPolicy::Forbidden),
    ("writable_schema", PragmaPolicy::Server),
];

/// Finds a pragma by its name in any case.
pub(in crate::engine) fn find(name: &str) -> Option<(&'static str, PragmaPolicy)> {
    PRAGMAS.iter().copied().find(|(pragma, _)| name.eq_ignore_ascii_case(pragma))
}

/// Whether a session preserves the value of this pragma. `foreign_keys` is stored separately.
pub(in crate::engine) fn is_session_pragma(name: &str) -> bool {
    find(name).is_some_and(|(name, policy)| policy.lasts() || name == "defer_foreign_keys")
}

/// Parses the value of a boolean pragma as SQLite does.
pub(crate) fn is_on(text: &str) -> bool {
    let hex = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"));
    let (digits, base) = hex.map_or((text, 10), |digits| (digits, 16));
    let digits = digits.chars().map_while(|digit| digit.to_digit(base));
    // SQLite keeps the lowest byte of a number, and treats any other word as "off".
    let number = digits.fold(0, |sum, digit| (sum * base + digit) % 256);
    number != 0 || ["on", "yes", "true"].iter().any(|word| text.eq_ignore_ascii_case(word))
}

impl PragmaPolicy {
    /// Whether the setting lasts as long as its connection, and changes what later statements do.
    pub(crate) fn lasts(self) -> bool {
        matches!(self, Self::PerRequest | Self::AffectsRows)
    }
}

/// A statement with a pragma that SQLite knows (SQLite: pragma.html).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pragma<'s> {
    pub(crate) name: &'static str,
    pub(crate) policy: PragmaPolicy,
    /// The first token of the argument, without quotes.
    pub(crate) value: Option<&'s str>,
    /// False if SQLite will refuse the statement, for example because a semicolon is missing.
    pub(crate) is_exact: bool,
}

impl<'s> Pragma<'s> {
    /// Parses the first statement. Returns `None` unless it is a known pragma.
    pub(crate) fn parse(sql: &'s str) -> Option<Self> {
        let mut tokens = non_blank(sql).skip_while(|token| token.is_sign(";"));
        if !tokens.next()?.is_word("PRAGMA") {
            return None;
        }
        Self::after_keyword(tokens)
    }

    pub(super) fn after_keyword(tokens: impl Iterator<Item = Token<'s>>) -> Option<Self> {
        let mut tokens = tokens.take_while(|token| !token.is_sign(";")).peekable();
        let mut name = tokens.next()?;
        let mut is_exact = true;
        if tokens.next_if(|token| token.is_sign(".")).is_some() {
            is_exact = ["main", "temp"]
                .iter()
                .any(|db| name.name().is_some_and(|name| name.eq_ignore_ascii_case(db)));
            name = tokens.next()?;
        }
        let (name, policy) = find(name.name()?)?;
        let sets = tokens.next().is_some_and(|token| token.is_sign("=") || token.is_sign("("));
        let argument = tokens.find(|token| !token.is_sign("+"));
        let value = if sets { argument } else { None };
        is_exact &= tokens.filter(|token| !token.is_sign(")")).count()
            <= usize::from(value.is_some_and(|token| token.is_sign("-")));
        let value = value.map(|token| token.name().unwrap_or(token.text));
        Some(Self { name, policy, value, is_exact })
    }

    /// The new value, if it sets `foreign_keys`.
    pub(super) fn foreign_keys(self) -> Option<bool> {
        if self.is_exact && self.name == "foreign_keys" { self.value.map(is_on) } else { None }
    }

    /// Whether the statement only queries the value of `foreign_keys`.
    pub(crate) fn shows_foreign_keys(self) -> bool {
        self.name == "foreign_keys" && self.value.is_none()
    }

    /// Whether a request that contains this pragma is refused as a whole, as in rqlite.
    pub(super) fn refuses_request(self) -> bool {
        let is_fixed = self.policy == PragmaPolicy::Recovery || self.name == "query_only";
        self.name == "wal_checkpoint" || (is_fixed && self.value.is_some())
    }

    /// Whether the pragma only tunes a local file, and the server would refuse it.
    pub(crate) fn tunes_file(self) -> bool {
        let is_exclusive = self.value.is_some_and(|mode| mode.eq_ignore_ascii_case("exclusive"));
        let locks = self.name == "locking_mode" && is_exclusive;
        self.is_exact && (locks || (self.refuses_request() && self.name != "query_only"))
    }

    /// The SQL that a session runs in place of a pragma that tunes a file. As in SQLite, a setting
    /// that cannot change returns its unchanged value.
    pub(in crate::engine) fn without_tuning(self) -> Option<String> {
        self.tunes_file().then(|| match self.name {
            // Setting this returns no row, and neither does a pragma that SQLite does not know.
            "synchronous" => "PRAGMA ignored".to_owned(),
            // Use constants, because a transaction runs on an overlay (the draft) whose modes
            // differ from those of the database.
            "journal_mode" => "SELECT 'wal' AS journal_mode".to_owned(),
            "locking_mode" => "SELECT 'normal' AS locking_mode".to_owned(),
            "wal_checkpoint" => "SELECT 0 AS busy, 0 AS log, 0 AS checkpointed".to_owned(),
            name => format!("PRAGMA {name}"),
        })
    }

    /// Whether the pragma is skipped in a loaded script.
    pub(super) fn is_ignored_by_load(self) -> bool {
        matches!(
            self.policy,
            PragmaPolicy::Ignored
                | PragmaPolicy::Layout
                | PragmaPolicy::Server
                | PragmaPolicy::Recovery
        ) || matches!(self.name, "wal_checkpoint" | "trusted_schema")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Unlisted pragmas are ignored, so each new pragma of SQLite needs a decision.
    #[test]
    fn the_list_matches_sqlites_pragmas() {
        let connection = rusqlite::Connection::open_in_memory().unwrap();
        let mut known = connection.prepare("SELECT name FROM pragma_pragma_list").unwrap();
        let known = known.query_map([], |row| row.get::<_, String>(0)).unwrap();
        let known: Vec<String> = known.map(Result::unwrap).collect();
        assert_eq!(known, PRAGMAS.iter().map(|(name, _)| *name).collect::<Vec<_>>());
    }

    #[test]
    fn the_manual_lists_each_ignored_or_forbidden_pragma() {
        let page = include_str!("../../manual/compatibility.md");
        for (name, _) in PRAGMAS
            .iter()
            .filter(|(_, policy)| matches!(policy, PragmaPolicy::Ignored | PragmaPolicy::Forbidden))
        {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }
}
