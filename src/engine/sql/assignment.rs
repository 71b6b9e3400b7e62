//! One `column = value` of a SET clause, and whether it only adds to the column.
//!
//! Additions commute, so an earlier write can be taken out of the sum while a later `SET n = n + 1`
//! stays. Any other use of the old value, such as `SET n = n * 2`, does not allow that.

use super::tokens::{is_any, name_of, top_level};
use crate::engine::sql::lexer::{Kind, Token};

/// Operators that bind less tightly than `+`.
const LOW_PRECEDENCE_WORDS: [&str; 12] = [
    "AND", "OR", "IS", "NOT", "IN", "LIKE", "GLOB", "REGEXP", "MATCH", "BETWEEN", "ISNULL",
    "NOTNULL",
];

/// One `column = value` of a SET clause.
pub(crate) struct Assignment<'s, 'e> {
    /// The column's name in lower case.
    pub(crate) column: String,
    pub(crate) value: &'s [Token<'e>],
    /// The clauses that follow the assignments, without RETURNING.
    pub(crate) filter: &'s [Token<'e>],
}

impl<'s, 'e> Assignment<'s, 'e> {
    /// Returns the other terms, if the value has the form `column + ...`, `column - ...` or
    /// `... + column`. The column may be wrapped in `coalesce(column, 0)`, and qualified with the
    /// lower-case name `table`.
    pub(crate) fn added_terms(&self, table: &str) -> Option<&'s [Token<'e>]> {
        let is_named = |token: &Token<'_>, name: &str| {
            token.kind != Kind::Text && name_of(token).is_some_and(|own| own == name)
        };
        let is_column = |term: &[Token<'_>]| match term {
            [column] => is_named(column, &self.column),
            [schema @ .., row, dot, column] => {
                let is_main =
                    |[name, dot]: &[Token<'_>; 2]| is_named(name, "main") && dot.is_sign(".");
                (schema.is_empty() || schema.as_array().is_some_and(is_main))
                    && is_named(row, table)
                    && dot.is_sign(".")
                    && is_named(column, &self.column)
            }
            _ => false,
        };
        let is_base = |term: &[Token<'_>]| match term {
            [name, _, column @ .., _, zero, _] if is_any(name, &["coalesce", "ifnull"]) => {
                zero.text == "0" && is_column(column)
            }
            column => is_column(column),
        };
        let value = without_parentheses(self.value);
        let terms = top_level(value).filter(|at| *at > 0).find_map(|at| {
            let (before, sign, after) = (&value[..at], &value[at], &value[at + 1..]);
            let is_binary = before[at - 1].kind != Kind::Sign || before[at - 1].is_sign(")");
            match sign.text {
                "+" | "-" if is_base(before) => Some(after),
                "+" if is_binary && is_base(after) => Some(before),
                _ => None,
            }
        });
        terms.filter(|terms| is_arithmetic(terms))
    }
}

fn without_parentheses<'t, 'e>(mut value: &'t [Token<'e>]) -> &'t [Token<'e>] {
    while value.len() > 2 && value[0].is_sign("(") && top_level(value).count() == 1 {
        value = &value[1..value.len() - 1];
    }
    value
}

/// Whether the terms have no operator that would make the value something other than a sum.
fn is_arithmetic(terms: &[Token<'_>]) -> bool {
    let mut open_cases = 0_usize;
    top_level(terms).map(|at| &terms[at]).all(|token| {
        open_cases += usize::from(token.is_word("CASE"));
        open_cases = open_cases.saturating_sub(token.is_word("END").into());
        open_cases > 0
            || match token.kind {
                Kind::Sign => "+-*/%.(".contains(token.text),
                _ => !is_any(token, &LOW_PRECEDENCE_WORDS),
            }
    })
}

#[cfg(test)]
mod tests {
    use super::super::lexer::Tokens;
    use super::super::statement::WriteStatement;

    fn adds(value: &str) -> bool {
        let sql = format!("UPDATE t SET n = {value} WHERE id = 1");
        let statement = WriteStatement::parse(&Vec::from_iter(Tokens::of(&sql))).unwrap();
        statement.assignments()[0].added_terms("t").is_some()
    }

    #[test]
    fn only_a_sum_with_the_column_is_an_addition() {
        for value in
            ["n + 1", "(t.n - a * 2 + ?)", "2 * ? + \"N\"", "coalesce(n, 0) + 1", "main.t.n + 1"]
        {
            assert!(adds(value), "{value}");
        }
        for value in [
            "1 - n",
            "n * 2 + 1",
            "1 + n * 2",
            "n + 1 > 2",
            "u.n + 1",
            "2 * t.n + 1",
            "'n' + 1",
            "n",
        ] {
            assert!(!adds(value), "{value}");
        }
    }
}
