//! Reads what an INSERT, UPDATE or DELETE writes, alone or as a step of a trigger.

use std::collections::BTreeSet;

use super::{Element, Schema};
use crate::db::sql::lexer::{Kind, Token, Tokens};

/// The words that can begin a statement of a trigger.
const VERBS: [&str; 7] = ["INSERT", "UPDATE", "DELETE", "REPLACE", "SELECT", "WITH", "VALUES"];

/// The words that end the assignments behind SET.
const CLAUSES: [&str; 6] = ["FROM", "WHERE", "ON", "RETURNING", "ORDER", "LIMIT"];

/// Operators that bind less tightly than `+`.
const LOOSE_WORDS: [&str; 9] =
    ["AND", "OR", "IS", "NOT", "IN", "LIKE", "BETWEEN", "ISNULL", "NOTNULL"];

/// The words that can stand in a term, and that name no column.
const KEYWORDS: [&str; 10] =
    ["CASE", "WHEN", "THEN", "ELSE", "END", "NULL", "AS", "TRUE", "FALSE", "excluded"];

/// A statement that writes.
pub(in crate::db) struct Step<'e> {
    /// The table or view that it writes to, in lower case.
    pub(in crate::db) target: String,
    /// `INSERT`, `UPDATE` or `DELETE`.
    pub(in crate::db) verb: &'static str,
    /// Whether it removes the rows that are in its way.
    pub(in crate::db) replaces: bool,
    /// Whether it says OR IGNORE.
    pub(in crate::db) ignores: bool,
    pub(super) text: String,
    /// The tokens behind the target, without blanks.
    pub(in crate::db) rest: Vec<Token<'e>>,
}

/// `column = value` behind SET.
pub(in crate::db) struct Assignment<'s, 'e> {
    /// In lower case.
    pub(in crate::db) column: String,
    pub(in crate::db) value: &'s [Token<'e>],
    /// The clauses that follow the assignments.
    pub(in crate::db) filter: &'s [Token<'e>],
}

/// What the new value of a column depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::db) enum Formula {
    /// Only the time.
    Clock,
    /// It is a value of the row that has fired the trigger.
    Copy,
    /// Parameters, literals or other columns.
    Given,
    /// A query.
    Query,
    /// Something is added to the old value, whatever that is.
    Sum,
    /// The old value, in any other way.
    Own,
}

impl<'e> Step<'e> {
    pub(in crate::db) fn of(tokens: &[Token<'e>]) -> Option<Self> {
        let words: Vec<_> = tokens.iter().copied().filter(|it| it.kind != Kind::Blank).collect();
        words.first().filter(|first| is_any(first, &VERBS))?;
        let start = outer(&words).find(|at| is_any(&words[*at], &VERBS[..4]))?;
        let first = &words[start];
        let verb = VERBS[..3].iter().find(|verb| first.is_word(verb)).unwrap_or(&"INSERT");
        let has_way = words.get(start + 1)?.is_word("OR");
        let mut at = start + usize::from(has_way) * 2 + if *verb == "UPDATE" { 1 } else { 2 };
        if words.get(at + 1).is_some_and(|token| token.is_sign(".")) {
            at += 2;
        }
        Some(Self {
            target: name_of(words.get(at)?)?,
            verb,
            replaces: first.is_word("REPLACE") || has_way && words[start + 2].is_word("REPLACE"),
            ignores: has_way && words[start + 2].is_word("IGNORE"),
            text: tokens.iter().map(|token| token.text).collect(),
            rest: words[at + 1..].to_vec(),
        })
    }

    /// Whether it holds only two lists of names, and so no function, operator or condition.
    pub(in crate::db) fn is_plain(&self) -> bool {
        let is_simple = |token: &Token<'_>| match token.kind {
            Kind::Sign => "(),.".contains(token.text),
            Kind::Word => !token.is_word("WHERE") && !token.is_word("CASE"),
            Kind::Blank | Kind::Quoted => true,
            Kind::Text | Kind::Value => false,
        };
        self.rest.iter().all(is_simple)
            && self.rest.iter().filter(|token| token.is_sign("(")).count() <= 2
    }

    pub(in crate::db) fn has_word(&self, word: &str) -> bool {
        self.rest.iter().any(|token| token.is_word(word))
    }

    /// The columns that an INSERT names. `None` if it gives a value for each.
    pub(in crate::db) fn columns(&self) -> Option<Vec<String>> {
        let list = self.rest.split(|token| token.is_sign(")")).next()?;
        let first = list.first().filter(|first| first.is_sign("(") || first.is_word("DEFAULT"))?;
        Some(list.iter().filter(|_| first.is_sign("(")).filter_map(name_of).collect())
    }

