//! Merges, column by column, the rows that the reverted entry changed and that were changed again
//! since.
//!
//! A revert resets only the columns that the entry changed. For example, if the entry changed `n`
//! from 10 to 100 and a later write subtracted 1, the merged value is 9. The table must have a key.
//! A row whose key may have been reused conflicts, unless the user confirms that it is the same
//! row.
//!
//! The merge rewrites the two temporary staging tables, `made` (the rows after the entry) and
//! `gone` (the rows before it), as if the later change had come before the entry. In the SQL, `s`
//! is the row after the entry, `g` is the row before it, and `l` is the live row.

use std::io;

use super::derived::{DerivedColumn, MergeRule};
use super::error::REUSED;
use super::hidden::{Origin, Origins};
use super::reverted_entry::Assumption;
use super::rounding;
use super::rows::{TableScript, exists, is_same};
use super::staging::{StagingTable, differs, staged};
use crate::engine::compare::DiffError;
use crate::engine::compare::schema::Formula;
use crate::engine::db::dump::literal::literal_of;

const UNCERTAIN: &str = "it has been changed, or is a new row with a reused key; if it is the same \
    row, give --same-rows";

const SET: &str = "--keep-columns keeps that change";

const COMPUTED: &str =
    "a later statement has read a value that the entry left, and would have given another result";

const UNKNOWN: &str = "a later statement may have computed it from the value that the entry left";

const NO_SUM: &str = "nothing shows what was added to the wrong value";

const CORRECT: &str = "--keep-computed keeps the present value for you to correct";

const HIDDEN: &str = "the entry left NULL or a huge number, which hides what later statements \
    have added; --keep-computed reverts all the same, and you must add that again";

/// A floating-point number above this has lost digits of the small numbers that were added to it.
const PRECISE_MAX: f64 = 1e7;

/// A column of the rows after the entry, with SQL expressions for its three values.
struct MergeColumn<'c> {
    name: &'c String,
    /// The value before the entry. `None` if the entry added the column.
    old: Option<String>,
    /// The value that the entry left.
    new: String,
    /// The live value.
    now: String,
}

/// The rows that are in both staging tables, and that have changed since the entry.
struct MergeRows<'p> {
    /// The temporary table `p` that pairs the row ids in `made` and `gone`. Its column `skips`
    /// marks the rows that the revert leaves unchanged.
    name: String,
    /// The FROM clause that selects these rows as `s` and `g`.
    rows: String,
    /// Like `rows`, but also joined with `l`.
    live: String,
    /// Like `rows`, but including the rows that have not changed since the entry.
    all: String,
    columns: Vec<MergeColumn<'p>>,
    made: &'p StagingTable,
    /// An SQL expression for the reason why a row cannot be skipped, or NULL.
    blocker: String,
}

impl MergeColumn<'_> {
    fn differs(&self, other: &str) -> String {
        differs(&self.new, other)
    }

    /// Returns an expression for the live value if it was changed again, and for the old value
    /// otherwise.
    fn latest(&self) -> String {
        let old = self.old.as_deref().unwrap_or("NULL");
        format!("iif({},{},{old})", self.differs(&self.now), self.now)
    }

    /// Returns an SQL condition that holds if the entry changed this column.
    fn was_changed(&self) -> String {
        self.old.as_ref().map_or("1".to_owned(), |old| self.differs(old))
    }

    fn is_changed_twice(&self) -> String {
        format!("({} AND {})", self.was_changed(), self.differs(&self.now))
    }
}

