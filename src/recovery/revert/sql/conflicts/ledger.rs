//! The ledger of `--conflicts`, which tracks which changed rows are excluded from a revert.
//!
//! For each changed table, a temporary *list* table holds the keys of the changed rows, the
//! versions that each row has, and the reason for its exclusion. A NULL reason means that the row
//! is still to be reverted.
//!
//! The ledger's connection has three schemas. `original` is the wanted state (before the reverted
//! entry) with the *old* row versions, and `other` is the seen state (after it) with the *wrong*
//! versions. `main` is a copy of `original` into which `patch` writes the excluded rows. In the
//! SQL, `r` is a row of a list.

use std::path::{Path, PathBuf};

use rusqlite::Connection;

use super::super::error::RevertError;
use super::super::plan::RevertPlan;
use super::super::staging::{TableShape, staged};
use super::super::suspects::RowVersion;
use crate::engine::compare::schema::{FileSchema, KeyPart};
use crate::engine::compare::{self, Purpose};
use crate::engine::db::dump::RowStorage;
use crate::engine::db::dump::literal::literal_of;
use crate::engine::db::untrusted::harden;
use crate::engine::db::virtual_file::TempCopy;

pub(super) struct RowLedger {
    pub(super) connection: Connection,
    /// The copy of the wanted state that is open as `main`.
    pub(super) copy: TempCopy,
    /// The path of the seen state.
    pub(super) seen: PathBuf,
    pub(super) tables: Vec<LedgerTable>,
    /// An SQL condition that holds for the rows `r` that the plan still changes.
    pub(super) is_planned: &'static str,
    /// The indexes, views and triggers that are not recreated, each as name, SQL and reason.
    pub(super) definitions: Vec<[String; 3]>,
}

pub(super) struct LedgerTable {
    pub(super) name: String,
    /// The name of the temporary list table, which has the key in `c0`, `c1` and so on.
    pub(super) list: String,
    /// The columns and the key that both versions have.
    pub(super) shape: TableShape,
    /// The key of `shape`, or the row id if it has none.
    pub(super) key: Vec<KeyPart>,
    /// The columns of each version, indexed by [`RowVersion`]. Empty for a state without the table.
    pub(super) columns: [Vec<String>; 2],
    /// Whether the table's definition may have an `ON CONFLICT` clause.
    pub(super) resolves_conflicts: bool,
    /// The quoted lower-case columns that a trial patch leaves to the triggers, in rows that exist
    /// in both states.
    pub(super) left_to_triggers: Vec<String>,
    /// The quoted columns that select the sum to which a row contributes. See `returning_sums`.
    pub(super) sum_links: Vec<String>,
}

impl RowVersion {
    pub(super) fn schema(self) -> &'static str {
        ["original", "other"][self as usize]
    }

    /// Returns the column of a list that records whether the row has this version.
    pub(super) fn flag(self) -> &'static str {
        ["has_old", "has_wrong"][self as usize]
    }

    pub(super) fn opposite(self) -> Self {
        Self::BOTH[1 - self as usize]
    }
}

/// Opens a copy of a state for writing. Only temporary triggers run in it.
pub(super) fn open_copy(copy: &TempCopy) -> rusqlite::Result<Connection> {
    let connection = harden(Connection::open(copy.path())?)?;
    connection.execute_batch(
        "PRAGMA journal_mode=OFF; PRAGMA synchronous=OFF; PRAGMA foreign_keys=OFF",
    )?;
    ["main", "temp"].iter().try_for_each(|schema| compare::limit_cache(&connection, schema))?;
    Ok(connection)
}

