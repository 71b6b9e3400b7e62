//! Rewrites a later statement with a subquery so that a revert can replay it.
//!
//! `replay` runs later statements on a temporary table that has only the reverted entry's rows, so
//! the data that a subquery reads is missing. This module evaluates the WHERE clause in the
//! historical state that the statement saw, read from the undo log, and replaces the clause with
//! the keys of the matched rows. It does so only if the clause would have matched the same rows
//! without the reverted entry.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::ptr;

use serde_json::json;

use super::super::later_rows::open_state;
use super::super::staging::values;
use super::candidates::{ReplayCandidate, is_volatile, tokens_of};
use super::table_changes::{TableChanges, has_query};
use crate::engine::compare::schema::{FileSchema, WriteStatement, name_of, top_level};
use crate::engine::compare::{self, Comparison};
use crate::engine::db::bind::Bindings;
use crate::engine::db::class::StatementClass;
use crate::engine::db::clock_reads;
use crate::engine::db::dump::literal::literal_of;
use crate::engine::db::history::{LEFT_OUT, LoggedStatement};
use crate::engine::db::lexer::{Token, Tokens};
use crate::engine::db::redact;
use crate::engine::db::undo_log::UndoReader;
use crate::replication::command::parse_statements;

/// The maximum number of statements to rewrite for one revert. Each opens a historical state and
/// runs its query again.
const STATEMENTS_MAX: usize = 1000;

/// The memory limit for the keys of all statements, enough for about 100,000.
const BYTES_MAX: usize = 1 << 20;

/// A query is aborted after this many SQLite instructions, which take about a second.
const INSTRUCTIONS_MAX: i32 = 50_000_000;

/// Keywords that read columns without naming them, or that depend on the order of rows.
const UNREPEATABLE: [&str; 2] = ["natural", "limit"];

/// Caches the rewritten statements by entry and SQL, because a revert reads the history three
/// times.
#[derive(Default)]
pub(in crate::recovery::revert::sql) struct MatchedRows {
    pub(in crate::recovery::revert::sql) undo_log: Option<UndoReader>,
    cache: BTreeMap<(u64, String), Option<String>>,
    bytes: usize,
}

/// A later UPDATE or DELETE of the table `target`, and what the reverted entry has changed.
pub(super) struct FilteredWrite<'w> {
    pub(super) write: &'w ReplayCandidate,
    pub(super) target: &'w TableChanges,
    pub(super) tables: Vec<&'w TableChanges>,
    /// The difference that the revert applies. Its `old` side is the state after the entry.
    pub(super) preview: &'w Comparison,
}

impl MatchedRows {
    /// Returns the statement with keys in place of its WHERE clause, or `None` if that is not
    /// possible. The result accepts the same parameters.
    pub(super) fn by_keys(&mut self, filtered: &FilteredWrite<'_>) -> Option<String> {
        let cache_key = (filtered.write.entry, filtered.write.parts().concat());
        if let Some(cached) = self.cache.get(&cache_key) {
            return cached.clone();
        }
        if self.cache.len() == STATEMENTS_MAX || self.bytes > BYTES_MAX {
            return None;
        }
        let sql = filtered.by_keys(self.undo_log.as_ref()?);
        self.bytes += cache_key.1.len() + sql.as_ref().map_or(0, String::len);
        self.cache.entry(cache_key).or_insert(sql).clone()
    }
}

