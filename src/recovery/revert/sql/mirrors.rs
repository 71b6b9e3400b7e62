//! Tells the full-text indexes that can be rebuilt from those that cannot.
//!
//! An index with `content=` is a *mirror* if triggers copy every row of that table into it
//! unmodified.

use std::collections::BTreeSet;

use crate::engine::compare::Comparison;
use crate::engine::compare::schema::{FileSchema, SchemaObject, Trigger};
use crate::engine::sql::lexer::non_blank;
use crate::engine::sql::statement::{WriteStatement, WriteVerb};
use crate::engine::sql::virtual_module::RowStorage;

/// Returns the lower-case names of the indexes with `content=` that must be copied.
pub(super) fn unmirrored(comparison: &Comparison) -> BTreeSet<String> {
    let schemas = [&comparison.old, &comparison.new];
    let objects = schemas.iter().flat_map(|schema| &schema.objects);
    let external = objects.filter(|object| matches!(object.storage(), RowStorage::External(_)));
    external.filter(|index| !is_mirror(index, &schemas)).map(|index| index.owner.clone()).collect()
}

/// Whether triggers copy every row of the `content` table into the index unmodified.
pub(super) fn is_mirror(index: &SchemaObject, schemas: &[&FileSchema]) -> bool {
    let RowStorage::External(content) = index.storage() else { return false };
    let feeders = schemas.iter().flat_map(|schema| schema.triggers_writing_to(&index.owner));
    let (inserting, others): (Vec<_>, Vec<_>) =
        feeders.partition(|trigger| trigger.event == WriteVerb::Insert);
    let copies = |trigger: &Trigger<'_>| {
        trigger.object.owner.eq_ignore_ascii_case(&content)
            && trigger.condition.is_empty()
            && trigger.steps_to(&index.owner).all(WriteStatement::is_plain)
    };
    // A conditional trigger must replace an entry, and not just remove it as for a soft delete.
    let keeps_rows = |trigger: &Trigger<'_>| {
        trigger.condition.is_empty() || trigger.steps_to(&index.owner).count() > 1
    };
    !inserting.is_empty() && inserting.iter().all(copies) && others.iter().all(keeps_rows)
}

/// Returns the tables whose row ids triggers copy into an index that is not rebuilt.
pub(super) fn linked_by_rowid(comparison: &Comparison) -> BTreeSet<String> {
    let schemas = [&comparison.old, &comparison.new];
    let is_linked = |trigger: &Trigger<'_>| {
        let index =
            |name: &str| comparison.new.find("table", name).filter(|own| own.module.is_some());
        let tokens = Vec::from_iter(non_blank(&trigger.object.sql));
        tokens.windows(2).any(|pair| pair[0].is_sign(".") && pair[1].is_word("rowid"))
            && trigger
                .steps
                .iter()
                .any(|step| index(&step.target).is_some_and(|own| !is_mirror(own, &schemas)))
    };
    comparison
        .new
        .triggers()
        .filter(is_linked)
        .map(|trigger| trigger.object.owner.clone())
        .collect()
}