impl RowLedger {
    /// Lists the changed rows of `plan`. The copy of the wanted state may be stored in `file`.
    pub(super) fn new(plan: &RevertPlan, file: &Path) -> Result<Self, RevertError> {
        let (preview, copy) = (&plan.preview, TempCopy::new(&plan.states[0], file)?);
        let connection = open_copy(&copy)?;
        for (version, path) in RowVersion::BOTH.iter().zip(&plan.states) {
            compare::attach(&connection, path, version.schema())?;
        }
        let only_adds = preview.purpose == Purpose::Missing;
        let is_planned =
            if only_adds { "r.reason ISNULL AND NOT r.has_wrong" } else { "r.reason ISNULL" };
        let (seen, tables, definitions) = (plan.states[1].clone(), Vec::new(), Vec::new());
        let mut ledger = Self { connection, copy, seen, tables, is_planned, definitions };
        for name in preview.tables().map(|diff| &diff.name).chain(&plan.tables) {
            if ledger.find(name).is_none()
                && let Some(table) = LedgerTable::read(name, ledger.tables.len(), plan)?
            {
                ledger.fill(&table, only_adds)?;
                ledger.tables.push(table);
            }
        }
        // Tables that triggers write to come last, because a trigger must create its rows before
        // the patch looks for them. Children come before parents, because a trigger may read a
        // parent.
        ledger.tables.sort_by_cached_key(|table| {
            (
                preview.new.triggers_writing_to(&table.name.to_ascii_lowercase()).next().is_some(),
                !preview
                    .new
                    .find("table", &table.name)
                    .is_some_and(|object| object.has_word("references")),
            )
        });
        Ok(ledger)
    }

    /// Creates the list of `table`, and adds the keys of the rows that differ between the two
    /// states. `only_adds` means that the plan only adds missing rows.
    fn fill(&self, table: &LedgerTable, only_adds: bool) -> rusqlite::Result<()> {
        let LedgerTable { list, shape, key, .. } = table;
        let (names, columns) = (staged("", key.len()), staged("", shape.columns.len()));
        let declared = names.iter().zip(key).map(|(name, part)| format!("{name}{}", part.collate));
        self.connection.execute_batch(&format!(
            "CREATE TEMP TABLE {list}({},has_old DEFAULT 0,has_wrong DEFAULT 0,reason,UNIQUE({}));
             CREATE INDEX temp.{list}_staying ON {list}(has_wrong) WHERE reason NOTNULL",
            declared.collect::<Vec<_>>().join(","),
            names.join(",")
        ))?;
        if table.versions().count() == 1 || columns.is_empty() {
            return self.add_all(table);
        }
        let key_columns =
            if shape.key.is_empty() { "id".to_owned() } else { shape.key_of(&columns).join(",") };
        for version in RowVersion::BOTH {
            // The row ids of an old backup cannot be used to match rows.
            if only_adds && shape.key.is_empty() && version == RowVersion::Wrong {
                continue;
            }
            let rows = shape.select_differing([version.schema(), version.opposite().schema()]);
            let cte =
                format!("WITH quorlite_own(id,n,own,other,{}) AS ({rows})", columns.join(","));
            self.add(table, version, &format!("{cte} SELECT {key_columns} FROM quorlite_own"))?;
        }
        Ok(())
    }

    /// Lists every row of the table, including those whose shared columns are equal in both states.
    fn add_all(&self, table: &LedgerTable) -> rusqlite::Result<()> {
        table.versions().try_for_each(|version| {
            let (key, schema) = (table.key_of("l").join(","), version.schema());
            self.add(table, version, &format!("SELECT {key} FROM {schema}.{} l", table.shape.name))
        })
    }

    fn add(&self, table: &LedgerTable, version: RowVersion, keys: &str) -> rusqlite::Result<()> {
        let (list, names, flag) =
            (&table.list, staged("", table.key.len()).join(","), version.flag());
        self.connection.execute_batch(&format!(
            "INSERT INTO {list}({names},{flag}) SELECT *,1 FROM ({keys}) WHERE 1
             ON CONFLICT DO UPDATE SET {flag}=1"
        ))
    }

    pub(super) fn find(&self, name: &str) -> Option<&LedgerTable> {
        self.tables.iter().find(|table| table.name.eq_ignore_ascii_case(name))
    }

