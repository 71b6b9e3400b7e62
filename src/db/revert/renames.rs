//! Follows the names of a table and of its columns through the statements since an entry.
//!
//! Two states can look alike although a name has passed to another table or column.

use serde_json::Value;

use super::plan::{Plan, Script};
use super::references::columns;
use crate::db::diff::schema::Element;
use crate::db::sql::lexer::{Kind, Token, Tokens};

/// An ALTER TABLE that takes a name away. All names are in lower case.
pub(super) struct Alter {
    table: String,
    /// `None` if the table itself is renamed.
    column: Option<String>,
    /// `None` if the column is dropped.
    to: Option<String>,
}

impl Alter {
    fn parse(tokens: &[Token<'_>]) -> Option<Self> {
        let name = |token: &Token<'_>| token.name().map(str::to_ascii_lowercase);
        let (table, verb, rest) = match tokens {
            [alter, ..] if !alter.is_word("alter") => return None,
            [_, _, _, dot, table, verb, rest @ ..] if dot.is_sign(".") => (table, verb, rest),
            [_, _, table, verb, rest @ ..] => (table, verb, rest),
            _ => return None,
        };
        let (column, to) = match rest {
            [_, to] if verb.is_word("rename") => (None, name(to)),
            [.., column, _, to] if verb.is_word("rename") => (Some(name(column)?), name(to)),
            [.., column] if verb.is_word("drop") && !rest[0].is_word("constraint") => {
                (Some(name(column)?), None)
            }
            _ => return None,
        };
        Some(Self { table: name(table)?, column, to })
    }
}

impl Plan {
    /// Takes note of a later statement, as the history lists it. The newest must come first.
    pub(crate) fn note_later(&mut self, change: &Value) {
        let sql = change["sql"].as_str().unwrap_or_default();
        if change["entry"].as_u64().is_some_and(|entry| self.reverted.contains(&entry)) {
            return;
        }
        let comment = sql.strip_prefix("/* revert of entry ").and_then(|it| it.split_once(' '));
        if let Some((entry, _)) = comment.filter(|_| change["failed"] != true) {
            self.reverted.extend(entry.parse::<u64>());
        }
        let mut tokens: Vec<_> = Tokens::of(sql).filter(|it| it.kind != Kind::Blank).collect();
        tokens.pop_if(|token| token.is_sign(";"));
        let statements = tokens.rsplit(|token| token.is_sign(";"));
        // A text may have failed after its first statements.
        let has_failed = change["failed"] == true && statements.clone().count() == 1;
        if !has_failed && change["rolled_back"] != true {
            self.alters.extend(statements.filter_map(Alter::parse));
        }
    }
}

impl Script<'_> {
    /// Says which name of the live table `now` has passed to another table or column.
    pub(super) fn passed_name(&self, now: &Element) -> rusqlite::Result<Option<String>> {
        let names = |schema| -> rusqlite::Result<Vec<String>> {
            Ok(columns(schema, now, "1")?.iter().map(|it| it.to_ascii_lowercase()).collect())
        };
        let (old, new, mut table) = (names(&self.plan.after)?, names(&self.live)?, &now.owner);
        let mut called: Vec<_> = old.iter().map(Some).collect();
        for alter in self.plan.alters.iter().rev() {
            match (&alter.column, &alter.to) {
                _ if alter.table != *table => {}
                (None, to) => table = to.as_ref().unwrap_or(table),
                (Some(column), to) => {
                    called.iter_mut().filter(|it| **it == Some(column)).for_each(|it| {
                        *it = to.as_ref();
                    });
                }
            }
        }
        if *table != now.owner && self.live.find("table", table).is_some() {
            return Ok(Some(format!("the table was renamed to {table}, and another has its name")));
        }
        let passed = old.iter().zip(called).find(|(old, to)| *to != Some(old) && new.contains(old));
        Ok(passed.map(|(old, to)| {
            let fate = to.map_or("dropped".to_owned(), |to| format!("renamed to {to}"));
            format!("column {old} was {fate}, and another has its name")
        }))
    }
}
