//! Finds a request that sets a pragma or creates a temporary object, and ends before using it.
//!
//! Such state ends with its request, but the client's next request would run as if it were still
//! there. For example, a DELETE that is meant for a temporary table would empty the permanent table
//! of that name, or would cascade although the client has turned foreign keys off. Every entry
//! point therefore refuses such a request before it runs.
//!
//! State counts as used if any statement that reads or writes data follows it, with two additions:
//!
//! * A pragma is not lost if it keeps the value of a new request, or if the request has set and
//!   used the same pragma before, as a migration does between `foreign_keys=OFF` and `ON`.
//! * Changing and indexing a temporary table does not use it, unless the request also does other
//!   work, for which the table's constraints may serve as a check.

use super::class::{self, StatementClass};
use super::nesting::TransactionNesting;
use super::pragmas::{Pragma, PragmaPolicy, is_on};
use super::scan;
use super::splitter::Splitter;
use super::tokens::name_of;

const FOREIGN_KEYS: &str = "foreign_keys";

/// The settings with which the client's next request would start.
#[derive(Clone, Copy)]
pub(crate) struct NewRequestSettings {
    /// `None` if the client has chosen one value for all its requests, whatever its pragmas say.
    pub(crate) foreign_keys: Option<bool>,
    pub(crate) recursive_triggers: bool,
}

/// State that a request would create and then discard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LostState {
    TemporaryObject,
    ForeignKeys(bool),
    /// Another pragma that decides which rows a statement reads or writes, with its value.
    Pragma(&'static str, bool),
}

impl LostState {
    /// Returns the state that a request with these SQL texts would lose. `is_in_transaction` is
    /// whether the request continues a transaction.
    pub(crate) fn find<'s>(
        texts: impl Iterator<Item = &'s str> + Clone,
        settings: NewRequestSettings,
        is_in_transaction: bool,
    ) -> Option<Self> {
        if !texts.clone().any(may_create_state) {
            return None;
        }
        let mut scan = RequestScan::default();
        if is_in_transaction {
            scan.nesting.follow(StatementClass::Begin, "BEGIN");
        }
        texts.flat_map(Splitter::pieces).for_each(|sql| scan.follow(sql, Some(settings)));
        if scan.loses_object() {
            return Some(Self::TemporaryObject);
        }
        scan.unused_pragmas.first().map(|&(name, value)| match name {
            FOREIGN_KEYS => Self::ForeignKeys(value),
            _ => Self::Pragma(name, value),
        })
    }
}

/// A quick check that spares ordinary requests the scan.
fn may_create_state(sql: &str) -> bool {
    if scan::may_be_several(sql) {
        return scan::contains(sql, "pragma") || scan::contains(sql, "temp");
    }
    let class = StatementClass::from_sql(sql);
    class.is_pragma() || class == StatementClass::Create
}

/// Follows the statements of a request, or of a client's input.
#[derive(Default)]
pub(crate) struct RequestScan {
    nesting: TransactionNesting,
    /// The pragmas that differ from those of a new request, and that no statement has used.
    unused_pragmas: Vec<(&'static str, bool)>,
    /// The names of the pragmas that the request has set so far.
    set_pragmas: Vec<&'static str>,
    /// How many of `set_pragmas` a statement has used.
    used_count: usize,
    has_unused_object: bool,
    /// In lower case.
    temporary_tables: Vec<String>,
    /// A temporary trigger can make an INSERT into a temporary table write permanent tables.
    has_temporary_trigger: bool,
    /// Whether a statement does more than prepare state.
    has_other_work: bool,
}

impl RequestScan {
    pub(crate) fn has_other_work(&self) -> bool {
        self.has_other_work
    }

    pub(crate) fn loses_object(&self) -> bool {
        self.has_unused_object || !self.temporary_tables.is_empty() && !self.has_other_work
    }

