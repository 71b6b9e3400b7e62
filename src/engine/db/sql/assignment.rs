//! Classifies `SET column = value` by what the value depends on.
//!
//! `revert` undoes an earlier write while keeping later ones, so it must know whether a later
//! assignment depended on the reverted value. For example, after `SET n = n + 1` it can subtract
//! the reverted write's contribution from the sum, and after `SET at = datetime()` it can leave the
//! timestamp alone. Any other use of the old value, such as `SET n = n * 2`, allows neither.
//!
//! The classification works on tokens, without a full parser.

use super::tokens::{is_any, name_of, qualifier_of, top_level};
use crate::engine::db::clock_reads;
use crate::engine::db::sql::lexer::{Kind, Token};

/// The names under which a trigger reads the row that fired it.
const TRIGGER_ROWS: [&str; 2] = ["new", "old"];

/// Operators that bind less tightly than `+`.
const LOW_PRECEDENCE_WORDS: [&str; 9] =
    ["AND", "OR", "IS", "NOT", "IN", "LIKE", "BETWEEN", "ISNULL", "NOTNULL"];

/// Words that can appear in a term and are not column names.
const KEYWORDS: [&str; 10] =
    ["CASE", "WHEN", "THEN", "ELSE", "END", "NULL", "AS", "TRUE", "FALSE", "excluded"];

/// One `column = value` of a SET clause.
pub(crate) struct Assignment<'s, 'e> {
    /// The column's name in lower case.
    pub(crate) column: String,
    pub(crate) value: &'s [Token<'e>],
    /// The clauses that follow the assignments.
    pub(crate) filter: &'s [Token<'e>],
}

/// What the new value of a column depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Formula {
    /// Only the current time.
    Clock,
    /// Only a column of the row that fired the trigger.
    Copy,
    /// Parameters, literals or other columns.
    Input,
    /// A query.
    Query,
    /// The old value plus or minus terms that do not depend on it.
    Sum,
    /// The old value, in any other way.
    OldValue,
}

/// The trigger that contains an assignment. The default means no trigger.
#[derive(Clone, Copy, Default)]
pub(crate) struct TriggerScope<'s> {
    /// The tokens from WHEN on.
    pub(crate) condition: &'s [Token<'s>],
    /// Whether the trigger is defined on the table that the assignment writes to.
    pub(crate) is_on_target: bool,
}

/// A condition `WHERE target_column = new.trigger_column`, which limits the rows that a trigger
/// updates.
pub(crate) struct RowLink {
    pub(crate) target_column: String,
    pub(crate) trigger_column: String,
}

impl Assignment<'_, '_> {
    /// Classifies the value without regard to any trigger.
    pub(crate) fn formula(&self) -> Formula {
        self.formula_in(TriggerScope::default())
    }

    /// Classifies the value as a part of a trigger.
    pub(crate) fn formula_in(&self, scope: TriggerScope<'_>) -> Formula {
        let value = without_parentheses(self.value);
        let filter_reads_column = self.reads_column(self.filter, scope);
        let condition_reads_column = self.reads_column(scope.condition, scope);
        let reads_trigger_row = has_any(value, &TRIGGER_ROWS);
        let has_query = has_any(value, &["SELECT"]);

        // An addition that runs only for some old values cannot be subtracted again.
        let adds = addends(value, |term| self.is_column(term, scope)).is_some_and(is_addition);
        if adds && !filter_reads_column && !condition_reads_column {
            return Formula::Sum;
        }
        if self.reads_column(value, scope) {
            return Formula::OldValue;
        }
        let is_time = || clock_reads::is_read_by(value) || is_given_time(value);
        if !reads_trigger_row && !has_query && is_time() {
            return Formula::Clock;
        }
        if filter_reads_column || (condition_reads_column && !scope.is_on_target) {
            return Formula::OldValue;
        }
        if has_query || has_any(scope.condition, &["SELECT"]) {
            return Formula::Query;
        }
        // The three tokens are those of `new.column`.
        if reads_trigger_row && value.len() == 3 {
            return Formula::Copy;
        }
        Formula::Input
    }