    /// Those of an UPDATE, or of the upserts of an INSERT.
    pub(in crate::db) fn assignments(&self) -> Vec<Assignment<'_, 'e>> {
        let mut all = Vec::new();
        for start in outer(&self.rest).filter(|at| self.rest[*at].is_word("SET")) {
            let rest = &self.rest[start + 1..];
            let ends = |at: &usize| {
                is_any(&rest[*at], &CLAUSES) && !rest[at.saturating_sub(1)].is_word("DISTINCT")
            };
            let (list, filter) = rest.split_at(outer(rest).find(ends).unwrap_or(rest.len()));
            let filter = filter.split(|token| token.is_word("RETURNING")).next().unwrap_or(filter);
            let mut from = 0;
            for to in outer(list).filter(|at| list[*at].is_sign(",")).chain([list.len()]) {
                let one = &list[std::mem::replace(&mut from, to + 1)..to];
                let Some(sign) = one.iter().position(|token| token.is_sign("=")) else { continue };
                let (columns, value) = (one[..sign].iter().filter_map(name_of), &one[sign + 1..]);
                all.extend(columns.map(|column| Assignment { column, value, filter }));
            }
        }
        all
    }
}

impl Assignment<'_, '_> {
    /// `condition` is the WHEN of its trigger. `is_own` says that the trigger is of the same table.
    pub(in crate::db) fn formula(&self, condition: &[Token<'_>], is_own: bool) -> Formula {
        let mut value = self.value;
        while value.len() > 2 && value[0].is_sign("(") && outer(value).count() == 1 {
            value = &value[1..value.len() - 1];
        }
        let is_read = |tokens: &[Token<'_>], at: usize| {
            let row = row_of(tokens, at);
            tokens[at].kind != Kind::Text
                && name_of(&tokens[at]).is_some_and(|name| name == self.column)
                && !row.is_some_and(|it| is_any(it, &["new", "excluded"]))
                && (is_own || !row.is_some_and(|it| it.is_word("old")))
        };
        let reads = |tokens: &[Token<'_>]| (0..tokens.len()).any(|at| is_read(tokens, at));
        let has = |words: &[&str]| value.iter().any(|token| is_any(token, words));
        let is_column = |term: &[Token<'_>]| match term {
            [.., last] if term.len() == 1 || term.len() == 3 && term[1].is_sign(".") => {
                is_read(term, term.len() - 1)
                    || is_own && name_of(last).as_ref() == Some(&self.column)
            }
            _ => false,
        };
        let is_sum = addends(value, is_column).is_some_and(is_addition)
            && ![self.filter, condition].into_iter().any(reads);
        let is_clock = has(&["CURRENT_TIMESTAMP", "CURRENT_DATE", "CURRENT_TIME", "unixepoch"])
            || value.iter().any(|token| token.text.eq_ignore_ascii_case("'now'"));
        match () {
            () if is_sum => Formula::Sum,
            () if reads(value) => Formula::Own,
            () if is_clock && !has(&["new", "old", "SELECT"]) => Formula::Clock,
            () if reads(self.filter) || !is_own && reads(condition) => Formula::Own,
            () if has(&["SELECT"]) || condition.iter().any(|it| it.is_word("SELECT")) => {
                Formula::Query
            }
            () if has(&["new", "old"]) && value.len() == 3 => Formula::Copy,
            () => Formula::Given,
        }
    }

    /// The names that it reads, without those of the row that has fired the trigger.
    pub(in crate::db) fn reads(&self) -> impl Iterator<Item = String> {
        [self.value, self.filter].into_iter().flat_map(|tokens| {
            let is_own =
                |at: &usize| !row_of(tokens, *at).is_some_and(|it| is_any(it, &["new", "old"]));
            (0..tokens.len()).filter(is_own).filter_map(|at| name_of(&tokens[at]))
        })
    }

    /// For `WHERE a = new.b`, the columns `a` and `b`: only such rows are set.
    pub(in crate::db) fn link(&self) -> Option<[String; 2]> {
        let (first, rest) = self.filter.split_first()?;
        let is_narrow = first.is_word("WHERE") && !outer(rest).any(|at| rest[at].is_word("OR"));
        let test = rest.split(|token| token.is_word("AND")).next().filter(|_| is_narrow)?;
        let sides: Vec<_> = test.split(|it| it.is_sign("=")).filter(|it| !it.is_empty()).collect();
        let is_fired = |side: &[Token<'_>]| side.len() == 3 && is_any(&side[0], &["new", "old"]);
        let is_column =
            |side: &[Token<'_>]| side.len() == 1 || side.len() == 3 && side[1].is_sign(".");
        let [own, fired] = match sides[..] {
            [own, fired] | [fired, own] if is_fired(fired) && is_column(own) && !is_fired(own) => {
                [own, fired]
            }
            _ => return None,
        };
        Some([name_of(own.last()?)?, name_of(fired.last()?)?])
    }
}

/// The rest of a value that begins with a column and `+` or `-`, or that ends with `+` and that
/// column. The column may stand in `coalesce(column, 0)`.
fn addends<'t, 'e>(
    value: &'t [Token<'e>],
    is_column: impl Fn(&[Token<'e>]) -> bool,
) -> Option<&'t [Token<'e>]> {
    let is_it = |term: &[Token<'e>]| match term {
        [name, _, column @ .., _, zero, _] if is_any(name, &["coalesce", "ifnull"]) => {
            zero.text == "0" && is_column(column)
        }
        column => is_column(column),
    };
    outer(value).filter(|at| *at > 0).find_map(|at| {
        let (before, sign, behind) = (&value[..at], &value[at], &value[at + 1..]);
        let is_binary = before[at - 1].kind != Kind::Sign || before[at - 1].is_sign(")");
        match sign.text {
            "+" | "-" if is_it(before) => Some(behind),
            "+" if is_binary && is_it(behind) => Some(before),
            _ => None,
        }
    })
}

/// Whether these terms are only added, and read no column but those of a trigger's row.
fn is_addition(terms: &[Token<'_>]) -> bool {
    let is_name = |at: usize| {
        let is_known =
            [&KEYWORDS[..], &LOOSE_WORDS, &["new", "old"]].iter().any(|it| is_any(&terms[at], it));
        let is_call =
            terms.get(at + 1).is_some_and(|next| next.is_sign("(") && !terms[at].is_word("SELECT"));
        let is_fired =
            row_of(terms, at).is_some_and(|row| is_any(row, &["new", "old", "excluded"]));
        let is_type = at > 0 && terms[at - 1].is_word("AS");
        matches!(terms[at].kind, Kind::Word | Kind::Quoted)
            && !(is_known || is_call || is_fired || is_type)
    };
    let mut cases = 0_usize;
    !(0..terms.len()).any(is_name)
        && outer(terms).map(|at| &terms[at]).all(|token| {
            cases += usize::from(token.is_word("CASE"));
            cases = cases.saturating_sub(token.is_word("END").into());
            let is_loose = token.kind == Kind::Sign && !"+-*/%.(".contains(token.text);
            cases > 0 || !(is_loose || is_any(token, &LOOSE_WORDS))
        })
}

/// The places of the tokens that stand in no parentheses.
fn outer(tokens: &[Token<'_>]) -> impl Iterator<Item = usize> {
    let mut depth = 0_usize;
    (0..tokens.len()).filter(move |at| {
        let is_outer = depth == 0;
        depth += usize::from(tokens[*at].is_sign("("));
        depth = depth.saturating_sub(tokens[*at].is_sign(")").into());
        is_outer
    })
}

/// The `row` of `row.column`, where `at` is the place of the column.
fn row_of<'t, 'e>(tokens: &'t [Token<'e>], at: usize) -> Option<&'t Token<'e>> {
    tokens.get(at.checked_sub(2)?).filter(|_| tokens[at - 1].is_sign("."))
}

fn is_any(token: &Token<'_>, words: &[&str]) -> bool {
    words.iter().any(|word| token.is_word(word))
}

/// The name that a token stands for, in lower case.
pub(in crate::db) fn name_of(token: &Token<'_>) -> Option<String> {
    token.unquoted().map(|name| name.to_ascii_lowercase())
}

pub(in crate::db) struct Trigger<'e> {
    pub(in crate::db) element: &'e Element,
    /// `INSERT`, `UPDATE` or `DELETE`.
    pub(in crate::db) event: &'static str,
    /// The text up to and with BEGIN.
    head: String,
    /// The tokens from WHEN on, without blanks.
    pub(in crate::db) condition: Vec<Token<'e>>,
    /// The statements that write.
    pub(in crate::db) steps: Vec<Step<'e>>,
}

impl<'e> Trigger<'e> {
    pub(in crate::db) fn of(element: &'e Element) -> Option<Self> {
        if element.kind != "trigger" {
            return None;
        }
        let mut head: Vec<_> = Tokens::of(&element.sql).collect();
        // BEGIN can also be a name.
        let begin = (0..head.len()).find(|&at| {
            head[at].is_word("BEGIN")
                && words(&head[at + 1..]).next().is_some_and(|next| is_any(&next, &VERBS))
                && words(&head[..at]).any(|token| token.is_word("ON"))
        })?;
        let body = head.split_off(begin + 1);
        let event = |token: Token<'_>| VERBS[..3].iter().find(|event| token.is_word(event));
        Some(Self {
            element,
            event: words(&head).find_map(event)?,
            head: head.iter().map(|token| token.text).collect(),
            condition: words(&head).skip_while(|token| !token.is_word("WHEN")).collect(),
            steps: body.split(|token| token.is_sign(";")).filter_map(Step::of).collect(),
        })
    }

    pub(in crate::db) fn steps_to(&self, target: &str) -> impl Iterator<Item = &Step<'e>> {
        self.steps.iter().filter(move |step| step.target == target)
    }

    /// Whether the condition or a statement that writes to `target` may read `table`.
    pub(in crate::db) fn mentions(&self, target: &str, table: &str) -> bool {
        let mut tokens = self.steps_to(target).flat_map(|step| &step.rest).chain(&self.condition);
        tokens.any(|token| name_of(token).is_some_and(|name| name == table))
    }

    /// The definition with only some of its statements.
    pub(in crate::db) fn reduced(&self, keeps: impl Fn(&Step<'e>) -> bool) -> String {
        let steps = self.steps.iter().filter(|step| keeps(step));
        let body: String = steps.map(|step| step.text.clone() + ";").collect();
        format!("{}{body} END", self.head)
    }
}

impl Schema {
    pub(in crate::db) fn triggers(&self) -> impl Iterator<Item = Trigger<'_>> {
        self.elements.iter().filter_map(Trigger::of)
    }

    pub(in crate::db) fn feeders_of(&self, target: &str) -> impl Iterator<Item = Trigger<'_>> {
        self.triggers().filter(move |trigger| trigger.steps_to(target).next().is_some())
    }

    /// The tables whose triggers write to `target`, directly or through views.
    pub(in crate::db) fn sources_of(&self, target: &str) -> BTreeSet<String> {
        let (mut found, mut open) = (BTreeSet::new(), vec![target.to_owned()]);
        while let Some(target) = open.pop() {
            for owner in self.feeders_of(&target).map(|trigger| &trigger.element.owner) {
                if found.insert(owner.clone()) && self.find("view", owner).is_some() {
                    open.push(owner.clone());
                }
            }
        }
        found.retain(|owner| self.find("view", owner).is_none());
        found
    }
}

fn words<'e>(tokens: &[Token<'e>]) -> impl Iterator<Item = Token<'e>> {
    tokens.iter().copied().filter(|token| token.kind != Kind::Blank)
}