impl<'p> MergeRows<'p> {
    /// Returns an SQL condition that holds if any column selected by `filter` passes `test`.
    fn any(
        &self,
        filter: impl Fn(&MergeColumn<'_>) -> bool,
        test: fn(&MergeColumn<'p>) -> String,
    ) -> String {
        let tests = self.columns.iter().filter(|column| filter(column)).map(test);
        format!("({})", tests.chain(["0".to_owned()]).collect::<Vec<_>>().join(" OR "))
    }
}

impl TableScript<'_> {
    /// Merges later changes into the staging tables, which must have the same key columns. Their
    /// other columns differ if the entry redefined the table.
    pub(super) fn merge(
        &mut self,
        made: &StagingTable,
        gone: &StagingTable,
    ) -> Result<(), DiffError> {
        let (script, indexes) = (self.script, self.script.related_indexes(self.table));
        // A full-text index can be merged like its table only if it copies the columns unmodified.
        if !indexes.iter().all(|index| script.is_fed_plainly(index)) {
            return Ok(());
        }
        let (pairs, is_recreated) =
            (self.pair(made, gone)?, script.preview.replaces("table", self.table));
        let deleted = format!("{} WHERE NOT {}", pairs.rows, exists(made, "1"));
        // For such a row, the entry changed only the table's definition.
        let is_intact =
            format!("NOT {}", pairs.any(|column| column.old.is_some(), MergeColumn::was_changed));
        self.skip(&pairs, &format!("{deleted} AND {is_intact}"))?;
        let lost = format!("{deleted} AND NOT {is_intact}");
        self.conflict(&pairs, "it has been deleted", &lost, true)?;
        // A row skipped in the table would have to be skipped in the full-text index too, where it
        // may not conflict.
        let can_skip = indexes.is_empty() && !is_recreated;
        let is_index = indexes.iter().any(|index| index.eq_ignore_ascii_case(self.table));
        if !script.options.trusts(self.table) && !is_index {
            self.refuse_new_rows(&pairs, can_skip)?;
        }
        let readers = script
            .derived_columns
            .iter()
            .filter(|derived| derived.trigger.owner.eq_ignore_ascii_case(self.table));
        for derived in readers.filter(|derived| derived.formula > Formula::Copy) {
            let reads = |column: &MergeColumn<'_>| derived.inputs.contains(column.name);
            let both = [
                pairs.any(reads, MergeColumn::was_changed),
                pairs.any(reads, |column| column.differs(&column.now)),
            ];
            let reason = format!("it has been changed again, and {}", derived.conflict_message());
            let rows = format!("{} WHERE {}", pairs.live, both.join(" AND "));
            self.conflict(&pairs, &reason, &rows, false)?;
        }
        let mut merged = staged("g.", gone.shape.columns.len());
        for column in &pairs.columns {
            let value = self.merge_column(&pairs, column, can_skip)?;
            if let Some(at) = gone.shape.position(column.name) {
                merged[at] = value;
            }
        }
        let now = pairs.columns.iter().map(|column| column.now.clone()).collect();
        for (stage, side, id, values) in
            [(gone, "gone", "g.id", merged), (made, "made", "s.id", now)]
        {
            writeln!(
                self.out,
                "REPLACE INTO {0}(rowid,id,n,own,other,{1}) SELECT p.{side},{id},1,1,0,{2} FROM {3};
                 DELETE FROM {0} WHERE rowid IN (SELECT {side} FROM {4} WHERE skips);",
                stage.name,
                staged("", values.len()).join(","),
                values.join(","),
                pairs.live,
                pairs.name
            )?;
        }
        if !is_recreated {
            self.record_changed(made, &pairs.all)?;
        }
        Ok(())
    }

    /// Records a conflict for each row that may be a new row with a reused key.
    fn refuse_new_rows(&mut self, pairs: &MergeRows<'_>, can_skip: bool) -> Result<(), DiffError> {
        let (made, table) = (pairs.made, self.table.to_ascii_lowercase());
        let may_be_new = self.may_be_new(made, false)?;
        let mut rows = format!("{} WHERE NOT {} AND {may_be_new}", pairs.live, is_same(made));
        if let Some(entry) = self.script.entry
            && let Some(keys) = entry.reused.get(&table)
        {
            let (name, key) =
                (format!("{}_reused", self.prefix), made.shape.key_of(&made.values()));
            let is_certain = keys.write(&name, &key, self.out)?;
            entry.assumed.borrow_mut().push(Assumption::Reused { table, keys: keys.clone() });
            self.conflict(pairs, REUSED, &format!("{rows} AND {is_certain}"), can_skip)?;
            rows += &format!(" AND NOT {is_certain}");
        }
        Ok(self.conflict(pairs, UNCERTAIN, &rows, can_skip)?)
    }

    /// Records the conflicts of a column, and returns its merged value.
    fn merge_column(
        &mut self,
        pairs: &MergeRows<'_>,
        column: &MergeColumn<'_>,
        can_skip: bool,
    ) -> io::Result<String> {
        let (MergeColumn { name, now, .. }, options) = (column, self.script.options);
        let (mut value, twice) = (column.latest(), column.is_changed_twice());
        let advice = match self.script.merge_rule(self.table, name) {
            _ if column.old.is_none() => "that column would go".to_owned(),
            MergeRule::Refuse(advice) => advice,
            MergeRule::Timestamp => return Ok(now.clone()),
            MergeRule::Latest => return Ok(value),
            MergeRule::Add => {
                if self.maintainer_of(column).is_none() {
                    self.refuse_hidden_sums(pairs, column, "1")?;
                }
                return self.add(pairs, column, "1");
            }
            MergeRule::Ask { origins, has_sums } => {
                let origin = self.origin(pairs, &twice, &origins)?;
                let is_added = Origin::Added.is(&origin);
                if has_sums {
                    self.refuse_hidden_sums(pairs, column, &is_added)?;
                }
                if !options.keep_columns {
                    self.changed_again(pairs, column, SET, &Origin::Set.is(&origin), can_skip)?;
                }
                if origins != Origins::Set {
                    self.refuse_wrong(pairs, column, COMPUTED, &Origin::Computed.is(&origin))?;
                    self.refuse_wrong(pairs, column, UNKNOWN, &Origin::Unknown.is(&origin))?;
                    value =
                        format!("iif({is_added},{},{now})", self.add(pairs, column, &is_added)?);
                }
                return Ok(value);
            }
        };
        self.changed_again(pairs, column, &advice, &twice, false)?;
        Ok(value)
    }

    /// Returns an expression for the [`Origin`] of a row's value. `twice` holds if the value was
    /// changed again.
    fn origin(
        &mut self,
        pairs: &MergeRows<'_>,
        twice: &str,
        origins: &Origins,
    ) -> io::Result<String> {
        let for_all =
            |origin: Origin| format!("iif({twice},{},{})", origin as u8, Origin::Added as u8);
        let rows = match origins {
            Origins::Set => return Ok(for_all(Origin::Set)),
            Origins::Unknown => return Ok(for_all(Origin::Unknown)),
            Origins::ByRow(rows) => rows,
        };
        let MergeRows { name, all, made: StagingTable { shape, .. }, .. } = pairs;
        let origin = rows.write(&shape.key_of(&staged("g.", shape.columns.len())), self.out)?;
        // An addition may have turned an overwritten value back into the value that the entry left.
        writeln!(
            self.out,
            "INSERT INTO {name} SELECT s.rowid,g.rowid,0 FROM {all}
               WHERE NOT {} AND s.rowid NOT IN (SELECT made FROM {name});",
            Origin::Added.is(&origin)
        )?;
        Ok(origin)
    }

    /// Returns an expression for the old value plus the later additions. Records a conflict for
    /// each row that passes `test` and for which that sum cannot be computed exactly.
    fn add(
        &mut self,
        pairs: &MergeRows<'_>,
        column: &MergeColumn<'_>,
        test: &str,
    ) -> io::Result<String> {
        let (MergeColumn { new, now, .. }, twice) = (column, column.is_changed_twice());
        let old = column.old.as_deref().unwrap_or("NULL");
        let sum = format!("{old}+({now}-{new})");
        let is_number =
            [old, new, now].map(|value| format!("typeof({value}) IN ('integer','real')"));
        let is_rounded =
            format!("typeof({now})='real' AND abs({now})>{PRECISE_MAX}+1000*abs({sum})");
        let is_exact = format!("({} AND NOT ({is_rounded}))", is_number.join(" AND "));
        let has_none = format!("{test} AND {twice} AND NOT {is_exact}");
        match self.maintainer_of(column).map(DerivedColumn::conflict_message) {
            Some(advice) => {
                self.changed_again(
                    pairs,
                    column,
                    &format!("{NO_SUM}, and {advice}"),
                    &has_none,
                    false,
                )?;
            }
            None => self.refuse_wrong(pairs, column, NO_SUM, &has_none)?,
        }
        Ok(format!("iif({twice} AND {is_exact},{sum},{})", column.latest()))
    }

    /// Returns the trigger statement that maintains the column, if any.
    fn maintainer_of(&self, column: &MergeColumn<'_>) -> Option<&DerivedColumn<'_>> {
        self.script
            .derived_columns
            .iter()
            .find(|derived| derived.maintains(self.table, column.name))
    }

    /// Records a conflict for each row that passes `test` and in which the entry left NULL or a
    /// huge number, which hides later additions.
    fn refuse_hidden_sums(
        &mut self,
        pairs: &MergeRows<'_>,
        column: &MergeColumn<'_>,
        test: &str,
    ) -> io::Result<()> {
        if self.script.options.keep_computed {
            return Ok(());
        }
        let (MergeColumn { name, new, .. }, changed) = (column, column.was_changed());
        let hides = rounding::absorbs_additions(new, column.old.as_deref().unwrap_or("NULL"));
        let rows =
            format!("{} WHERE {changed} AND {hides} AND {}", pairs.all, exists(pairs.made, test));
        self.conflict(pairs, &format!("in {name}, {HIDDEN}"), &rows, false)
    }

    /// Records a conflict for each row that passes `test`, because its value may be wrong. Only
    /// `--keep-computed` overrides this, so that options needed for other rows cannot let it pass
    /// unnoticed.
    fn refuse_wrong(
        &mut self,
        pairs: &MergeRows<'_>,
        column: &MergeColumn<'_>,
        reason: &str,
        test: &str,
    ) -> io::Result<()> {
        if self.script.options.keep_computed {
            return Ok(());
        }
        let (advice, test) = (format!("{reason}; {CORRECT}"), format!("{test} AND NOT p.skips"));
        self.changed_again(pairs, column, &advice, &test, false)
    }

    /// Records a conflict for each row that passes `test`, because `column` was changed again.
    fn changed_again(
        &mut self,
        pairs: &MergeRows<'_>,
        column: &MergeColumn<'_>,
        advice: &str,
        test: &str,
        can_skip: bool,
    ) -> io::Result<()> {
        let reason = format!("it has been changed again in {}; {advice}", column.name);
        self.conflict(pairs, &reason, &format!("{} WHERE {test}", pairs.live), can_skip)
    }

    /// Writes the temporary table that pairs the two versions of each row that has changed since
    /// the entry, and returns the SQL fragments for querying it.
    fn pair<'p>(
        &mut self,
        made: &'p StagingTable,
        gone: &StagingTable,
    ) -> Result<MergeRows<'p>, DiffError> {
        let (shape, name, new) = (&made.shape, format!("{}_pairs", self.prefix), made.values());
        let key = |stage: &StagingTable, alias: &str| {
            let values = stage.shape.key_of(&staged(alias, stage.shape.columns.len()));
            let parts =
                values.iter().zip(&shape.key).map(|(value, part)| value.clone() + &part.collate);
            parts.collect::<Vec<_>>().join(",")
        };
        // A write to a column added since the entry has also set the timestamp, even if it came
        // within the same second.
        let mut stamps =
            self.script.derived_columns.iter().filter(|derived| derived.is_update_timestamp());
        let has_stamp = stamps.any(|derived| derived.target.eq_ignore_ascii_case(self.table));
        let is_touched = if has_stamp { self.has_values_outside(shape)? } else { "0".to_owned() };
        let (index_key, gone_key, made_key) = (key(gone, ""), key(gone, "g."), key(made, "s."));
        writeln!(
            self.out,
            "CREATE INDEX temp.{0}_key ON {0}({index_key});
             CREATE TEMP TABLE {name} AS SELECT s.rowid made,g.rowid gone,0 skips
               FROM {1} s CROSS JOIN {0} g ON ({gone_key})=({made_key}) WHERE NOT {2};",
            gone.name,
            made.name,
            exists(made, &format!("{} AND NOT ({is_touched})", is_same(made)))
        )?;
        let rows = format!(
            "{name} p CROSS JOIN {} s ON s.rowid=p.made CROSS JOIN {} g ON g.rowid=p.gone",
            made.name, gone.name
        );
        let live = format!("{rows} CROSS JOIN main.{} l ON {}", shape.name, shape.has_key(&new));
        let column = |(name, new): (&'p String, String)| {
            let old = gone.shape.position(name).map(|at| format!("g.c{at}"));
            MergeColumn { name, old, new, now: format!("l.{name}") }
        };
        let columns = shape.columns.iter().zip(new).map(column).collect();
        let all =
            format!("{} s CROSS JOIN {} g ON ({gone_key})=({made_key})", made.name, gone.name);
        let mut pairs =
            MergeRows { name, rows, live, all, columns, made, blocker: "NULL".to_owned() };
        for derived in
            self.script.derived_columns.iter().filter(|derived| derived.formula != Formula::Clock)
        {
            let is_read = derived.trigger.owner.eq_ignore_ascii_case(self.table);
            let is_bound = |column: &MergeColumn<'_>| {
                !derived.stays_in_row
                    && (derived.maintains(self.table, column.name)
                        || is_read && derived.inputs.contains(column.name))
            };
            if pairs.columns.iter().any(is_bound) {
                let reason = literal_of(format!("; {}", derived.conflict_message()).as_str());
                let was_changed = pairs.any(is_bound, MergeColumn::was_changed);
                pairs.blocker = format!("iif({was_changed},{reason},{})", pairs.blocker);
            }
        }
        Ok(pairs)
    }

    /// Records a conflict for each of `rows`, unless the user has chosen to skip such rows.
    fn conflict(
        &mut self,
        pairs: &MergeRows<'_>,
        reason: &str,
        rows: &str,
        can_skip: bool,
    ) -> io::Result<()> {
        let (mut reason, mut rows, blocker) = (literal_of(reason), rows.to_owned(), &pairs.blocker);
        if can_skip {
            reason += &format!("||coalesce({blocker},'; --skip-rows leaves the row as it is')");
        }
        if can_skip && self.script.options.skip_rows {
            self.skip(pairs, &format!("{rows} AND {blocker} IS NULL"))?;
            rows += &format!(" AND {blocker} IS NOT NULL");
        }
        self.record(&pairs.made.shape.label(&pairs.made.values()), &reason, &rows)
    }

    fn skip(&mut self, pairs: &MergeRows<'_>, rows: &str) -> io::Result<()> {
        let name = &pairs.name;
        writeln!(self.out, "UPDATE {name} SET skips=1 WHERE made IN (SELECT made FROM {rows});")
    }
}
