//! How user SQL may use each pragma. The manual's page on SQLite gives the reasons.

use super::lexer::{Token, solid};

/// How a pragma may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    /// Takes any argument and changes nothing.
    Ask,
    /// May be read but not set.
    Show,
    /// Like `ReadOnly`, for a setting of the file or its locks. A load skips it, because dumps and
    /// schema files set it for the program that wrote them.
    Server,
    /// Like `Server`, for a setting that recovery needs. A request that sets it does not run at
    /// all.
    Recovery,
    /// A setting of the server that affects no row. Setting it is ignored, because many libraries
    /// do so on connect.
    PassOver,
    /// A setting that is part of the file: a write may set it.
    Set,
    /// A setting that affects writes. A write may set it. Setting it in a query is ignored.
    Keep,
    /// Like `WriteSetting`, for a setting that the next VACUUM writes into the file.
    Layout,
    /// Any request may set it, until that request ends.
    Lend,
    /// Like `PerRequest`, for a setting that decides which rows a write changes.
    Steer,
    /// Performs an action. Allowed only in writes.
    Act,
    /// Not allowed in any form.
    Never,
}

/// Every pragma that the built-in SQLite has.
const PRAGMAS: &[(&str, Use)] = &[
    ("analysis_limit", Use::Lend),
    ("application_id", Use::Set),
    ("auto_vacuum", Use::Layout),
    ("automatic_index", Use::Lend),
    ("busy_timeout", Use::PassOver),
    ("cache_size", Use::PassOver),
    ("cache_spill", Use::PassOver),
    ("case_sensitive_like", Use::Steer),
    ("cell_size_check", Use::Lend),
    ("checkpoint_fullfsync", Use::PassOver),
    ("collation_list", Use::Show),
    ("compile_options", Use::Show),
    ("count_changes", Use::Lend),
    ("data_version", Use::Show),
    ("database_list", Use::Show),
    ("defer_foreign_keys", Use::Keep),
    ("empty_result_callbacks", Use::Lend),
    ("encoding", Use::PassOver),
    ("foreign_key_check", Use::Ask),
    ("foreign_key_list", Use::Ask),
    ("foreign_keys", Use::Keep),
    ("freelist_count", Use::Show),
    ("full_column_names", Use::Lend),
    ("fullfsync", Use::PassOver),
    ("function_list", Use::Show),
    ("hard_heap_limit", Use::PassOver),
    ("ignore_check_constraints", Use::Lend),
    ("incremental_vacuum", Use::Act),
    ("index_info", Use::Ask),
    ("index_list", Use::Ask),
    ("index_xinfo", Use::Ask),
    ("integrity_check", Use::Ask),
    ("journal_mode", Use::Recovery),
    ("journal_size_limit", Use::PassOver),
    ("legacy_alter_table", Use::Steer),
    ("locking_mode", Use::Server),
    ("max_page_count", Use::Show),
    ("mmap_size", Use::PassOver),
    ("module_list", Use::Show),
    ("optimize", Use::Act),
    ("page_count", Use::Show),
    ("page_size", Use::Layout),
    ("pragma_list", Use::Show),
    ("query_only", Use::Show),
    ("quick_check", Use::Ask),
    ("read_uncommitted", Use::PassOver),
    ("recursive_triggers", Use::Steer),
    ("reverse_unordered_selects", Use::Lend),
    ("schema_version", Use::Show),
    ("secure_delete", Use::Lend),
    ("short_column_names", Use::Lend),
    ("shrink_memory", Use::Ask),
    ("soft_heap_limit", Use::PassOver),
    ("synchronous", Use::Recovery),
    ("table_info", Use::Ask),
    ("table_list", Use::Ask),
    ("table_xinfo", Use::Ask),
    ("temp_store", Use::PassOver),
    ("temp_store_directory", Use::Never),
    ("threads", Use::PassOver),
    ("trusted_schema", Use::Lend),
    ("user_version", Use::Set),
    ("wal_autocheckpoint", Use::Recovery),
    ("wal_checkpoint", Use::Never),
    ("writable_schema", Use::Server),
];

/// Finds a pragma by its name in any case.
pub(in crate::db) fn find(name: &str) -> Option<(&'static str, Use)> {
    PRAGMAS.iter().copied().find(|(pragma, _)| name.eq_ignore_ascii_case(pragma))
}

