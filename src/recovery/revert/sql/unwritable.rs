//! Finds the tables of an application's file that only the application can write, because they need
//! its collations, functions or modules. Their rows stay, and count as conflicts.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::error::{RevertConflict, RevertError};
use super::script::RevertScript;
use super::table::ChangedTable;
use crate::engine::check::load;
use crate::engine::compare::schema::{FileSchema, SchemaObject, quoted_names};
use crate::engine::compare::{Change, DiffError};
use crate::engine::run::fault;
use crate::engine::sql::lexer::non_blank;
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::tokens::name_of;
use crate::engine::sql::virtual_module::RowStorage;

/// For each lower-case table name that was examined, why it must not be written. The search for
/// remedies rehearses a plan several times, and an examination may read the whole table.
#[derive(Default)]
pub(super) struct TableObstacles(RefCell<BTreeMap<String, Option<String>>>);

impl TableObstacles {
    /// Returns the changed tables whose rows must stay, each with the reason. Fails if the script
    /// would have to create such a table or an index of it, or to change its ids.
    pub(super) fn unwritable_tables(
        &self,
        script: &RevertScript<'_>,
    ) -> Result<BTreeMap<String, String>, RevertError> {
        let mut written = Vec::from_iter(script.new_ids.tables().map(|name| (name, true)));
        for difference in &script.preview.differences {
            let Some((_, object)) = script.resulting(&difference.kind, &difference.name) else {
                continue;
            };
            if ["table", "index"].contains(&&*object.kind) {
                let is_whole = difference.change() != Change::Changed || difference.rows.is_none();
                written.push((&object.owner, is_whole));
            }
        }
        let (mut tables, mut refused) = (BTreeMap::new(), Vec::new());
        for (name, is_whole) in written {
            let Some(why) = self.find(name, [script.old, script.live])? else { continue };
            let conflict = RevertConflict::for_object(name, why.clone());
            refused.extend((is_whole && !refused.contains(&conflict)).then_some(conflict));
            tables.insert(name.to_owned(), why);
        }
        if refused.is_empty() { Ok(tables) } else { Err(RevertError::for_objects(refused)) }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.borrow().get(name).is_some_and(Option::is_some)
    }

    fn find(&self, name: &str, schemas: [&FileSchema; 2]) -> Result<Option<String>, DiffError> {
        if let Some(known) = self.0.borrow().get(name) {
            return Ok(known.clone());
        }
        let mut found = schemas.into_iter().map(|schema| obstacle(schema, name));
        let found = found.find_map(Result::transpose).transpose()?;
        self.0.borrow_mut().insert(name.to_owned(), found.clone());
        Ok(found)
    }
}

fn obstacle(schema: &FileSchema, name: &str) -> Result<Option<String>, DiffError> {
    let Some(table) = schema.find("table", name) else { return Ok(None) };
    let is_fed = |index: &&SchemaObject| {
        index.module.is_some()
            && (index.owner == name || schema.sources_of(&index.owner).contains(name))
    };
    let mut indexes = schema.objects.iter().filter(is_fed);
    if let Some(why) = indexes.find_map(|index| missing_module(schema, index)) {
        return Ok(Some(why));
    }
    if table.module.is_some() {
        return Ok(None);
    }
    Ok(load::obstacle_to_writing(&schema.connection, (&table.name, &table.sql))?)
}

fn missing_module(schema: &FileSchema, index: &SchemaObject) -> Option<String> {
    let why = |cause: &str| format!("only its application can write to {} ({cause})", index.name);
    if index.storage() == RowStorage::Unknown {
        return Some(why("its module is not built in"));
    }
    // Only a search loads the tokenizer.
    let search =
        format!("SELECT EXISTS(SELECT 1 FROM {0} WHERE {0} MATCH 'a')", quote_name(&index.name));
    let searched = index.uses_module("fts").then(|| schema.number(&search))?;
    searched.err().map(|error| why(&fault::message(&error)))
}

/// Returns the positions of the columns whose case an index ignores. Many applications extend that
/// beyond ASCII, which the file shows only if it happens to have the right letters.
pub(super) fn folded_columns(
    script: &RevertScript<'_>,
    table: &ChangedTable<'_>,
) -> rusqlite::Result<Vec<usize>> {
    let sql =
        "SELECT x.name FROM pragma_index_list(?1, 'main') i, pragma_index_xinfo(i.name, 'main') x
               WHERE x.name NOTNULL AND upper(x.coll) = 'NOCASE'";
    let mut names = Vec::new();
    for schema in [script.old, script.live] {
        names.extend(quoted_names(&schema.connection, sql, &table.name)?);
        let folds = |object: &&SchemaObject| {
            object.kind == "index"
                && object.owner == table.lower
                && ["lower", "upper", "like"].iter().any(|word| object.has_word(word))
        };
        let tokens = schema.objects.iter().filter(folds).flat_map(|index| non_blank(&index.sql));
        names.extend(tokens.filter_map(|token| name_of(&token)).map(|name| quote_name(&name)));
    }
    let is_named =
        |at: &usize| names.iter().any(|name| name.eq_ignore_ascii_case(&table.columns[*at].name));
    Ok((0..table.columns.len()).filter(is_named).collect())
}