#[cfg(test)]
mod tests {
    use super::Formula::{Clock, Copy, Given, Own, Query, Sum};
    use super::*;
    use crate::db::sql::lexer::Tokens;

    fn step(sql: &str) -> Step<'_> {
        Step::of(&Tokens::of(sql).collect::<Vec<_>>()).unwrap()
    }

    #[test]
    fn only_an_addition_that_reads_nothing_else_of_the_column_is_a_sum() {
        for (set, expected) in [
            ("n = n + new.n * 2 - 1", &[Sum][..]),
            ("\"N\" = t.n - CASE WHEN new.a > 0 THEN 1 END, m = old.m + 1", &[Sum, Given]),
            ("n = n - 1 WHERE n > 0", &[Own]),
            (
                "n = (\"t\".\"n\" - ?), m = 1 + m, k = coalesce(k, 0) + :k RETURNING n",
                &[Sum, Sum, Sum],
            ),
            ("n = n + m, m = 1 - m, k = 2 * + k, j = ifnull(j, 7) + 1", &[Own, Own, Own, Own]),
            ("n = n + n, m = max(m - 1, 0), k = k + 1 > 2, j = j * 2", &[Own, Own, Own, Own]),
            ("n = n + (SELECT 1), m = (SELECT sum(a), 2 FROM u WHERE b)", &[Own, Query]),
            ("a = b IS DISTINCT FROM c, n = new.n, m = ?, k = 'k'", &[Given, Copy, Given, Given]),
            (
                "a = datetime('NOW'), b = CURRENT_TIMESTAMP, (c, d) = (d, 1)",
                &[Clock, Clock, Given, Own],
            ),
        ] {
            let sql = format!("WITH w AS (SELECT 1) UPDATE OR IGNORE main.t SET {set}");
            let found: Vec<_> =
                step(&sql).assignments().iter().map(|it| it.formula(&[], false)).collect();
            assert_eq!(found, expected, "{set}");
        }
    }

    #[test]
    fn an_upsert_sets_columns_and_a_filter_names_the_row() {
        let upsert =
            step("INSERT INTO t(a, n) VALUES(1, 1) ON CONFLICT DO UPDATE SET n = n + excluded.n");
        assert_eq!(upsert.assignments()[0].formula(&[], false), Sum);
        assert_eq!((upsert.columns().unwrap().concat(), upsert.replaces), ("an".to_owned(), false));
        for (filter, expected) in [
            ("id = new.a", "ida"),
            ("OLD.a == t.id AND b", "ida"),
            ("id = new.a AND b OR c", ""),
            ("id = new.a + 1", ""),
        ] {
            let sql = format!("UPDATE t SET n = 1 WHERE {filter}");
            assert_eq!(step(&sql).assignments()[0].link().unwrap_or_default().concat(), expected);
        }
    }
}