/// Whether a session keeps the value of this pragma. It keeps `foreign_keys` apart.
pub(in crate::db) fn is_of_session(name: &str) -> bool {
    find(name).is_some_and(|(name, used)| used.lasts() || name == "defer_foreign_keys")
}

/// Reads the value of a pragma that is a switch.
pub(crate) fn is_on(text: &str) -> bool {
    let hex = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"));
    let (digits, base) = hex.map_or((text, 10), |digits| (digits, 16));
    let digits = digits.chars().map_while(|digit| digit.to_digit(base));
    // SQLite keeps the lowest byte of a number, and takes any other word for "off".
    let number = digits.fold(0, |sum, digit| (sum * base + digit) % 256);
    number != 0 || ["on", "yes", "true"].iter().any(|word| text.eq_ignore_ascii_case(word))
}

impl Use {
    /// Whether the setting lasts as long as its connection, and changes what later statements do.
    pub(crate) fn lasts(self) -> bool {
        matches!(self, Self::Lend | Self::Steer)
    }
}

/// A statement with a pragma that SQLite knows (SQLite: pragma.html).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pragma<'s> {
    pub(crate) name: &'static str,
    pub(crate) used: Use,
    /// The first token of the argument, without quotes.
    pub(crate) value: Option<&'s str>,
    /// False if SQLite will refuse it, as after a missing semicolon.
    is_exact: bool,
}

impl<'s> Pragma<'s> {
    /// Reads the first statement.
    pub(crate) fn of(sql: &'s str) -> Option<Self> {
        let mut tokens = solid(sql).skip_while(|token| token.is_sign(";"));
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
                .any(|it| name.name().is_some_and(|name| name.eq_ignore_ascii_case(it)));
            name = tokens.next()?;
        }
        let (name, used) = find(name.name()?)?;
        let sets = tokens.next().is_some_and(|token| token.is_sign("=") || token.is_sign("("));
        let argument = tokens.find(|token| !token.is_sign("+"));
        let value = if sets { argument } else { None };
        is_exact &= tokens.filter(|token| !token.is_sign(")")).count()
            <= usize::from(value.is_some_and(|token| token.is_sign("-")));
        let value = value.map(|token| token.name().unwrap_or(token.text));
        Some(Self { name, used, value, is_exact })
    }

    /// The new value, if it sets `foreign_keys`.
    pub(super) fn foreign_keys(self) -> Option<bool> {
        if self.is_exact && self.name == "foreign_keys" { self.value.map(is_on) } else { None }
    }

    /// Whether it only asks for the value of `foreign_keys`.
    pub(crate) fn shows_foreign_keys(self) -> bool {
        self.name == "foreign_keys" && self.value.is_none()
    }

    /// Whether rqlite refuses a whole request with it.
    pub(super) fn refuses_request(self) -> bool {
        let is_fixed = self.used == Use::Recovery || self.name == "query_only";
        self.name == "wal_checkpoint" || (is_fixed && self.value.is_some())
    }

    /// Whether a load does not run it.
    pub(super) fn is_passed_over_by_load(self) -> bool {
        matches!(self.used, Use::PassOver | Use::Layout | Use::Server | Use::Recovery)
            || matches!(self.name, "wal_checkpoint" | "trusted_schema")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Unlisted pragmas are ignored, so a new one of SQLite needs a decision.
    #[test]
    fn the_list_is_that_of_sqlite() {
        let connection = rusqlite::Connection::open_in_memory().unwrap();
        let mut known = connection.prepare("SELECT name FROM pragma_pragma_list").unwrap();
        let known = known.query_map([], |row| row.get::<_, String>(0)).unwrap();
        let known: Vec<String> = known.map(Result::unwrap).collect();
        assert_eq!(known, PRAGMAS.iter().map(|(name, _)| *name).collect::<Vec<_>>());
    }

    #[test]
    fn the_manual_names_each_pragma_that_is_ignored_or_refused() {
        let page = include_str!("../../manual/sqlite.md");
        for (name, _) in
            PRAGMAS.iter().filter(|(_, used)| matches!(used, Use::PassOver | Use::Never))
        {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }
}
