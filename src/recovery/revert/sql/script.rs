//! The schemas from which a script is generated, and the checks that its parts share.

use std::io::{self, Write};

use super::new_ids::NewIds;
use super::verdict::Reason;
use crate::engine::compare::Comparison;
use crate::engine::compare::schema::{FileSchema, SchemaObject};
use crate::engine::export::dump::literal::literal_of;

/// Generates the script of a plan for a given live database.
pub(super) struct RevertScript<'p> {
    /// The difference from the wrong state (its `old` side) to the old state (its `new` side).
    pub(super) preview: &'p Comparison,
    pub(super) old: &'p FileSchema,
    pub(super) wrong: &'p FileSchema,
    pub(super) live: &'p FileSchema,
    pub(super) new_ids: &'p NewIds,
}

/// Aborts the script with `message` if the SQL condition `test` holds.
pub(super) fn refuse_if(test: &str, message: &str, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "INSERT INTO quorlite_refusals SELECT {} WHERE {test};", literal_of(message))
}

/// Records a conflict for each staged row `s` of table `number` that the FROM clause `rows` selects.
pub(super) fn blame(
    number: usize,
    reason: Reason,
    rows: &str,
    out: &mut dyn Write,
) -> io::Result<()> {
    blame_reference((number, reason), (0, "NULL"), rows, out)
}

/// Like [`blame`], and also records the position of a foreign key and an expression for its value.
pub(super) fn blame_reference(
    (number, reason): (usize, Reason),
    (reference, value): (usize, &str),
    rows: &str,
    out: &mut dyn Write,
) -> io::Result<()> {
    let reason = reason.code();
    writeln!(
        out,
        "INSERT INTO quorlite_conflicts SELECT DISTINCT {number},s.slot,{reason},{reference},{value} FROM {rows};"
    )
}

impl<'p> RevertScript<'p> {
    /// Returns an object as it exists after the script, and the schema that it comes from.
    pub(super) fn resulting(
        &self,
        kind: &str,
        name: &str,
    ) -> Option<(&'p FileSchema, &'p SchemaObject)> {
        let schema = if self.preview.replaces(kind, name) { self.old } else { self.live };
        Some((schema, schema.find(kind, name)?))
    }

    /// Returns all objects that exist after the script, each with the schema that it comes from.
    pub(super) fn result(
        &self,
    ) -> impl Iterator<Item = (&'p FileSchema, &'p SchemaObject)> + use<'p> {
        let Self { preview, old, live, .. } = *self;
        let is_replaced =
            move |object: &&SchemaObject| preview.replaces(&object.kind, &object.name);
        let back = old.objects.iter().filter(is_replaced).map(move |object| (old, object));
        back.chain(
            live.objects
                .iter()
                .filter(move |object| !is_replaced(object))
                .map(move |object| (live, object)),
        )
    }

    /// Returns the table or view with this name as it exists after the script.
    pub(super) fn relation(&self, name: &str) -> Option<(&'p FileSchema, &'p SchemaObject)> {
        self.resulting("table", name).or_else(|| self.resulting("view", name))
    }
}