impl FilteredWrite<'_> {
    fn by_keys(&self, undo_log: &UndoReader) -> Option<String> {
        let tokens: Vec<_> =
            Tokens::of(&self.write.sql).filter(|token| !token.is_sign(";")).collect();
        let find = |word| top_level(&tokens).find(|at| tokens[*at].is_word(word));
        let (start, end) = (find("WHERE")?, find("RETURNING").unwrap_or(tokens.len()));
        let text = |part: &[Token<'_>]| part.iter().map(|token| token.text).collect::<String>();
        let (head, filter) = (text(&tokens[..start]), text(tokens.get(start + 1..end)?));
        let (head_tokens, filter_tokens) = (tokens_of(&head), tokens_of(&filter));
        let rest = WriteStatement::parse(&head_tokens)?.rest;
        let is_simple = !has_query(&rest) && rest.first().is_none_or(|token| token.is_word("SET"));
        if !is_simple || self.target.shape.key.is_empty() || !is_repeatable(&filter_tokens) {
            return None;
        }
        let mut read: BTreeSet<_> = filter_tokens.iter().filter_map(name_of).collect();
        read.insert(self.target.table.clone());
        let mut state = open_state(undo_log.state(self.write.entry.checked_sub(1)?).ok()?)?;
        state.connection.progress_handler(INSTRUCTIONS_MAX, Some(|| true)).ok()?;
        let changes = undo_log.entry(self.write.entry).ok()?.requests().concat();
        let count = self.count_if_first(&changes, &state, &read)?;
        let without_entry = self.without_entry(&filter_tokens, &state, &read)?;
        let shape = &self.target.shape;
        let key = shape.key.iter().map(|part| format!("{}{}", part.column, part.collate));
        let key = key.collect::<Vec<_>>().join(",");
        // The variables before the filter are kept, so that every variable keeps its number.
        let variables = head_tokens.iter().filter(|token| redact::is_variable(**token));
        let variables = variables.map(|token| token.text).collect::<Vec<_>>().join(",");
        let query = format!(
            "SELECT {key} FROM {} WHERE (0 IN ({variables}) OR 1) AND ({filter}\n)",
            shape.name
        );
        // A filter that reads the clock cannot be repeated, because time has passed since the
        // statement ran.
        let keys_of = |query: &str| {
            let (keys, has_read_clock) = clock_reads::observe(|| self.keys(&state, query));
            keys.filter(|_| !has_read_clock)
        };
        let keys = keys_of(&query)?;
        let is_independent =
            without_entry.is_empty() || keys_of(&(without_entry + &query))? == keys;
        (is_independent && keys.len() as u64 == count && count > 0)
            .then(|| format!("{head} WHERE ({key}) IN (VALUES{})", Vec::from_iter(keys).join(",")))
    }

    /// Returns the number of rows that the statement reported, unless an earlier statement of its
    /// entry may have written to one of the tables in `read`.
    fn count_if_first(
        &self,
        changes: &[LoggedStatement],
        state: &FileSchema,
        read: &BTreeSet<String>,
    ) -> Option<u64> {
        let statements = changes
            .iter()
            .flat_map(|text| text.statements().into_iter().map(move |statement| (text, statement)));
        let statements: Vec<_> = statements.collect();
        let index = statements.iter().rposition(|(text, statement)| {
            let parameters = text.parameters.iter().filter(|value| value[0] != LEFT_OUT);
            statement.sql == self.write.sql && parameters.eq(&self.write.parameters)
        })?;
        let has_actions = read.iter().filter_map(|name| state.find("table", name)).any(|table| {
            table.has_word("cascade")
                || table.has_word("set")
                || state.triggers_writing_to(&table.owner).next().is_some()
        });
        let is_unrelated = |sql: &str| {
            if let Some(step) = WriteStatement::parse(&tokens_of(sql)) {
                return !has_actions && !read.contains(&step.target);
            }
            let class = StatementClass::from_sql(sql);
            class.is_control() || class.is_pragma() || class == StatementClass::Query
        };
        let is_first = statements[..index].iter().all(|(_, statement)| is_unrelated(statement.sql));
        let mut earlier = changes.iter().take_while(|text| !ptr::eq(*text, statements[index].0));
        statements[index].1.rows.filter(|_| is_first && !earlier.any(LoggedStatement::is_partial))
    }

    /// Returns a WITH clause that adds the rows deleted by the reverted entry back to the tables in
    /// `read`, or an empty string if there are none. Returns `None` if the filter may read any
    /// other change of the entry.
    fn without_entry(
        &self,
        filter: &[Token<'_>],
        state: &FileSchema,
        read: &BTreeSet<String>,
    ) -> Option<String> {
        let mut tables = Vec::new();
        for table in read.iter().filter_map(|name| state.find("table", name)) {
            // In a redefined table, names may refer to other columns, and a virtual table depends
            // on other tables.
            if table.module.is_some()
                || self.preview.old.find("table", &table.name)?.sql != table.sql
            {
                return None;
            }
            if self.preview.find("table", &table.name).is_none() {
                continue;
            }
            let changes = self.tables.iter().find(|changes| changes.table == table.owner)?;
            let shape = &changes.shape;
            let is_clear = changes.can_replay && !changes.has_inserted && !shape.key.is_empty();
            if !is_clear || changes.reads(filter, &changes.changed) {
                return None;
            }
            if changes.has_deleted {
                tables.push(format!(
                    "{0} AS NOT MATERIALIZED (SELECT * FROM main.{0}
                       UNION ALL SELECT * FROM wanted.{0} s
                       WHERE ({1}) AND NOT EXISTS(SELECT 1 FROM seen.{0} l WHERE {2}))",
                    shape.name,
                    self.preview.old.changed.condition(&table.name, ""),
                    shape.has_key(&shape.values("s"))
                ));
            }
        }
        if tables.is_empty() {
            return Some(String::new());
        }
        for (side, name) in [(&self.preview.new, "wanted"), (&self.preview.old, "seen")] {
            compare::attach(&state.connection, Path::new(side.connection.path()?), name).ok()?;
        }
        // A name qualified with `main` would bypass the WITH clause.
        (!read.contains("main")).then(|| format!("WITH {} ", tables.join(",")))
    }

    /// Runs a query with the statement's parameters. Returns each row as a list of literals.
    fn keys(&self, state: &FileSchema, query: &str) -> Option<BTreeSet<String>> {
        let request = json!([([vec![json!(query)], self.write.parameters.clone()].concat())]);
        let (statements, _) = parse_statements(request.to_string().as_bytes()).ok()?;
        let mut compiled = state.connection.prepare(query).ok()?;
        Bindings::new(&statements.first()?.parameters).bind(&mut compiled).ok()?;
        let (mut rows, mut keys, mut bytes) = (compiled.raw_query(), BTreeSet::new(), 0);
        while let Some(row) = rows.next().ok()? {
            let key = values(row).into_iter().map(literal_of).collect::<Vec<_>>().join(",");
            bytes += key.len();
            // A key occurs twice if a newer row has reused the key of a deleted row.
            if bytes > BYTES_MAX || !keys.insert(format!("({key})")) {
                return None;
            }
        }
        Some(keys)
    }
}

/// Whether the result of a filter depends only on the columns that it mentions, and on the clock.
fn is_repeatable(filter: &[Token<'_>]) -> bool {
    let is_any = |token: &Token<'_>, words: &[&str]| words.iter().any(|word| token.is_word(word));
    let reads_more = |pair: &[Token<'_>]| {
        let begins_column = is_any(&pair[0], &["SELECT", "DISTINCT", "ALL"])
            || pair[0].is_sign(".")
            || pair[0].is_sign(",");
        pair[0].is_word("IN") && !pair[1].is_sign("(") || begins_column && pair[1].is_sign("*")
    };
    !filter.iter().any(|token| is_volatile(token) || is_any(token, &UNREPEATABLE))
        && !filter.windows(2).any(reads_more)
}
