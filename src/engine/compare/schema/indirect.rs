//! Finds the columns that a statement reads through generated columns and views.
//!
//! A trigger that reads `new.amount`, where `amount AS (qty * price)`, depends on `qty` and `price`
//! although it names neither. The result may include names that are not columns, such as types and
//! functions, so callers only look up the columns that they know.

use std::collections::BTreeSet;

use super::{FileSchema, name_of, top_level};
use crate::engine::db::dump::literal::quote_name;
use crate::engine::db::lexer::{Token, non_blank};

impl FileSchema {
    /// Returns the names in the definitions of those `names` that are views or generated columns of
    /// `table`, and so on recursively. All names are quoted and in lower case.
    pub(crate) fn indirect_reads(
        &self,
        table: &str,
        names: impl IntoIterator<Item = String>,
    ) -> BTreeSet<String> {
        let generated = self.columns(table, "hidden > 1").unwrap_or_default();
        let table_sql = self.find("table", table).filter(|_| !generated.is_empty());
        let table_tokens: Vec<_> = table_sql.iter().flat_map(|own| non_blank(&own.sql)).collect();
        let views = self.objects.iter().filter(|object| object.kind == "view");
        let views: Vec<_> = views.map(|view| (quote_name(&view.owner), &view.sql)).collect();

        let (mut found, mut pending) = (BTreeSet::new(), Vec::from_iter(names));
        while let Some(name) = pending.pop() {
            let mut tokens = Vec::new();
            if generated.iter().any(|column| column.eq_ignore_ascii_case(&name)) {
                tokens.extend_from_slice(column_definition(&table_tokens, &name));
            }
            for (_, sql) in views.iter().filter(|(view, _)| *view == name) {
                tokens.extend(without_plain_outputs(&Vec::from_iter(non_blank(sql))));
            }
            let read = tokens.iter().filter_map(name_of).map(|name| quote_name(&name));
            pending.extend(read.filter(|name| found.insert(name.clone())));
        }
        found
    }
}

/// Returns the tokens of a CREATE VIEW statement, without the columns that it merely passes on
/// under their own names. A statement that reads one of those names it itself.
fn without_plain_outputs<'e>(view: &[Token<'e>]) -> Vec<Token<'e>> {
    // With these, an output column can decide which rows the view has, or in which order.
    const USES_OUTPUTS: [&str; 6] = ["DISTINCT", "UNION", "EXCEPT", "INTERSECT", "GROUP", "ORDER"];
    let find = |word: &str| top_level(view).find(|at| view[*at].is_word(word));
    let (Some(select), Some(from)) = (find("SELECT"), find("FROM")) else { return view.to_vec() };
    let outputs = view.get(select + 1..from).unwrap_or_default();
    let has_parenthesis = view[..from].iter().any(|token| token.is_sign("("));
    // `x IN view` reads a single output without naming it.
    let is_single = !outputs.iter().any(|token| token.is_sign(","));
    if has_parenthesis || is_single || USES_OUTPUTS.iter().any(|word| find(word).is_some()) {
        return view.to_vec();
    }
    let is_plain = |output: &[Token<'_>]| match output {
        [_, dot, _] => dot.is_sign("."),
        _ => output.len() == 1,
    };
    let computed = outputs.split(|token| token.is_sign(",")).filter(|output| !is_plain(output));
    computed.flatten().chain(&view[from..]).copied().collect()
}

/// Returns what follows the name of a quoted column in a CREATE TABLE statement, up to the next
/// column.
fn column_definition<'t, 'e>(tokens: &'t [Token<'e>], column: &str) -> &'t [Token<'e>] {
    let list = tokens.iter().position(|token| token.is_sign("(")).map_or(0, |at| at + 1);
    let mut depth = 0_usize;
    let mut definitions = tokens[list..].split(|token| {
        depth += usize::from(token.is_sign("("));
        depth = depth.saturating_sub(token.is_sign(")").into());
        depth == 0 && token.is_sign(",")
    });
    let definition = definitions.find_map(|definition| {
        let (name, rest) = definition.split_first()?;
        (quote_name(&name_of(name)?) == column).then_some(rest)
    });
    definition.unwrap_or_default()
}
