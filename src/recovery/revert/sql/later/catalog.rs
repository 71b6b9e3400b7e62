//! What the schema adds to the effects of a later statement: views, triggers, foreign keys and
//! unique indexes.
//!
//! A statement ran under the schema just after the mistake, under the live schema, or under one in
//! between. The catalog is the union of the first two, and `later` refuses the statements that have
//! created any other.

use std::collections::{BTreeMap, BTreeSet};

use super::super::mirrors::is_mirror;
use super::mentions::Mentions;
use crate::engine::compare::schema::{FileSchema, ForeignKey, KeyPart, Trigger};
use crate::engine::compare::{Change, Comparison, DiffError};
use crate::engine::sql::lexer::{Token, non_blank};
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::tokens::split_list;
use crate::engine::sql::virtual_module::RowStorage;

/// All names are in lower case.
pub(super) struct Catalog<'p> {
    pub(super) live: &'p FileSchema,
    pub(super) triggers: Vec<Trigger<'p>>,
    /// Each foreign key with its child table. `to` is never empty.
    pub(super) foreign_keys: Vec<(String, ForeignKey)>,
    /// What each view and virtual table reads.
    definitions: BTreeMap<String, Mentions>,
    /// The tables and views through which a statement can reach anything that the mistake changed.
    pub(super) related: BTreeSet<String>,
    /// The related tables.
    pub(super) tables: BTreeMap<String, TableFacts>,
    /// The views, and the indexes without rows of their own, that differ between the states before
    /// and after the mistake, and the tables whose definitions differ by more than whole columns.
    pub(super) redefined: BTreeSet<String>,
    /// The tables and views whose triggers the mistake changed.
    pub(super) with_other_triggers: BTreeSet<String>,
    /// The tables whose unique indexes the mistake changed.
    pub(super) with_other_keys: BTreeSet<String>,
    /// The full-text indexes that the script rebuilds, so that writes to them do not matter.
    pub(super) mirrors: BTreeSet<String>,
}

#[derive(Default)]
pub(super) struct TableFacts {
    /// For each version of the table, its stored columns in order.
    pub(super) layouts: Vec<Vec<String>>,
    /// The declared type of each stored column, in upper case.
    pub(super) types: BTreeMap<String, String>,
    /// The primary key, or the row id.
    pub(super) key: Vec<String>,
    /// Whether the key is the row id, which SQLite chooses for a new row.
    pub(super) is_numbered: bool,
    pub(super) unique: Vec<Vec<KeyPart>>,
    /// Whether a unique index has a WHERE clause, so that any column may decide about a collision.
    pub(super) has_partial_key: bool,
    pub(super) has_collation: bool,
    /// Whether a constraint has an ON CONFLICT clause.
    pub(super) resolves_conflicts: bool,
}

impl<'p> Catalog<'p> {
    /// `preview` compares the state after the mistake with the state before it.
    pub(super) fn new(preview: &'p Comparison, live: &'p FileSchema) -> Result<Self, DiffError> {
        let (wrong, old) = (&preview.old, &preview.new);
        let mut catalog = Self {
            live,
            triggers: wrong.triggers().collect(),
            foreign_keys: Vec::new(),
            definitions: BTreeMap::new(),
            related: BTreeSet::new(),
            tables: BTreeMap::new(),
            redefined: BTreeSet::new(),
            with_other_triggers: BTreeSet::new(),
            with_other_keys: BTreeSet::new(),
            mirrors: BTreeSet::new(),
        };
        catalog.add_differences(preview)?;
        let mut readers: Vec<(&String, BTreeSet<String>)> = Vec::new();
        let is_newer = |kind, name, sql| wrong.find(kind, name).is_none_or(|then| then.sql != sql);
        let newer = live.objects.iter().filter(|now| is_newer(&now.kind, &now.name, &*now.sql));
        catalog.triggers.extend(newer.clone().filter_map(Trigger::parse));
        for (schema, object) in
            wrong.objects.iter().map(|then| (wrong, then)).chain(newer.map(|now| (live, now)))
        {
            if object.kind == "view" || object.kind == "trigger" || object.module.is_some() {
                let mut mentions = Mentions { has_query: true, ..Mentions::default() };
                mentions.add(&Vec::from_iter(non_blank(&object.sql)));
                mentions.has_wildcard |= object.module.is_some();
                readers.push((&object.owner, mentions.names.clone()));
                if object.kind != "trigger" {
                    catalog.definitions.entry(object.owner.clone()).or_default().merge(&mentions);
                }
                catalog
                    .mirrors
                    .extend(is_mirror(object, &[old, wrong, live]).then(|| object.owner.clone()));
            } else if object.kind == "table" && object.has_word("references") {
                catalog.add_foreign_keys(schema, &object.owner)?;
            }
        }
        // The actions of a dropped table's foreign keys would have applied to its rows.
        for table in preview.tables().filter(|table| table.change() == Change::Added) {
            catalog.add_foreign_keys(old, &table.name.to_ascii_lowercase())?;
        }
        let parents = catalog.foreign_keys.iter();
        readers.extend(parents.map(|(child, link)| (&link.parent, [child.clone()].into())));
        let related = &mut catalog.related;
        while let reached =
            Vec::from_iter(readers.extract_if(.., |(_, names)| !names.is_disjoint(related)))
            && !reached.is_empty()
        {
            related.extend(reached.into_iter().map(|(name, _)| name.clone()));
        }
        for name in &catalog.related {
            for schema in [live, wrong, old] {
                if schema
                    .find("table", name)
                    .is_some_and(|table| table.storage() == RowStorage::Internal)
                {
                    catalog.tables.entry(name.clone()).or_default().add(schema, name)?;
                }
            }
        }
        Ok(catalog)
    }

