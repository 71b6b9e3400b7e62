//! Parses an INSERT, UPDATE or DELETE, standalone or as a step of a trigger, to find the table and
//! the columns that it writes.
//!
//! `revert` uses this to analyse later writes and triggers. It works on tokens, and recognises only
//! the outline of a statement.

use super::assignment::Assignment;
use super::tokens::{is_any, name_of, top_level, words};
use crate::engine::db::sql::lexer::{Kind, Token};

/// The words that can begin a statement of a trigger.
pub(crate) const VERBS: [&str; 7] =
    ["INSERT", "UPDATE", "DELETE", "REPLACE", "SELECT", "WITH", "VALUES"];

/// The keywords that end the assignments of a SET clause.
const CLAUSES: [&str; 6] = ["FROM", "WHERE", "ON", "RETURNING", "ORDER", "LIMIT"];

/// What a statement does to rows. REPLACE counts as an INSERT.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteVerb {
    Insert,
    Update,
    Delete,
}

impl WriteVerb {
    pub(crate) fn from_token(token: &Token<'_>) -> Option<Self> {
        [Self::Insert, Self::Update, Self::Delete]
            .into_iter()
            .find(|verb| token.is_word(verb.keyword()))
    }

    pub(crate) fn keyword(self) -> &'static str {
        match self {
            Self::Insert => "INSERT",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
        }
    }
}

/// A parsed INSERT, UPDATE or DELETE.
pub(crate) struct WriteStatement<'e> {
    /// The table or view that the statement writes to, in lower case.
    pub(crate) target: String,
    pub(crate) verb: WriteVerb,
    /// Whether the statement replaces conflicting rows, as REPLACE and OR REPLACE do.
    pub(crate) replaces: bool,
    /// Whether the statement has OR IGNORE.
    pub(crate) ignores: bool,
    pub(crate) text: String,
    /// The tokens after the target, without blanks.
    pub(crate) rest: Vec<Token<'e>>,
}

impl<'e> WriteStatement<'e> {
    pub(crate) fn parse(tokens: &[Token<'e>]) -> Option<Self> {
        let words: Vec<_> = words(tokens).collect();
        if !is_any(words.first()?, &VERBS) {
            return None;
        }
        // A WITH clause may come before the verb.
        let start = top_level(&words)
            .find(|at| is_any(&words[*at], &["INSERT", "UPDATE", "DELETE", "REPLACE"]))?;
        let (keyword, mut rest) = words[start..].split_first()?;
        let verb = WriteVerb::from_token(keyword).unwrap_or(WriteVerb::Insert);
        let mut replaces = keyword.is_word("REPLACE");
        let mut ignores = false;
        if rest.first()?.is_word("OR") {
            let resolution = rest.get(1)?;
            replaces |= resolution.is_word("REPLACE");
            ignores = resolution.is_word("IGNORE");
            rest = &rest[2..];
        }
        if verb != WriteVerb::Update {
            // Skips INTO or FROM.
            rest = rest.get(1..)?;
        }
        if let [_schema, dot, unqualified @ ..] = rest
            && dot.is_sign(".")
        {
            rest = unqualified;
        }
        let (target, rest) = rest.split_first()?;
        Some(Self {
            target: name_of(target)?,
            verb,
            replaces,
            ignores,
            text: tokens.iter().map(|token| token.text).collect(),
            rest: rest.to_vec(),
        })
    }

    /// Whether the statement has at most two lists of names after its target, and so no function,
    /// operator or condition.
    pub(crate) fn is_plain(&self) -> bool {
        let is_simple = |token: &Token<'_>| match token.kind {
            Kind::Sign => "(),.".contains(token.text),
            Kind::Word => !token.is_word("WHERE") && !token.is_word("CASE"),
            Kind::Blank | Kind::Quoted => true,
            Kind::Text | Kind::Value => false,
        };
        self.rest.iter().all(is_simple)
            && self.rest.iter().filter(|token| token.is_sign("(")).count() <= 2
    }

    pub(crate) fn has_word(&self, word: &str) -> bool {
        self.rest.iter().any(|token| token.is_word(word))
    }

    /// The columns that an INSERT lists. `None` if it has no list, and so supplies all columns.
    pub(crate) fn columns(&self) -> Option<Vec<String>> {
        let list = self.rest.split(|token| token.is_sign(")")).next()?;
        let first = list.first()?;
        if first.is_sign("(") {
            Some(list.iter().filter_map(name_of).collect())
        } else if first.is_word("DEFAULT") {
            Some(Vec::new())
        } else {
            None
        }
    }

    /// Whether the statement inserts VALUES, and the first value of each row is NULL.
    pub(crate) fn begins_rows_with_null(&self) -> bool {
        let rest = &self.rest;
        let is_null = |at: usize| {
            matches!(&rest[at + 1..], [open, null, end, ..]
                if open.is_sign("(") && null.is_word("NULL") && end.is_sign(","))
        };
        let starts: Vec<usize> = top_level(rest)
            .take_while(|at| !is_any(&rest[*at], &["ON", "RETURNING"]))
            .filter(|at| is_any(&rest[*at], &["VALUES", "SELECT"]) || rest[*at].is_sign(","))
            .collect();
        !starts.is_empty() && starts.into_iter().all(is_null)
    }

    /// The assignments of an UPDATE, or of the upsert clauses of an INSERT.
    pub(crate) fn assignments(&self) -> Vec<Assignment<'_, 'e>> {
        let mut all = Vec::new();
        for start in top_level(&self.rest).filter(|at| self.rest[*at].is_word("SET")) {
            let rest = &self.rest[start + 1..];
            let ends = |at: &usize| {
                is_any(&rest[*at], &CLAUSES) && !rest[at.saturating_sub(1)].is_word("DISTINCT")
            };
            let (list, filter) = rest.split_at(top_level(rest).find(ends).unwrap_or(rest.len()));
            let filter = filter.split(|token| token.is_word("RETURNING")).next().unwrap_or(filter);
            let mut from = 0;
            for to in top_level(list).filter(|at| list[*at].is_sign(",")).chain([list.len()]) {
                let item = &list[from..to];
                from = to + 1;
                let Some(sign) = item.iter().position(|token| token.is_sign("=")) else { continue };
                let (columns, value) = (item[..sign].iter().filter_map(name_of), &item[sign + 1..]);
                all.extend(columns.map(|column| Assignment { column, value, filter }));
            }
        }
        all
    }
}
