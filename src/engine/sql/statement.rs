//! Parses an INSERT, UPDATE or DELETE, standalone or as a step of a trigger, to find the table and
//! the columns that it writes.
//!
//! The parser works on tokens, and recognises only the outline of a statement.

use super::assignment::Assignment;
use super::tokens::{is_any, name_of, split_list, top_level, words};
use crate::engine::sql::lexer::{Kind, Token};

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
    /// Whether the statement skips conflicting rows, or stops at one, as OR IGNORE and OR FAIL do.
    pub(crate) ignores: bool,
    /// The WITH clause before the verb, without blanks.
    pub(crate) with: Vec<Token<'e>>,
    /// The tokens after the target, without blanks.
    pub(crate) rest: Vec<Token<'e>>,
}

impl<'e> WriteStatement<'e> {
    pub(crate) fn parse(tokens: &[Token<'e>]) -> Option<Self> {
        let words: Vec<_> = words(tokens).filter(|token| !token.is_sign(";")).collect();
        if !is_any(words.first()?, &VERBS) {
            return None;
        }
        // A WITH clause may come before the verb.
        let start = top_level(&words).find(|at| is_any(&words[*at], &VERBS[..5]))?;
        if words[start].is_word("SELECT") {
            return None;
        }
        let (keyword, mut rest) = words[start..].split_first()?;
        let verb = WriteVerb::from_token(keyword).unwrap_or(WriteVerb::Insert);
        let mut replaces = keyword.is_word("REPLACE");
        let mut ignores = false;
        if rest.first()?.is_word("OR") {
            let resolution = rest.get(1)?;
            replaces |= resolution.is_word("REPLACE");
            ignores = is_any(resolution, &["IGNORE", "FAIL"]);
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
            with: words[..start].to_vec(),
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
        let rest = match &self.rest[..] {
            [word, _alias, rest @ ..] if word.is_word("AS") => rest,
            rest => rest,
        };
        let list = rest.split(|token| token.is_sign(")")).next()?;
        let first = list.first()?;
        if first.is_sign("(") {
            Some(list.iter().filter_map(name_of).collect())
        } else if first.is_word("DEFAULT") {
            Some(Vec::new())
        } else {
            None
        }
    }

    /// The rows of an INSERT, each as a list of expressions. `None` unless it has a VALUES clause.
    pub(crate) fn rows(&self) -> Option<Vec<Vec<&[Token<'e>]>>> {
        let end = top_level(&self.rest).find(|at| is_any(&self.rest[*at], &["ON", "RETURNING"]));
        let head = &self.rest[..end.unwrap_or(self.rest.len())];
        let start = top_level(head).find(|at| is_any(&head[*at], &["VALUES", "SELECT"]))?;
        let mut rows = Vec::new();
        for row in split_list(&head[start + 1..]) {
            let [open, values @ .., _] = row else { return None };
            if !head[start].is_word("VALUES") || !open.is_sign("(") || top_level(row).count() > 1 {
                return None;
            }
            rows.push(split_list(values));
        }
        Some(rows)
    }

    /// The conditions that AND joins in the WHERE clause of an UPDATE or DELETE. Every row that the
    /// statement writes meets each of them.
    pub(crate) fn conditions(&self) -> Vec<&[Token<'e>]> {
        let find = |tokens: &[Token<'_>], words: &[&str]| {
            top_level(tokens).find(|at| is_any(&tokens[*at], words))
        };
        let Some(start) = find(&self.rest, &["WHERE"]) else { return Vec::new() };
        let rest = &self.rest[start + 1..];
        let clause = &rest[..find(rest, &["RETURNING", "ORDER", "LIMIT"]).unwrap_or(rest.len())];
        if find(clause, &["OR", "CASE"]).is_some() {
            return vec![clause];
        }
        let (mut conditions, mut from, mut open_ranges) = (Vec::new(), 0, 0_usize);
        for at in top_level(clause) {
            if clause[at].is_word("BETWEEN") {
                open_ranges += 1;
            } else if clause[at].is_word("AND") && open_ranges > 0 {
                open_ranges -= 1;
            } else if clause[at].is_word("AND") {
                conditions.push(&clause[from..at]);
                from = at + 1;
            }
        }
        conditions.push(&clause[from..]);
        conditions
    }

    /// The conditions of the form `column = other`, in either order, with the column's name in
    /// lower case.
    pub(crate) fn equalities(&self) -> Vec<(String, &[Token<'e>])> {
        let column = |term: &[Token<'_>]| match term {
            [column] if column.kind != Kind::Text => name_of(column),
            [row, dot, column] if dot.is_sign(".") && name_of(row)? == self.target => {
                name_of(column)
            }
            _ => None,
        };
        let mut equalities = Vec::new();
        for condition in self.conditions() {
            // `==` is two tokens, with an empty part between them.
            let sides = condition.split(|token| token.is_sign("=")).filter(|side| !side.is_empty());
            if let [left, right] = sides.collect::<Vec<_>>()[..] {
                equalities.extend(column(left).zip(Some(right)).or(column(right).zip(Some(left))));
            }
        }
        equalities
    }

    /// For a step of a trigger: the pairs of a column of the target and a column of the row that
    /// fired the trigger, as in `WHERE id = new.order_id`.
    pub(crate) fn links(&self) -> Vec<(String, String)> {
        let link = |(own, other): (String, &[Token<'_>])| match other {
            [row, dot, column] if is_any(row, &["new", "old"]) && dot.is_sign(".") => {
                Some((own, name_of(column)?))
            }
            _ => None,
        };
        let conditions =
            if self.verb == WriteVerb::Insert { Vec::new() } else { self.equalities() };
        conditions.into_iter().filter_map(link).collect()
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
            for item in split_list(list) {
                let Some(sign) = item.iter().position(|token| token.is_sign("=")) else { continue };
                let (columns, value) = (item[..sign].iter().filter_map(name_of), &item[sign + 1..]);
                all.extend(columns.map(|column| Assignment { column, value, filter }));
            }
        }
        all
    }
}