    /// Whether any token reads the value that the assignment replaces.
    fn reads_column(&self, tokens: &[Token<'_>], scope: TriggerScope<'_>) -> bool {
        (0..tokens.len()).any(|at| self.reads_column_at(tokens, at, scope))
    }

    fn reads_column_at(&self, tokens: &[Token<'_>], at: usize, scope: TriggerScope<'_>) -> bool {
        if tokens[at].kind == Kind::Text || !self.is_named_by(&tokens[at]) {
            return false;
        }
        match qualifier_of(tokens, at) {
            Some(row) if is_any(row, &["new", "excluded"]) => false,
            Some(row) if row.is_word("old") => scope.is_on_target,
            Some(_) | None => true,
        }
    }

    /// Whether a term is the assigned column and nothing else.
    fn is_column(&self, term: &[Token<'_>], scope: TriggerScope<'_>) -> bool {
        let Some(column) = column_token(term) else { return false };
        if scope.is_on_target {
            // In a trigger on the same table, `new.column` also refers to the assigned column.
            self.is_named_by(column)
        } else {
            self.reads_column_at(term, term.len() - 1, scope)
        }
    }

    fn is_named_by(&self, token: &Token<'_>) -> bool {
        name_of(token).is_some_and(|name| name == self.column)
    }

    /// The names that the assignment reads, except for columns of the row that fired the trigger.
    pub(crate) fn reads(&self) -> impl Iterator<Item = String> {
        [self.value, self.filter].into_iter().flat_map(|tokens| {
            (0..tokens.len()).filter_map(|at| match qualifier_of(tokens, at) {
                Some(row) if is_any(row, &TRIGGER_ROWS) => None,
                Some(_) | None => name_of(&tokens[at]),
            })
        })
    }

    /// The first condition of the WHERE clause, if it is a `RowLink` that every updated row must
    /// satisfy.
    pub(crate) fn link(&self) -> Option<RowLink> {
        let (first, rest) = self.filter.split_first()?;
        if !first.is_word("WHERE") || top_level(rest).any(|at| rest[at].is_word("OR")) {
            return None;
        }
        let test = rest.split(|token| token.is_word("AND")).next()?;
        // `==` is two tokens, with an empty part between them.
        let sides: Vec<_> =
            test.split(|token| token.is_sign("=")).filter(|side| !side.is_empty()).collect();
        let [left, right] = sides[..] else { return None };
        RowLink::between(left, right).or_else(|| RowLink::between(right, left))
    }
}

impl RowLink {
    fn between(target: &[Token<'_>], trigger: &[Token<'_>]) -> Option<Self> {
        if is_trigger_column(target) || !is_trigger_column(trigger) {
            return None;
        }
        Some(Self {
            target_column: name_of(column_token(target)?)?,
            trigger_column: name_of(trigger.last()?)?,
        })
    }
}

/// Whether a term is `new.column` or `old.column`.
fn is_trigger_column(term: &[Token<'_>]) -> bool {
    matches!(term, [row, _, _] if is_any(row, &TRIGGER_ROWS))
}

/// The column of a term that is `column`, `row.column` or `schema.table.column`.
fn column_token<'t, 'e>(term: &'t [Token<'e>]) -> Option<&'t Token<'e>> {
    match term {
        [column] => Some(column),
        [_, dot, rest @ ..] if dot.is_sign(".") => column_token(rest),
        _ => None,
    }
}

fn without_parentheses<'t, 'e>(mut value: &'t [Token<'e>]) -> &'t [Token<'e>] {
    while value.len() > 2 && value[0].is_sign("(") && top_level(value).count() == 1 {
        value = &value[1..value.len() - 1];
    }
    value
}

fn has_any(tokens: &[Token<'_>], words: &[&str]) -> bool {
    tokens.iter().any(|token| is_any(token, words))
}

/// Whether a value is a time that the statement supplies, as in `unixepoch(?)`. Releases up to 0.6.0
/// let a revert keep such a value like a timestamp, and scripts may rely on that.
fn is_given_time(value: &[Token<'_>]) -> bool {
    let is_constant =
        |token: &Token<'_>| matches!(token.kind, Kind::Text | Kind::Value | Kind::Sign);
    has_any(value, &["unixepoch"])
        && value.iter().all(|token| token.is_word("unixepoch") || is_constant(token))
}

/// Returns the added terms of a value of the form `column + ...`, `column - ...` or `... + column`.
/// The column may be wrapped in `coalesce(column, 0)`.
fn addends<'t, 'e>(
    value: &'t [Token<'e>],
    is_column: impl Fn(&[Token<'e>]) -> bool,
) -> Option<&'t [Token<'e>]> {
    let is_base = |term: &[Token<'e>]| match term {
        [name, _, column @ .., _, zero, _] if is_any(name, &["coalesce", "ifnull"]) => {
            zero.text == "0" && is_column(column)
        }
        column => is_column(column),
    };
    top_level(value).filter(|at| *at > 0).find_map(|at| {
        let (before, sign, after) = (&value[..at], &value[at], &value[at + 1..]);
        let is_binary = before[at - 1].kind != Kind::Sign || before[at - 1].is_sign(")");
        match sign.text {
            "+" | "-" if is_base(before) => Some(after),
            "+" if is_binary && is_base(after) => Some(before),
            _ => None,
        }
    })
}

/// Whether these terms are only added, and read no column but those of a trigger's row.
fn is_addition(terms: &[Token<'_>]) -> bool {
    if (0..terms.len()).any(|at| may_read_table(terms, at)) {
        return false;
    }
    let mut open_cases = 0_usize;
    for token in top_level(terms).map(|at| &terms[at]) {
        if token.is_word("CASE") {
            open_cases += 1;
        } else if token.is_word("END") {
            open_cases = open_cases.saturating_sub(1);
        } else if open_cases == 0 && is_other_operator(token) {
            return false;
        }
    }
    true
}

/// Whether the token at `at` may name a column of a table, or begins a query.
fn may_read_table(terms: &[Token<'_>], at: usize) -> bool {
    let token = &terms[at];
    if !matches!(token.kind, Kind::Word | Kind::Quoted) {
        return false;
    }
    if is_any(token, &KEYWORDS)
        || is_any(token, &LOW_PRECEDENCE_WORDS)
        || is_any(token, &TRIGGER_ROWS)
    {
        return false;
    }
    let is_function =
        terms.get(at + 1).is_some_and(|next| next.is_sign("(")) && !token.is_word("SELECT");
    let is_input =
        qualifier_of(terms, at).is_some_and(|row| is_any(row, &["new", "old", "excluded"]));
    let is_type = at > 0 && terms[at - 1].is_word("AS");
    !(is_function || is_input || is_type)
}

/// Whether the token is a non-arithmetic operator, so that the value is not a sum.
fn is_other_operator(token: &Token<'_>) -> bool {
    if token.kind == Kind::Sign {
        !"+-*/%.(".contains(token.text)
    } else {
        is_any(token, &LOW_PRECEDENCE_WORDS)
    }
}

#[cfg(test)]
mod tests {
    use super::Formula::{Clock, Copy, Input, OldValue, Query, Sum};
    use crate::engine::db::sql::lexer::Tokens;
    use crate::engine::db::sql::statement::WriteStatement;

    fn step(sql: &str) -> WriteStatement<'_> {
        WriteStatement::parse(&Tokens::of(sql).collect::<Vec<_>>()).unwrap()
    }

    #[test]
    fn only_a_plain_addition_is_a_sum() {
        for (set, expected) in [
            ("n = n + new.n * 2 - 1", &[Sum][..]),
            ("\"N\" = t.n - CASE WHEN new.a > 0 THEN 1 END, m = old.m + 1", &[Sum, Input]),
            ("n = n - 1 WHERE n > 0", &[OldValue]),
            ("`n` = (`main`.`t`.`n` + ?), m = t.a * t.m + 1", &[Sum, OldValue]),
            (
                "n = (\"t\".\"n\" - ?), m = 1 + m, k = coalesce(k, 0) + :k RETURNING n",
                &[Sum, Sum, Sum],
            ),
            (
                "n = n + m, m = 1 - m, k = 2 * + k, j = ifnull(j, 7) + 1",
                &[OldValue, OldValue, OldValue, OldValue],
            ),
            (
                "n = n + n, m = max(m - 1, 0), k = k + 1 > 2, j = j * 2",
                &[OldValue, OldValue, OldValue, OldValue],
            ),
            ("n = n + (SELECT 1), m = (SELECT sum(a), 2 FROM u WHERE b)", &[OldValue, Query]),
            ("a = b IS DISTINCT FROM c, n = new.n, m = ?, k = 'k'", &[Input, Copy, Input, Input]),
            (
                "a = datetime('NOW'), b = CURRENT_TIMESTAMP, (c, d) = (d, 1)",
                &[Clock, Clock, Input, OldValue],
            ),
            ("a = unixepoch(?), b = unixepoch('2027-01-01') + 5", &[Clock, Clock]),
            ("a = datetime(), b = unixepoch(c), c = 'now'", &[Clock, Input, Input]),
        ] {
            let sql = format!("WITH w AS (SELECT 1) UPDATE OR IGNORE main.t SET {set}");
            let actual: Vec<_> =
                step(&sql).assignments().iter().map(super::Assignment::formula).collect();
            assert_eq!(actual, expected, "{set}");
        }
    }

    #[test]
    fn upserts_and_row_links_are_parsed() {
        let upsert =
            step("INSERT INTO t(a, n) VALUES(1, 1) ON CONFLICT DO UPDATE SET n = n + excluded.n");
        assert_eq!(upsert.assignments()[0].formula(), Sum);
        assert_eq!((upsert.columns().unwrap().concat(), upsert.replaces), ("an".to_owned(), false));
        for (filter, expected) in [
            ("id = new.a", "ida"),
            ("OLD.a == t.id AND b", "ida"),
            ("id = new.a AND b OR c", ""),
            ("id = new.a + 1", ""),
        ] {
            let sql = format!("UPDATE t SET n = 1 WHERE {filter}");
            let link = step(&sql).assignments()[0].link();
            let columns = link.map(|link| link.target_column + &link.trigger_column);
            assert_eq!(columns.unwrap_or_default(), expected);
        }
    }
}
