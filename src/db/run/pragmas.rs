//! How user SQL may use each pragma. The manual's page on SQLite gives the reasons.

/// How a pragma may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    /// Takes any argument and changes nothing.
    Ask,
    /// May be read but not set.
    Show,
    /// A setting of the server that affects no row. Setting it is ignored, because many libraries
    /// do so on connect.
    PassOver,
    /// A setting that is part of the file: a write may set it.
    Set,
    /// A setting that affects writes. A write may set it. Setting it in a query is ignored.
    Keep,
    /// Like `Keep`, for a setting that the next VACUUM writes into the file.
    Layout,
    /// Any request may set it, until that request ends.
    Lend,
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
    ("case_sensitive_like", Use::Lend),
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
    ("journal_mode", Use::Show),
    ("journal_size_limit", Use::PassOver),
    ("legacy_alter_table", Use::Lend),
    ("locking_mode", Use::Show),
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
    ("recursive_triggers", Use::Lend),
    ("reverse_unordered_selects", Use::Lend),
    ("schema_version", Use::Show),
    ("secure_delete", Use::Lend),
    ("short_column_names", Use::Lend),
    ("shrink_memory", Use::Ask),
    ("soft_heap_limit", Use::PassOver),
    ("synchronous", Use::Show),
    ("table_info", Use::Ask),
    ("table_list", Use::Ask),
    ("table_xinfo", Use::Ask),
    ("temp_store", Use::PassOver),
    ("temp_store_directory", Use::Never),
    ("threads", Use::PassOver),
    ("trusted_schema", Use::Lend),
    ("user_version", Use::Set),
    ("wal_autocheckpoint", Use::Show),
    ("wal_checkpoint", Use::Never),
    ("writable_schema", Use::Show),
];

/// Finds a pragma by its name in any case.
pub(super) fn find(name: &str) -> Option<(&'static str, Use)> {
    PRAGMAS.iter().copied().find(|(pragma, _)| name.eq_ignore_ascii_case(pragma))
}

/// Whether a session keeps the value of this pragma. It keeps `foreign_keys` apart.
pub(super) fn is_of_session(name: &str) -> bool {
    find(name).is_some_and(|(name, used)| used == Use::Lend || name == "defer_foreign_keys")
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
