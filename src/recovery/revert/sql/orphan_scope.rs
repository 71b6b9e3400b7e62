//! Limits the foreign key check of a revert to the rows that can lose their parent, so that no
//! table is scanned.
//!
//! Those rows are the children that the revert writes, and the children of the parents that it
//! removes. The module `guards`, which writes that check, adds the resulting filters to its
//! queries. It checks the whole table if no filter can be built.
//!
//! `preview` is the difference that the revert applies. Its `old` side (also called `seen`) is the
//! state after the reverted entry, and its `new` side (`wanted`) is the state before it.

use rusqlite::types::ValueRef;

use crate::engine::compare::changed_rows::RowFilter;
use crate::engine::compare::schema::{FileSchema, ForeignKey, TableInfo};
use crate::engine::compare::{Comparison, Counts, DiffError, rows};
use crate::engine::db::dump::literal::{literal_of, quote_name};

/// The size limit for a list of keys, which the script contains twice for each foreign key. In a
/// prepared SQLite statement, a list of this size takes about 1 MB.
const LIST_BYTES_MAX: usize = 16 << 10;

/// The affinities between which a comparison converts (SQLite: datatype3.html, section 3.1).
#[derive(PartialEq, Eq)]
enum AffinityClass {
    Number,
    Text,
    Blob,
}

/// Returns filters that together select the rows of `child` that may lose their parent, or `None`
/// if any row may.
pub(super) fn find(
    preview: &Comparison,
    live: &FileSchema,
    child: &str,
    link: &ForeignKey,
) -> Result<Option<Vec<RowFilter>>, DiffError> {
    // A filter can be built only if it is known which rows of the table the entry may have changed,
    // and if the table's definition has not changed since.
    let is_stable = |table: &str| {
        let [then, now] = [&preview.old, live]
            .map(|schema| schema.find("table", table).map(|object| &object.sql));
        preview.old.changed.get(table).is_some() && then == now
    };
    if !is_stable(child) || !is_stable(&link.parent) {
        return Ok(None);
    }
    let both = [written_children(preview, child)?, children_of_removed(preview, child, link)?];
    Ok(both.into_iter().collect())
}

/// Counts the rows of a table that differ in `columns` between the two states. Returns `None`
/// unless both states store all of them, that is, if a column is generated or missing.
pub(super) fn count_stored(
    preview: &Comparison,
    table: &str,
    columns: &[String],
) -> Result<Option<Counts>, DiffError> {
    let (Some(mut old), Some(new)) = preview.pair(table)? else { return Ok(None) };
    if !columns.iter().all(|column| old.has(column) && new.has(column)) {
        return Ok(None);
    }
    old.columns = columns.to_vec();
    rows::count(Some(&old), Some(&new)).map(Some)
}

/// Returns a filter for the rows of `child` that the revert inserts or updates, or `None` if they
/// cannot be listed.
fn written_children(preview: &Comparison, child: &str) -> Result<Option<RowFilter>, DiffError> {
    let counts = preview.counts(child);
    if counts.added.rows + counts.changed.rows == 0 {
        return Ok(Some(RowFilter::default()));
    }
    let (Some(seen), Some(wanted)) = preview.pair(child)? else { return Ok(None) };
    if seen.key.is_empty() || wanted.key.is_empty() {
        return Ok(None);
    }
    let key: Vec<_> =
        wanted.key.iter().map(|part| (part.column.clone(), part.collate.clone())).collect();
    let names: Vec<_> = key.iter().map(|(name, _)| name.clone()).collect();
    Ok(differing_values(&wanted, &seen, &names)?.map(|rows| RowFilter::new(&key, &rows)))
}

/// Returns a filter for the rows of `child` whose parent the revert removes, or `None` if they
/// cannot be listed.
fn children_of_removed(
    preview: &Comparison,
    child: &str,
    link: &ForeignKey,
) -> Result<Option<RowFilter>, DiffError> {
    let Some(to) = preview.old.key_of(link)? else { return Ok(None) };
    let Some(counts) = count_stored(preview, &link.parent, &to)? else { return Ok(None) };
    if counts.removed.rows + counts.changed.rows == 0 {
        return Ok(Some(RowFilter::default()));
    }
    let (Some(mut seen), Some(wanted)) = preview.pair(&link.parent)? else { return Ok(None) };
    // A parent that was changed again since the entry is merged with its live version, and may then
    // lose values that only the live database has. The same applies to a row that counts as removed
    // and added because the bytes of its key differ.
    let is_in_key =
        |column: &String| seen.key.iter().any(|part| part.column.eq_ignore_ascii_case(column));
    if counts.changed.rows > 0 || counts.added.rows > 0 && !to.iter().all(is_in_key) {
        return Ok(None);
    }
    let mut columns = Vec::new();
    for (from, to) in link.from.iter().zip(&to) {
        // The parent's affinity and collation decide (SQLite: foreignkeys.html).
        let (affinity, collation) = comparison_of(&preview.old, &link.parent, to)?;
        let (child_affinity, child_collation) = comparison_of(&preview.old, child, from)?;
        if child_affinity != affinity {
            return Ok(None);
        }
        let collate = if child_collation == collation {
            String::new()
        } else {
            format!(" COLLATE {collation}")
        };
        columns.push((from.clone(), collate));
    }
    seen.columns.clear();
    Ok(differing_values(&seen, &wanted, &to)?.map(|rows| RowFilter::new(&columns, &rows)))
}

/// Returns the values of `list` as literals for each row of `table` that is missing or different in
/// `other`, or `None` if there are too many.
fn differing_values(
    table: &TableInfo<'_>,
    other: &TableInfo<'_>,
    list: &[String],
) -> Result<Option<Vec<String>>, DiffError> {
    let (mut literals, mut bytes) = (Vec::new(), 0);
    rows::visit(table, Some(other), list, |values, _| {
        if bytes <= LIST_BYTES_MAX && !values.contains(&ValueRef::Null) {
            let row = values.into_iter().map(literal_of).collect::<Vec<_>>().join(",");
            bytes += row.len();
            literals.push(row);
        }
        Ok(())
    })?;
    Ok((bytes <= LIST_BYTES_MAX).then_some(literals))
}

/// Returns the affinity and the quoted collation of a quoted column.
fn comparison_of(
    schema: &FileSchema,
    table: &str,
    column: &str,
) -> rusqlite::Result<(AffinityClass, String)> {
    let sql = format!("SELECT {column} FROM main.{}", quote_name(table));
    let select = schema.connection.prepare(&sql)?;
    let (declared, collation) =
        select.column_metadata(0)?.map_or((None, None), |meta| (meta.3, meta.4));
    let declared = declared.unwrap_or_default().to_string_lossy().to_ascii_uppercase();
    let sql = "SELECT 1 FROM pragma_table_list(?1) WHERE schema = 'main' AND strict";
    let affinity = match declared.as_str() {
        name if name.contains("INT") => AffinityClass::Number,
        name if ["CHAR", "CLOB", "TEXT"].iter().any(|word| name.contains(word)) => {
            AffinityClass::Text
        }
        name if name.is_empty() || name.contains("BLOB") => AffinityClass::Blob,
        "ANY" if schema.connection.prepare(sql)?.exists([table])? => AffinityClass::Blob,
        _ => AffinityClass::Number,
    };
    Ok((affinity, quote_name(&collation.as_deref().unwrap_or(c"BINARY").to_string_lossy())))
}