    fn add_differences(&mut self, preview: &Comparison) -> Result<(), DiffError> {
        for difference in &preview.differences {
            for object in preview.sides(&difference.kind, &difference.name).into_iter().flatten() {
                let owner = object.owner.clone();
                if object.kind == "trigger" {
                    self.with_other_triggers.insert(owner.clone());
                } else if object.kind != "index" && object.storage() != RowStorage::Internal {
                    self.redefined.insert(owner.clone());
                } else if object.kind == "index" && difference.change() != Change::Changed {
                    if !object.has_word("unique") {
                        continue;
                    }
                    self.with_other_keys.insert(owner.clone());
                } else if difference.change() == Change::Redefined
                    && has_other_rules(preview, &owner)?
                {
                    self.redefined.insert(owner.clone());
                }
                self.related.insert(owner);
            }
        }
        Ok(())
    }

    fn add_foreign_keys(&mut self, schema: &FileSchema, child: &str) -> Result<(), DiffError> {
        for mut link in schema.foreign_keys(child)? {
            link.parent.make_ascii_lowercase();
            link.to = schema.key_of(&link)?.unwrap_or_default();
            self.foreign_keys.extend((!link.to.is_empty()).then(|| (child.to_owned(), link)));
        }
        Ok(())
    }

    /// Adds what the mentioned views and virtual tables read.
    pub(super) fn expand(&self, mentions: &Mentions) -> Mentions {
        let (mut all, mut pending) = (mentions.clone(), Vec::from_iter(&mentions.names));
        while let Some(name) = pending.pop() {
            if let Some(definition) = self.definitions.get(name) {
                pending.extend(definition.names.iter().filter(|name| !all.names.contains(*name)));
                all.merge(definition);
            }
        }
        all
    }
}

/// Whether the mistake has changed more in a table's definition than which columns it has, such as
/// a type, a default or a constraint.
fn has_other_rules(preview: &Comparison, table: &str) -> Result<bool, DiffError> {
    let mut sides = Vec::new();
    for (schema, object) in
        [&preview.old, &preview.new].into_iter().zip(preview.sides("table", table))
    {
        let tokens = Vec::from_iter(non_blank(object.map_or("", |object| &object.sql)));
        let start = tokens.iter().position(|token| token.is_sign("(")).map_or(0, |at| at + 1);
        let end = tokens.iter().rposition(|token| token.is_sign(")")).unwrap_or(start);
        let text =
            |part: &[Token<'_>]| Vec::from_iter(part.iter().map(|token| token.text)).join(" ");
        let parts = BTreeSet::from_iter(split_list(&tokens[start..end]).into_iter().map(text));
        sides.push([parts, BTreeSet::from_iter(schema.columns(table, "1")?)]);
    }
    let count = |at: usize| sides[0][at].symmetric_difference(&sides[1][at]).count();
    Ok(count(0) != count(1))
}

impl TableFacts {
    fn add(&mut self, schema: &FileSchema, name: &str) -> Result<(), DiffError> {
        let (Some(object), Some(table)) = (schema.find("table", name), schema.table(name)?) else {
            return Ok(());
        };
        let sql = "SELECT lower(name), upper(type), pk FROM pragma_table_info(?1, 'main')";
        let mut statement = schema.connection.prepare(sql)?;
        let columns = statement.query_map([name], |row| row.try_into())?;
        let columns: Vec<(String, String, bool)> = columns.collect::<Result<_, _>>()?;
        if self.layouts.is_empty() {
            self.key =
                columns.iter().filter(|column| column.2).map(|column| column.0.clone()).collect();
            self.is_numbered = table.is_numbered || self.key.is_empty();
            if self.key.is_empty() {
                self.key.push(match &table.key[..] {
                    [id] => id.column.trim_matches('"').to_ascii_lowercase(),
                    _ => "rowid".to_owned(),
                });
            }
            let id = KeyPart::plain(&quote_name(&self.key[0]));
            self.unique.extend(self.is_numbered.then(|| vec![id]));
            self.types.insert("rowid".to_owned(), "INTEGER".to_owned());
        }
        self.layouts.push(columns.iter().map(|column| column.0.clone()).collect());
        self.types.extend(columns.into_iter().map(|(name, declared, _)| (name, declared)));
        for key in schema.unique_keys(name)? {
            if !self.unique.contains(&key) {
                self.unique.push(key);
            }
        }
        self.has_partial_key |= schema.objects.iter().any(|index| {
            (&*index.kind, &*index.owner) == ("index", name)
                && index.has_word("unique")
                && index.has_word("where")
        });
        self.has_collation |= object.has_word("collate");
        self.resolves_conflicts |= table.resolves_conflicts;
        Ok(())
    }

    /// Returns the name of a column, or of the key if `name` is another name for it.
    pub(super) fn canonical<'n>(&'n self, name: &'n str) -> &'n str {
        let is_declared = self.layouts.iter().flatten().any(|column| column == name);
        let is_alias = ["rowid", "oid", "_rowid_", "docid"].contains(&name) && !is_declared;
        if is_alias && self.is_numbered { &self.key[0] } else { name }
    }
}
