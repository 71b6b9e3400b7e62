//! Reads the rows of one changed table in the three states, as *slots*.
//!
//! A slot is a key whose row differs between the old and the wrong state, with that row's values in
//! both, and in the live database. A table without a primary key uses its row id as the key. Each
//! state is read through its own connection, one row at a time, so the memory does not depend on
//! the number of rows and the states may differ in their text encoding.
//!
//! All rows have the same layout: `columns`, and then the row id. Where a state lacks a column, its
//! rows have the column's default value.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use rusqlite::CachedStatement;
use rusqlite::types::ValueRef;

use crate::engine::compare::exact_text::ExactText;
use crate::engine::compare::rows::{self, is_identical};
use crate::engine::compare::schema::{FileSchema, KeyPart, TableInfo};
use crate::engine::compare::{Change, Comparison, DiffError, Difference, Purpose};
use crate::engine::export::dump::literal::literal_of;
use crate::engine::sql::lexer::{Kind, Tokens};
use crate::engine::sql::schema_sql::quote_name;

pub(super) type Values<'r> = &'r [ValueRef<'r>];

/// The versions of one row. `None` where the state has no row with the key.
pub(super) struct Slot<'r> {
    pub(super) old: Option<Values<'r>>,
    pub(super) wrong: Option<Values<'r>>,
    /// In a revert, followed by whether a column that the old state lacks has another value than
    /// its default.
    pub(super) present: Option<Values<'r>>,
}

type Visitor<'v> = &'v mut dyn FnMut(&Slot<'_>) -> Result<(), DiffError>;

pub(super) struct Column {
    /// Quoted.
    pub(super) name: String,
    /// Whether the old, the wrong and the live state have the column.
    pub(super) is_in: [bool; 3],
    /// The column's bit in a set of columns, or 0 if no slot differs in it. All columns from the
    /// 64th changed one on share a bit.
    pub(super) bit: u64,
}

/// The table in one state.
struct Side<'p> {
    info: TableInfo<'p>,
    /// The query for all rows.
    select: String,
}

/// The query for the row with a key in one state.
type Lookup<'p> = (CachedStatement<'p>, ExactText);

pub(super) struct ChangedTable<'p> {
    pub(super) name: String,
    pub(super) lower: String,
    pub(super) columns: Vec<Column>,
    /// Each part of the key with its position in a row.
    pub(super) key: Vec<(usize, KeyPart)>,
    /// The name of the row id in the resulting table, unless a column holds it.
    pub(super) rowid: Option<&'static str>,
    /// Whether the key is the row id, and VACUUM may change it.
    pub(super) is_keyless: bool,
    /// Whether the key is an id that SQLite chooses.
    pub(super) is_numbered: bool,
    pub(super) is_virtual: bool,
    /// Whether the script creates or drops the table.
    pub(super) is_rebuilt: bool,
    /// Whether the wrong state has rows that the old one lacks, and the reverse.
    pub(super) has_inserted: bool,
    pub(super) has_deleted: bool,
    /// The bits of the changed columns, and of the generated columns that read them, by quoted
    /// lower-case name.
    bits: BTreeMap<String, u64>,
    is_restore: bool,
    /// The old, the wrong and the live state. The wrong state of a restore is the live one.
    sides: [Option<Side<'p>>; 3],
}

impl<'r> Slot<'r> {
    pub(super) fn any(&self) -> Values<'r> {
        self.wrong.or(self.old).or(self.present).unwrap_or_default()
    }
}

impl<'p> ChangedTable<'p> {
    /// Returns the tables with rows of their own that differ in `preview`.
    pub(super) fn all(
        preview: &'p Comparison,
        live: &'p FileSchema,
    ) -> Result<Vec<Self>, DiffError> {
        let tables = preview.tables().filter(|difference| difference.rows.is_some());
        tables
            .map(|table| {
                Self::new(preview, table, live).map_err(|error| error.in_table(&table.name))
            })
            .collect()
    }

