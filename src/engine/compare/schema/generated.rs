//! Finds the columns from which a generated column is computed.
//!
//! A statement that reads `amount`, where `amount AS (qty * price)`, depends on `qty` and `price`
//! although it names neither.

use std::collections::BTreeSet;

use rusqlite::Result;

use super::{FileSchema, SchemaObject};
use crate::engine::sql::lexer::{Token, non_blank};
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::tokens::name_of;

impl FileSchema {
    /// Returns each generated column of a table, with the names in its definition and in those of
    /// the generated columns that it reads. All are quoted and in lower case, and the names include
    /// types and functions.
    pub(crate) fn generated_columns(
        &self,
        table: &SchemaObject,
    ) -> Result<Vec<(String, BTreeSet<String>)>> {
        let mut generated = self.columns(&table.name, "hidden > 1")?;
        generated.iter_mut().for_each(|column| column.make_ascii_lowercase());
        let tokens: Vec<_> = non_blank(&table.sql).collect();
        let inputs = |column: &String| {
            let (mut found, mut pending) = (BTreeSet::new(), vec![column.clone()]);
            while let Some(name) = pending.pop() {
                let names = column_definition(&tokens, &name).iter().filter_map(name_of);
                let new =
                    names.map(|name| quote_name(&name)).filter(|name| found.insert(name.clone()));
                pending.extend(new.filter(|name| generated.contains(name)));
            }
            (column.clone(), found)
        };
        Ok(generated.iter().map(inputs).collect())
    }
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
