//! The names that a piece of SQL mentions, as an upper bound on what it reads.
//!
//! SQLite's authorizer would be more precise, but it does not report the columns of a join with
//! USING or NATURAL, nor the table of a plain `INSERT INTO a SELECT * FROM b`. It also needs the
//! schema of the time when the statement ran.

use std::collections::BTreeSet;

use crate::engine::sql::lexer::{Kind, Token};
use crate::engine::sql::tokens::{is_any, name_of, qualifier_of};

#[derive(Clone, Default)]
pub(super) struct Mentions {
    /// In lower case. Includes keywords and functions, but not the `t` of `t.column`.
    pub(super) names: BTreeSet<String>,
    /// Whether rows are read other than the one that is being written.
    pub(super) has_query: bool,
    /// Whether columns are read without being named, as by `SELECT *`.
    pub(super) has_wildcard: bool,
}

impl Mentions {
    /// `tokens` must have no blanks.
    pub(super) fn from_tokens(tokens: &[Token<'_>]) -> Self {
        let mut mentions = Self::default();
        mentions.add(tokens);
        mentions
    }

    pub(super) fn add(&mut self, tokens: &[Token<'_>]) {
        for pair in tokens.windows(2) {
            let [token, next] = [&pair[0], &pair[1]];
            let reads_table = token.is_word("IN") && !next.is_sign("(");
            let starts_output = is_any(token, &["SELECT", "DISTINCT", "ALL"])
                || token.is_sign(",")
                || token.is_sign(".");
            self.has_query |= reads_table || is_any(token, &["SELECT", "FROM"]);
            self.has_wildcard |=
                reads_table || token.is_word("NATURAL") || starts_output && next.is_sign("*");
        }
        for (at, token) in tokens.iter().enumerate() {
            let row = qualifier_of(tokens, at);
            // SQLite accepts a string as a name where no value is allowed.
            let is_name = token.kind != Kind::Text || self.has_query || row.is_some();
            let is_qualifier = tokens.get(at + 1).is_some_and(|next| next.is_sign("."));
            if is_name
                && !is_qualifier
                && (self.has_query || !row.is_some_and(|row| row.is_word("excluded")))
            {
                self.names.extend(name_of(token));
            }
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.names.extend(other.names.iter().cloned());
        self.has_query |= other.has_query;
        self.has_wildcard |= other.has_wildcard;
    }
}