    pub(super) fn new(
        preview: &'p Comparison,
        difference: &Difference,
        live: &'p FileSchema,
    ) -> Result<Self, DiffError> {
        let (name, counts) = (&difference.name, difference.rows.clone().unwrap_or_default());
        let (is_restore, is_rebuilt) =
            (preview.purpose != Purpose::Exact, difference.change() != Change::Changed);
        let ([old, wrong, present], key) = read_sides(preview, difference, live)?;
        let now = if is_restore { &wrong } else { &present };
        let result = if is_rebuilt || now.is_none() { old.as_ref() } else { now.as_ref() };
        let mut names: Vec<&String> = result.iter().flat_map(|table| &table.columns).collect();
        let others = now
            .iter()
            .chain(wrong.iter().filter(|_| now.is_none()))
            .flat_map(|table| &table.columns);
        names.extend(
            others.filter(|name| is_rebuilt && !result.is_some_and(|table| table.has(name))),
        );
        let (mut columns, mut bits) = (Vec::new(), BTreeMap::new());
        // The bits must not depend on the live state, which may change while marks are kept.
        let is_changed = |name: &&String| {
            wrong.as_ref().is_some_and(|wrong| !wrong.has(name) && is_rebuilt)
                || counts.columns.iter().any(|column| column.eq_ignore_ascii_case(name))
        };
        for (name, number) in old.iter().flat_map(|old| &old.columns).filter(is_changed).zip(0..) {
            bits.insert(name.to_ascii_lowercase(), 1_u64 << u32::min(number, 63));
        }
        for name in names {
            let is_in =
                [&old, &wrong, now].map(|side| side.as_ref().is_some_and(|side| side.has(name)));
            let bit = bits.get(&name.to_ascii_lowercase()).copied().unwrap_or(0);
            columns.push(Column { name: name.clone(), is_in, bit });
        }
        let object = preview.sides("table", name).into_iter().flatten().next();
        let is_virtual = object.is_some_and(|object| object.module.is_some());
        add_readers(&mut bits, name, is_virtual, [&preview.old, live])?;
        let position = |part: &KeyPart| {
            columns.iter().position(|column| column.name.eq_ignore_ascii_case(&part.column))
        };
        let key: Vec<_> =
            key.into_iter().map(|part| (position(&part).unwrap_or(columns.len()), part)).collect();
        if key.is_empty() && !is_rebuilt {
            return Err(DiffError::Unreadable("no key or row id identifies its rows".to_owned()));
        }
        let by_rowid =
            key.first().filter(|(at, _)| *at == columns.len()).map(|(_, part)| part.column.clone());
        let mut table = Self {
            name: name.clone(),
            lower: name.to_ascii_lowercase(),
            rowid: result.and_then(|table| table.rowid),
            is_keyless: by_rowid.is_some() && !is_virtual,
            is_numbered: result.is_some_and(|table| table.is_numbered),
            is_virtual,
            is_rebuilt,
            has_inserted: counts.removed.rows > 0 || old.is_none(),
            has_deleted: counts.added.rows > 0 || wrong.is_none(),
            columns,
            key,
            bits,
            is_restore,
            sides: [None, None, None],
        };
        let defaults =
            table.defaults(if is_rebuilt { [&preview.new, live] } else { [live, live] })?;
        table.sides = [(old, 0), (wrong, 1), (present, 2)]
            .map(|(info, side)| Some(table.side(side, info?, &defaults, by_rowid.as_deref())));
        Ok(table)
    }

