//! Helpers that find names, keywords and parentheses in the tokens of a statement.

use crate::engine::sql::lexer::{Kind, Token};

/// The positions of the tokens that are not inside parentheses.
pub(crate) fn top_level(tokens: &[Token<'_>]) -> impl Iterator<Item = usize> {
    let mut depth = 0_usize;
    (0..tokens.len()).filter(move |at| {
        let is_outer = depth == 0;
        depth += usize::from(tokens[*at].is_sign("("));
        depth = depth.saturating_sub(tokens[*at].is_sign(")").into());
        is_outer
    })
}

/// Splits a list at the commas that are not inside parentheses.
pub(crate) fn split_list<'t, 'e>(list: &'t [Token<'e>]) -> Vec<&'t [Token<'e>]> {
    let mut from = 0;
    let ends = top_level(list).filter(|at| list[*at].is_sign(",")).chain([list.len()]);
    ends.map(|to| &list[std::mem::replace(&mut from, to + 1)..to]).collect()
}

/// The `row` of `row.column`, where `at` is the position of the column.
pub(crate) fn qualifier_of<'t, 'e>(tokens: &'t [Token<'e>], at: usize) -> Option<&'t Token<'e>> {
    match &tokens[..at] {
        [.., row, dot] if dot.is_sign(".") => Some(row),
        _ => None,
    }
}

pub(crate) fn is_any(token: &Token<'_>, words: &[&str]) -> bool {
    words.iter().any(|word| token.is_word(word))
}

/// The unquoted name of a token, in lower case.
pub(crate) fn name_of(token: &Token<'_>) -> Option<String> {
    token.unquoted().map(|name| name.to_ascii_lowercase())
}

/// All tokens except whitespace and comments.
pub(crate) fn words<'e>(tokens: &[Token<'e>]) -> impl Iterator<Item = Token<'e>> {
    tokens.iter().copied().filter(|token| token.kind != Kind::Blank)
}