    pub(crate) fn unused_pragmas(&self) -> &[(&'static str, bool)] {
        &self.unused_pragmas
    }

    /// Without `settings`, every value of a pragma counts as a change.
    pub(crate) fn follow(&mut self, sql: &str, settings: Option<NewRequestSettings>) {
        let class = StatementClass::from_sql(sql);
        self.nesting.follow(class, sql);
        match class {
            // SQLite ignores this pragma in a transaction.
            StatementClass::ForeignKeys(_) if self.nesting.is_open() => {}
            StatementClass::ForeignKeys(value) => {
                let default = settings.map(|settings| settings.foreign_keys.unwrap_or(value));
                self.set(FOREIGN_KEYS, value, default);
            }
            StatementClass::Pragma => self.follow_pragma(sql, settings),
            // The dump of an empty database consists of this pragma, BEGIN and COMMIT.
            StatementClass::Commit => {
                self.unused_pragmas.retain(|pragma| *pragma != (FOREIGN_KEYS, false));
            }
            _ if class.is_control() || class == StatementClass::Blank => {}
            StatementClass::Create if class::creates_temporary(sql) => {
                self.has_unused_object = true;
                self.has_temporary_trigger |= name_after(sql, "TRIGGER").is_some();
                self.temporary_tables.extend(name_after(sql, "TABLE").map(|(_, name)| name));
            }
            StatementClass::Create
                if self.prepares_temporary_table(sql, "ON") && scan::has_word(sql, "INDEX") => {}
            StatementClass::Insert | StatementClass::Change
                if self.prepares_temporary_table(sql, keyword_before_target(sql, class)) =>
            {
                self.use_state();
            }
            // A script may begin with `DROP TABLE IF EXISTS`, in order to create the table anew.
            StatementClass::Drop if self.temporary_tables.is_empty() && drops_temporary(sql) => {}
            _ => self.do_work(),
        }
    }

    fn follow_pragma(&mut self, sql: &str, settings: Option<NewRequestSettings>) {
        use PragmaPolicy as P;
        let Some(Pragma { name, policy, value, is_exact: true }) = Pragma::parse(sql) else {
            return;
        };
        match (policy, value) {
            (P::AffectsRows, Some(value)) => {
                let default = settings
                    .map(|settings| name == "recursive_triggers" && settings.recursive_triggers);
                self.set(name, is_on(value), default);
            }
            (P::Query, _) => {
                // No such query depends on `foreign_keys`, but many people turn it on for a check.
                let lost = (FOREIGN_KEYS, false);
                let is_lost = self.unused_pragmas.contains(&lost);
                self.do_work();
                self.unused_pragmas.extend(is_lost.then_some(lost));
            }
            (P::Action, _) | (P::FileSetting, Some(_)) => self.do_work(),
            _ => {}
        }
    }

    fn set(&mut self, name: &'static str, value: bool, default: Option<bool>) {
        self.unused_pragmas.retain(|(other, _)| *other != name);
        if Some(value) != default && !self.set_pragmas[..self.used_count].contains(&name) {
            self.unused_pragmas.push((name, value));
        }
        if !self.set_pragmas.contains(&name) {
            self.set_pragmas.push(name);
        }
    }

    fn use_state(&mut self) {
        self.unused_pragmas.clear();
        (self.has_unused_object, self.used_count) = (false, self.set_pragmas.len());
    }

    fn do_work(&mut self) {
        self.use_state();
        self.has_other_work = true;
    }

    /// Whether the statement only changes a temporary table, whose name follows `keyword`.
    fn prepares_temporary_table(&self, sql: &str, keyword: &str) -> bool {
        let is_temporary = |(schema, name): (Option<String>, String)| {
            schema.is_none_or(|schema| schema == "temp") && self.temporary_tables.contains(&name)
        };
        !self.temporary_tables.is_empty()
            && !self.has_temporary_trigger
            && name_after(sql, keyword).is_some_and(is_temporary)
            && !scan::has_word(sql, "RETURNING")
    }
}

fn keyword_before_target(sql: &str, class: StatementClass) -> &'static str {
    match class {
        StatementClass::Insert => "INTO",
        _ if class::statement(sql).next().is_some_and(|token| token.is_word("DELETE")) => "FROM",
        _ => "UPDATE",
    }
}

fn drops_temporary(sql: &str) -> bool {
    name_after(sql, "TABLE").is_some_and(|(schema, _)| schema.as_deref() == Some("temp"))
}

/// Returns the schema and the name that follow the first `keyword`, in lower case.
fn name_after(sql: &str, keyword: &str) -> Option<(Option<String>, String)> {
    let tokens = class::statement(sql).skip_while(|token| !token.is_word(keyword)).skip(1);
    let mut tokens =
        tokens.skip_while(|token| ["IF", "NOT", "EXISTS"].iter().any(|word| token.is_word(word)));
    let first = name_of(&tokens.next()?)?;
    if tokens.next().is_some_and(|token| token.is_sign(".")) {
        return Some((Some(first), name_of(&tokens.next()?)?));
    }
    Some((None, first))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_lost_unless_a_statement_uses_it() {
        use LostState::{ForeignKeys, Pragma, TemporaryObject};
        let settings = NewRequestSettings { foreign_keys: Some(true), recursive_triggers: true };
        for (sql, expected) in [
            ("PRAGMA foreign_keys=OFF", Some(ForeignKeys(false))),
            ("PRAGMA foreign_keys=0; PRAGMA foreign_keys", Some(ForeignKeys(false))),
            ("DELETE FROM t; PRAGMA foreign_keys=OFF", Some(ForeignKeys(false))),
            ("PRAGMA foreign_keys=ON; PRAGMA recursive_triggers=1; PRAGMA cache_size=5", None),
            ("PRAGMA foreign_keys=OFF; PRAGMA foreign_keys=ON", None),
            ("PRAGMA foreign_keys=ON; DELETE FROM t; PRAGMA foreign_keys=OFF", None),
            ("PRAGMA foreign_keys=OFF; BEGIN TRANSACTION; COMMIT;", None),
            ("BEGIN; DELETE FROM t; PRAGMA foreign_keys=OFF; ROLLBACK", None),
            ("PRAGMA recursive_triggers=OFF", Some(Pragma("recursive_triggers", false))),
            ("BEGIN; PRAGMA Legacy_Alter_Table(1); END", Some(Pragma("legacy_alter_table", true))),
            ("PRAGMA case_sensitive_like=ON; SELECT 'a' LIKE 'A'", None),
            ("DELETE FROM t; CREATE TEMP VIEW v AS SELECT 1", Some(TemporaryObject)),
            (
                "CREATE TABLE temp.t(a); INSERT INTO \"T\" SELECT * FROM main.t",
                Some(TemporaryObject),
            ),
            ("CREATE TEMP TABLE IF NOT EXISTS t(a); CREATE INDEX i ON t(a)", Some(TemporaryObject)),
            ("CREATE TEMP TABLE t(a); INSERT INTO main.t VALUES(1)", None),
            ("CREATE TEMP TABLE t(a); INSERT INTO t VALUES(1) RETURNING a", None),
            ("CREATE TEMP TABLE t(a); CREATE TABLE c AS SELECT * FROM t JOIN u ON t.a", None),
            ("DELETE FROM u; CREATE TEMP TABLE t(a CHECK(a)); INSERT INTO t VALUES(1)", None),
            ("CREATE TEMP TABLE t(a); DROP TABLE t", None),
            ("CREATE TABLE temperature(a)", None),
            (
                "CREATE TEMP TABLE t(a); DELETE FROM t; UPDATE temp.t SET a = 1",
                Some(TemporaryObject),
            ),
            ("CREATE TEMP TABLE t(a); DELETE FROM u WHERE a IN (SELECT a FROM t)", None),
            (
                "DROP TABLE IF EXISTS temp.t; CREATE TEMP TABLE t(a); INSERT INTO t VALUES(1)",
                Some(TemporaryObject),
            ),
            ("PRAGMA foreign_keys=OFF; PRAGMA table_info(t)", Some(ForeignKeys(false))),
        ] {
            assert_eq!(LostState::find([sql].into_iter(), settings, false), expected, "{sql}");
            let pieces = Splitter::pieces(sql);
            assert_eq!(LostState::find(pieces.into_iter(), settings, false), expected, "{sql}");
        }
    }
}