    fn side(
        &self,
        side: usize,
        info: TableInfo<'p>,
        defaults: &[String],
        by_rowid: Option<&str>,
    ) -> Side<'p> {
        let columns = || self.columns.iter().zip(defaults);
        let mut list: Vec<_> = columns()
            .map(|(column, default)| if column.is_in[side] { &*column.name } else { default })
            .collect();
        list.push(by_rowid.or(info.rowid).unwrap_or("NULL"));
        let tests =
            columns().filter(|(column, _)| side == 2 && column.is_in[2] && !column.is_in[0]);
        let tests = tests.map(|(column, default)| {
            format!(" OR {} IS NOT {default} COLLATE BINARY", column.name)
        });
        let select = format!(
            "SELECT {},0{} FROM main.{}",
            info.text.select(list),
            tests.collect::<String>(),
            info.name
        );
        Side { info, select }
    }

    /// Returns the default of each column that some state lacks, from the first schema that has it.
    fn defaults(&self, schemas: [&FileSchema; 2]) -> rusqlite::Result<Vec<String>> {
        let (sql, mut declared) =
            ("SELECT name, dflt_value FROM pragma_table_info(?1, 'main')", BTreeMap::new());
        for schema in schemas.into_iter().rev() {
            for column in
                schema.connection.prepare(sql)?.query_map([&self.name], |row| row.try_into())?
            {
                let (name, default): (String, Option<String>) = column?;
                declared.insert(quote_name(&name).to_ascii_lowercase(), default);
            }
        }
        let default = |column: &Column| {
            let Some(Some(default)) = declared.get(&column.name.to_ascii_lowercase()) else {
                return "NULL".to_owned();
            };
            // SQLite reads a name after DEFAULT as text, unless it is a keyword.
            match Vec::from_iter(Tokens::of(default))[..] {
                [name]
                    if name.kind == Kind::Quoted
                        || schemas[0].connection.prepare(&format!("SELECT {default}")).is_err() =>
                {
                    literal_of(name.unquoted().unwrap_or_default().as_str())
                }
                _ => format!("({default}\n)"),
            }
        };
        Ok(self.columns.iter().map(default).collect())
    }

    pub(super) fn quoted(&self) -> String {
        quote_name(&self.name)
    }

    /// Whether the table exists after the script.
    pub(super) fn remains(&self) -> bool {
        self.sides[0].is_some()
    }

    /// Whether the script recreates the table with its live rows.
    pub(super) fn carries_rows(&self) -> bool {
        self.is_rebuilt && self.sides[2].is_some()
    }

    /// Whether the mistake may have changed keys, which looks like a deletion and an insertion.
    pub(super) fn may_move_keys(&self) -> bool {
        self.has_deleted && self.has_inserted && !self.is_restore
    }

    /// Whether a changed column is unique, so that another row may still hold its old value.
    pub(super) fn changes_unique_column(&self) -> bool {
        let unique = self.sides.iter().flatten().flat_map(|side| &side.info.unique);
        unique
            .into_iter()
            .any(|name| self.bits.get(&name.to_ascii_lowercase()).is_some_and(|bit| *bit != 0))
    }

    /// Returns the set of changed columns that these unquoted names stand for or are computed from.
    pub(super) fn mask<'n>(&self, names: impl IntoIterator<Item = &'n String>) -> u64 {
        let bits = names.into_iter().filter_map(|name| self.bits.get(&quote_name(name)));
        bits.fold(0, |all, bit| all | bit)
    }

    /// Whether one of these unquoted names is a column that the mistake has added.
    pub(super) fn mentions_new_column<'n>(
        &self,
        names: impl IntoIterator<Item = &'n String>,
    ) -> bool {
        let is_new = |column: &&Column| column.is_in[1] && !column.is_in[0] && self.remains();
        let new: BTreeSet<_> = self
            .columns
            .iter()
            .filter(is_new)
            .map(|column| column.name.to_ascii_lowercase())
            .collect();
        !new.is_empty() && names.into_iter().any(|name| new.contains(&quote_name(name)))
    }

    /// Returns the positions of quoted columns, or `None` if one is not stored.
    pub(super) fn positions(&self, names: &[String]) -> Option<Vec<usize>> {
        let position = |name: &String| {
            let is_id = ["\"rowid\"", "\"docid\""].contains(&&**name) && self.key.len() == 1;
            let own = self.columns.iter().position(|column| column.name.eq_ignore_ascii_case(name));
            own.or_else(|| {
                is_id.then(|| if self.is_numbered { self.key[0].0 } else { self.columns.len() })
            })
        };
        names.iter().map(position).collect()
    }

    /// Returns the set of columns in which the old and the wrong version of a slot differ.
    pub(super) fn changed(&self, slot: &Slot<'_>) -> u64 {
        let Some((old, wrong)) = slot.old.zip(slot.wrong) else { return 0 };
        let columns = self.columns.iter().zip(old.iter().zip(wrong));
        let changed = columns
            .filter(|(column, (old, wrong))| column.bit != 0 && !is_identical(**old, **wrong));
        changed.fold(0, |all, (column, _)| all | column.bit)
    }

    pub(super) fn key_of<'r>(
        &self,
        row: Values<'r>,
    ) -> impl ExactSizeIterator<Item = ValueRef<'r>> {
        self.key.iter().map(move |(at, _)| row[*at])
    }

    pub(super) fn hash_key(&self, slot: &Slot<'_>) -> u64 {
        hash(self.key_of(slot.any()))
    }

    pub(super) fn label(&self, slot: &Slot<'_>) -> String {
        rows::label(self.key_of(slot.any()))
    }

    /// Visits every slot, always in the same order. If the table carries its rows, the other live
    /// rows are visited too.
    pub(super) fn visit(&self, visitor: Visitor<'_>) -> Result<(), DiffError> {
        let carries = self.carries_rows();
        // The filter is valid only if both states have the same definition.
        let narrowed = self.sides[0]
            .as_ref()
            .and_then(|old| old.info.changed.filter(|_| old.info.row_pairs.is_none()));
        let filter = narrowed.filter(|_| !self.is_rebuilt).map(|filter| filter.condition(""));
        let mut live = self.lookup(2)?;
        let mut with_present = |slot: &Slot<'_>, is_changed: bool| {
            if !is_changed && !carries {
                return Ok(());
            }
            // The row id of a deleted row says nothing about the row that has it now.
            let lookup = live.as_mut().filter(|_| slot.wrong.is_some() || !self.is_keyless);
            self.find(lookup, slot.any(), |present| {
                visitor(&Slot {
                    present: if self.is_restore { slot.wrong } else { present },
                    ..*slot
                })
            })
        };
        let filter = format!("NOT INDEXED WHERE {}", filter.as_deref().unwrap_or("1"));
        if self.has_deleted || carries || self.columns.iter().any(|column| column.bit != 0) {
            self.scan(0, &filter, &mut |slot| {
                with_present(slot, slot.wrong.is_none() || self.changed(slot) != 0)
            })?;
        }
        if self.has_inserted {
            self.scan(1, &filter, &mut |slot| {
                if slot.old.is_none() { with_present(slot, true) } else { Ok(()) }
            })?;
        }
        if !carries {
            return Ok(());
        }
        let mut old = self.lookup(0)?.filter(|_| !self.is_keyless);
        self.visit_later_rows(&mut |slot| {
            self.find(
                old.as_mut(),
                slot.any(),
                |old| if old.is_none() { visitor(slot) } else { Ok(()) },
            )
        })
    }

    /// Visits the slots whose old or wrong version passes an SQL condition, some of them twice, and
    /// without their live rows. Returns false if the condition cannot be evaluated.
    pub(super) fn visit_where(
        &self,
        filter: &str,
        visitor: Visitor<'_>,
    ) -> Result<bool, DiffError> {
        let has_updates = self.columns.iter().any(|column| column.bit != 0);
        for (side, has_own_rows) in [(0, self.has_deleted), (1, self.has_inserted)] {
            let mut is_slot = |slot: &Slot<'_>| {
                if slot.old.is_none() || slot.wrong.is_none() || self.changed(slot) != 0 {
                    visitor(slot)
                } else {
                    Ok(())
                }
            };
            // A page that cannot be read is reported by the source of the states.
            if (has_own_rows || has_updates)
                && self.scan(side, &format!("WHERE {filter}"), &mut is_slot).is_err()
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Visits the live rows whose key the wrong state does not have. In a table without a key that
    /// stays in place, the row under that row id may also have other values.
    pub(super) fn visit_later_rows(&self, visitor: Visitor<'_>) -> Result<(), DiffError> {
        self.scan(2, "NOT INDEXED", &mut |slot| {
            let (row, is_by_value) =
                (slot.present.unwrap_or_default(), self.is_keyless && !self.is_rebuilt);
            match slot.wrong {
                Some(wrong) if !is_by_value || self.is_same(wrong, row) => Ok(()),
                _ => visitor(&Slot { wrong: None, ..*slot }),
            }
        })
    }

    /// Whether the live row has the values of an old or wrong row, in the columns that both have.
    pub(super) fn is_same(&self, earlier: Values<'_>, present: Values<'_>) -> bool {
        let mut columns = self.columns.iter().zip(earlier.iter().zip(present));
        columns.all(|(column, (earlier, present))| {
            !(column.is_in[1] && column.is_in[2]) || is_identical(*earlier, *present)
        })
    }

    /// Reads the rows of one state that `clause` selects. A row of the wrong state is paired with
    /// the old one, and any other row with the wrong one.
    fn scan(&self, side: usize, clause: &str, visitor: Visitor<'_>) -> Result<(), DiffError> {
        let Some(Side { info, select }) = &self.sides[side] else { return Ok(()) };
        let mut lookup = self.lookup(if side == 1 { 0 } else { 1 })?;
        let mut statement = info.connection.prepare(&format!("{select} {clause}"))?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            let own = info.text.values(row);
            let mut paired;
            let mut key = &own[..];
            if let Some((row_pairs, is_old)) = info.row_pairs {
                let id = row_pairs.find(is_old, row.get(self.columns.len())?)?;
                paired = own.clone();
                paired[self.columns.len()] = id.map_or(ValueRef::Null, ValueRef::Integer);
                key = &paired;
            }
            self.find(lookup.as_mut(), key, |other| {
                visitor(&match side {
                    0 => Slot { old: Some(&own), wrong: other, present: None },
                    1 => Slot { old: other, wrong: Some(&own), present: None },
                    _ => Slot { old: None, wrong: other, present: Some(&own) },
                })
            })?;
        }
        Ok(())
    }

    fn lookup(&self, side: usize) -> rusqlite::Result<Option<Lookup<'p>>> {
        let side = self.sides[side].as_ref().filter(|_| !self.key.is_empty());
        let Some(Side { info, select }) = side else { return Ok(None) };
        let tests = self.key.iter().zip(1..).map(|((_, part), number)| {
            format!("{}={}{}", part.column, info.text.parameter(number), part.collate)
        });
        let sql = format!("{select} WHERE {}", Vec::from_iter(tests).join(" AND "));
        Ok(Some((info.connection.prepare_cached(&sql)?, info.text)))
    }

    /// Calls `then` with the row whose key has the same bytes as that of `row`.
    fn find(
        &self,
        lookup: Option<&mut Lookup<'_>>,
        row: Values<'_>,
        then: impl FnOnce(Option<Values<'_>>) -> Result<(), DiffError>,
    ) -> Result<(), DiffError> {
        let Some(lookup) = lookup else { return then(None) };
        let (lookup, text) = lookup;
        for (value, position) in self.key_of(row).zip(1_usize..) {
            text.bind(lookup, position, value)?;
        }
        let mut rows = lookup.raw_query();
        let found = rows.next()?.map(|found| text.values(found));
        then(
            found
                .as_deref()
                .filter(|found| self.key.iter().all(|(at, _)| is_identical(found[*at], row[*at]))),
        )
    }
}