    /// Returns the statement that excludes the still planned rows `r` among `rows` that pass
    /// `test`. `reason` is an SQL expression.
    pub(super) fn exclude_sql(
        &self,
        table: &LedgerTable,
        reason: &str,
        rows: &str,
        test: &str,
    ) -> String {
        let (list, is_planned) = (&table.list, self.is_planned);
        format!(
            "UPDATE {list} SET reason=found.why FROM (SELECT r.rowid place,{reason} why FROM {rows}
             WHERE {is_planned} AND {test} GROUP BY 1) found WHERE {list}.rowid=+found.place"
        )
    }

    /// Excludes the whole table, and returns the number of newly excluded rows.
    pub(super) fn exclude_table(
        &self,
        table: &LedgerTable,
        reason: &str,
    ) -> rusqlite::Result<usize> {
        let rows = format!("{} r", table.list);
        self.connection.execute(&self.exclude_sql(table, &literal_of(reason), &rows, "1"), [])
    }

    pub(super) fn exclude_all(&self, reason: &str) -> rusqlite::Result<()> {
        for table in &self.tables {
            // The entry dropped a column, so every row has lost a value.
            if table.columns[0].len() > table.shape.columns.len() {
                self.add_all(table)?;
            }
            self.exclude_table(table, reason)?;
        }
        Ok(())
    }

    pub(super) fn count_excluded(&self, table: &LedgerTable) -> rusqlite::Result<u64> {
        let sql = format!("SELECT count(*) FROM {} WHERE reason NOTNULL", table.list);
        self.connection.query_row(&sql, [], |row| row.get(0)).map(i64::unsigned_abs)
    }

    /// Returns the number of excluded rows and schema definitions.
    pub(super) fn count(&self) -> rusqlite::Result<u64> {
        let rows = self.tables.iter().map(|table| self.count_excluded(table));
        rows.chain([Ok(self.definitions.len() as u64)]).sum()
    }
}

impl LedgerTable {
    /// Returns `None` if the table stores no rows of its own in either state.
    fn read(name: &str, number: usize, plan: &RevertPlan) -> Result<Option<Self>, RevertError> {
        let read = |state: &FileSchema| {
            let object =
                state.find("table", name).filter(|object| object.storage() == RowStorage::Internal);
            object.map(|object| TableShape::read(state, object)).transpose()
        };
        let mut shapes = [read(&plan.preview.new)?, read(&plan.preview.old)?];
        let Some(mut shape) = shapes.iter().flatten().next().cloned() else { return Ok(None) };
        if let Some(wrong) = &shapes[1] {
            let has_key = wrong
                .key
                .iter()
                .map(|part| &part.column)
                .eq(shape.key.iter().map(|part| &part.column));
            if has_key || wrong.rowid.is_some() && wrong.rowid == shape.rowid {
                shape.columns.retain(|column| wrong.position(column).is_some());
                shape.rowid.take_if(|id| wrong.rowid != Some(*id));
                if !has_key {
                    shape.key.clear();
                }
            } else {
                // The rows of the two states cannot be matched, so the list has only the old rows.
                shapes[1] = None;
            }
        }
        let key = match (&shape.key[..], shape.rowid) {
            ([], Some(id)) => vec![KeyPart::plain(id)],
            ([], None) => return Err(RevertError::Opaque(name.to_owned())),
            (key, _) => key.to_vec(),
        };
        Ok(Some(Self {
            name: name.to_owned(),
            list: format!("quorlite_rows_{number}"),
            shape,
            key,
            columns: shapes.map(|side| side.map(|shape| shape.columns).unwrap_or_default()),
            left_to_triggers: Vec::new(),
            sum_links: Vec::new(),
            resolves_conflicts: plan
                .preview
                .new
                .find("table", name)
                .is_some_and(|object| object.has_word("conflict")),
        }))
    }

    pub(super) fn has(&self, version: RowVersion) -> bool {
        !self.columns[version as usize].is_empty()
    }

    pub(super) fn versions(&self) -> impl Iterator<Item = RowVersion> {
        RowVersion::BOTH.into_iter().filter(|version| self.has(*version))
    }

    pub(super) fn key_of(&self, row: &str) -> Vec<String> {
        self.key.iter().map(|part| format!("{row}.{}{}", part.column, part.collate)).collect()
    }

    /// Returns an SQL condition that matches the alias `row` of a state with the list row `listed`.
    pub(super) fn key_match(&self, row: &str, listed: &str) -> String {
        let tests = self.key_of(row).into_iter().enumerate();
        tests
            .map(|(at, column)| format!("{column}=+{listed}.c{at}"))
            .collect::<Vec<_>>()
            .join(" AND ")
    }

    /// Returns a FROM clause that joins each list row `listed` with its `row` in `version`.
    pub(super) fn joined(&self, listed: &str, version: RowVersion, row: &str) -> String {
        let (schema, flag, key_match) =
            (version.schema(), version.flag(), self.key_match(row, listed));
        format!(
            "{} {listed} CROSS JOIN {schema}.{} {row} ON {listed}.{flag} AND {key_match}",
            self.list, self.shape.name
        )
    }
}