/// Returns the table in the old, the wrong and the live state, and the key that pairs their rows.
fn read_sides<'p>(
    preview: &'p Comparison,
    difference: &Difference,
    live: &'p FileSchema,
) -> Result<([Option<TableInfo<'p>>; 3], Vec<KeyPart>), DiffError> {
    let (name, is_restore) = (&difference.name, preview.purpose != Purpose::Exact);
    let is_rebuilt = difference.change() != Change::Changed;
    let (mut wrong, old) = preview.pair(name)?;
    old.iter().try_for_each(|old| preview.check_encoding(old))?;
    let mut present = if is_restore { None } else { live.table(name)? };
    let key = match (&wrong, &old) {
        (Some(wrong), Some(old)) if !is_rebuilt || !is_restore && has_same_key(wrong, old) => {
            wrong.key_towards(old)
        }
        (Some(only), None) => only.key_towards(only),
        // The table is refilled from the old state.
        (_, old) => {
            (wrong, present) = (None, None);
            old.iter().flat_map(|old| old.key_towards(old)).collect()
        }
    };
    Ok(([old, wrong, present], key))
}

/// Adds the names through which a statement can read a changed column without naming it.
fn add_readers(
    bits: &mut BTreeMap<String, u64>,
    name: &str,
    is_virtual: bool,
    schemas: [&FileSchema; 2],
) -> Result<(), DiffError> {
    for schema in schemas {
        for (generated, inputs) in schema
            .find("table", name)
            .map(|own| schema.generated_columns(own))
            .transpose()?
            .into_iter()
            .flatten()
        {
            let mask =
                inputs.iter().filter_map(|input| bits.get(input)).fold(0, |all, bit| all | bit);
            bits.insert(generated, mask);
        }
    }
    if is_virtual {
        // A search reads all columns.
        let all = bits.values().fold(0, |all, bit| all | bit);
        bits.extend(
            [&name.to_ascii_lowercase(), "match", "rank"].map(|word| (quote_name(word), all)),
        );
    }
    Ok(())
}

/// Whether both definitions of a table have the same primary key, or none.
fn has_same_key(first: &TableInfo<'_>, second: &TableInfo<'_>) -> bool {
    let [first, second] = [first, second].map(|table| table.key_towards(table));
    !first.is_empty() && first == second
}

/// Hashes the types and bytes of values.
pub(super) fn hash<'v>(values: impl Iterator<Item = ValueRef<'v>>) -> u64 {
    let mut hasher = DefaultHasher::new();
    for value in values {
        std::mem::discriminant(&value).hash(&mut hasher);
        match value {
            ValueRef::Null => {}
            ValueRef::Integer(number) => number.hash(&mut hasher),
            ValueRef::Real(number) => number.to_bits().hash(&mut hasher),
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.hash(&mut hasher),
        }
    }
    hasher.finish()
}
