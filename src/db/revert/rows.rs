//! Writes the statements that take back an entry's changes to one table.
//!
//! The rows that the entry made are compared with the live ones and deleted. The rows that it
//! removed are then inserted. A changed row goes both ways, so rows can swap unique values. In the
//! SQL, `s` is a row of a stage and `l` is a live row.

use std::io::{self, Write};

use super::error::RevertError;
use super::plan::Script;
use super::stage::{Shape, Stage, Taken, same, staged};
use crate::db::copies::dump::Rows;
use crate::db::copies::dump::literal::quote_name;
use crate::db::diff::rows::literal_of;
use crate::db::diff::schema::{Element, Schema};

const CHANGED: &str = "it has been changed";

/// The script for one table.
pub(super) struct Work<'w> {
    pub(super) script: &'w Script<'w>,
    pub(super) table: &'w str,
    /// Begins the names of its stages.
    pub(super) prefix: String,
    pub(super) out: &'w mut dyn Write,
}

impl Work<'_> {
    /// Takes back changes of rows. The table keeps its live definition.
    pub(super) fn in_place(&mut self) -> Result<(), RevertError> {
        let Script { plan, live } = self.script;
        let (Some(before), Some(after), Some(now)) =
            (self.shape(&plan.before)?, self.shape(&plan.after)?, self.shape(live)?)
        else {
            return Ok(());
        };
        let mut shape = now.clone();
        shape.columns.retain(|column| after.place(column).is_some());
        shape.rowid = now.rowid.filter(|_| now.rowid == after.rowid);
        if before.key.is_empty() || after.key.is_empty() {
            shape.key.clear();
        }
        let (made, gone) = (self.stage("made", &shape)?, self.stage("gone", &shape)?);
        made.fill(&plan.after, Taken::Own, self.out)?;
        gone.fill(&plan.before, Taken::Own, self.out)?;
        let has_values = self.has_values_outside(&shape)?;
        if shape.key.is_empty() {
            self.count_equal(
                &gone,
                "other",
                "it is back already, or equal rows have come or gone",
            )?;
            self.remove_by_value(&made, &has_values)?;
        } else {
            self.merge(&made, &gone)?;
            let kept = self.keep(&gone, &now)?;
            self.remove_by_key(&made, &has_values, Some(&kept))?;
            self.insert(&kept)?;
        }
        Ok(self.insert(&gone)?)
    }

    /// Takes back the creation, removal or redefinition of the table, which changed every row.
    pub(super) fn anew(&mut self) -> Result<(), RevertError> {
        let Script { plan, live } = self.script;
        let before = self.shape(&plan.before)?;
        let mut later = None;
        if let Some(after) = self.shape(&plan.after)? {
            let made = self.stage("made", &after)?;
            made.fill(&plan.after, Taken::All, self.out)?;
            if after.key.is_empty() {
                self.remove_by_value(&made, "0")?;
            } else {
                self.remove_by_key(&made, "0", None)?;
            }
            later = self.carry(&after, before.as_ref())?;
        }
        if live.find("table", self.table).is_some() {
            writeln!(self.out, "DROP TABLE main.{};", quote_name(self.table))?;
        }
        if let Some(element) = plan.before.find("table", self.table) {
            writeln!(self.out, "{};", element.sql)?;
        }
        if let Some(before) = before {
            let gone = self.stage("gone", &before)?;
            gone.fill(&plan.before, Taken::All, self.out)?;
            self.insert(&gone)?;
        }
        Ok(later.iter().try_for_each(|later| self.insert(later))?)
    }

    /// `None` if the schema has no such table with rows of its own.
    fn shape(&self, schema: &Schema) -> rusqlite::Result<Option<Shape>> {
        let has_rows = |element: &&Element| element.rows() == Rows::Own;
        let element = schema.find("table", self.table).filter(has_rows);
        element.map(|element| Shape::read(schema, element)).transpose()
    }

    fn stage(&mut self, purpose: &str, shape: &Shape) -> io::Result<Stage> {
        Stage::new(format!("{}_{purpose}", self.prefix), shape.clone(), self.out)
    }

    /// Tests that `l` has more than the default in a column that `shape` lacks.
    fn has_values_outside(&self, shape: &Shape) -> rusqlite::Result<String> {
        let sql = "SELECT name, coalesce(dflt_value, 'NULL') FROM pragma_table_xinfo(?1, 'main')
                   WHERE hidden = 0";
        let connection = &self.script.live.connection;
        let mut tests = vec!["0".to_owned()];
        for column in connection.prepare(sql)?.query_map([self.table], |row| row.try_into())? {
            let (name, mut default): (String, String) = column?;
            // SQLite reads a bare word after DEFAULT as text.
            if connection.prepare(&format!("SELECT {default}")).is_err() {
                default = literal_of(default.trim_matches(['"', '`', '[', ']']));
            }
            if shape.place(&quote_name(&name)).is_none() {
                tests.push(format!("l.{} IS NOT ({default}) COLLATE BINARY", quote_name(&name)));
            }
        }
        Ok(tests.join(" OR "))
    }

    /// Records a conflict for each row of `rows`, the rest of a query.
    fn refuse(&mut self, label: &str, why: &str, rows: &str) -> io::Result<()> {
        let (table, why) = (literal_of(self.table), literal_of(why));
        writeln!(
            self.out,
            "INSERT OR IGNORE INTO quorlite_conflicts SELECT {table},{label},{why} FROM {rows};"
        )
    }

    pub(super) fn refuse_staged(&mut self, stage: &Stage, why: &str, test: &str) -> io::Result<()> {
        let rows = format!("{} s WHERE {test}", stage.name);
        self.refuse(&stage.shape.label(&stage.values()), why, &rows)
    }

    /// Moves the changed rows out of `gone`. They keep their live row id and their newer columns.
    fn keep(&mut self, gone: &Stage, now: &Shape) -> io::Result<Stage> {
        let (kept, values) = (self.stage("kept", now)?, gone.values());
        let value = |column: &String| {
            gone.shape.place(column).map_or(format!("l.{column}"), |at| values[at].clone())
        };
        let list = now.columns.iter().map(value).collect::<Vec<_>>().join(",");
        let (id, has_key) = (now.id("l"), gone.shape.has_key(&values));
        writeln!(
            self.out,
            "INSERT INTO {} SELECT {id},1,1,0,{list} FROM {2} s CROSS JOIN main.{} l ON {has_key};
             DELETE FROM {} AS s WHERE {};",
            kept.name,
            now.name,
            gone.name,
            exists(gone, "1")
        )?;
        Ok(kept)
    }

    /// `has_values` tests for later values that the deletion loses, unless `kept` has the row.
    fn remove_by_key(
        &mut self,
        made: &Stage,
        has_values: &str,
        kept: Option<&Stage>,
    ) -> io::Result<()> {
        let Shape { name, key, .. } = &made.shape;
        self.refuse_staged(made, "it has been deleted", &format!("NOT {}", exists(made, "1")))?;
        self.refuse_staged(made, CHANGED, &format!("NOT {}", exists(made, &is_same(made))))?;
        let key: Vec<String> =
            key.iter().map(|it| format!("l.{}{}", it.column, it.collate)).collect();
        let is_in = |stage: &Stage| {
            let staged = stage.shape.key_of(&stage.values()).join(",");
            format!("({}) IN (SELECT {staged} FROM {} s)", key.join(","), stage.name)
        };
        if let Some(kept) = kept {
            let loses = format!("({has_values}) AND NOT {}", is_in(kept));
            self.refuse_staged(made, CHANGED, &exists(made, &loses))?;
        }
        writeln!(self.out, "DELETE FROM main.{name} AS l WHERE {};", is_in(made))
    }

    /// Lists the live rows that equal a staged one, and refuses unless `expected` is their number.
    fn count_equal(&mut self, stage: &Stage, expected: &str, why: &str) -> Result<(), RevertError> {
        let Stage { name, shape } = stage;
        let id = shape.rowid.ok_or_else(|| RevertError::Opaque(self.table.to_owned()))?;
        let (columns, is_same) = (staged("", shape.columns.len()).join(","), is_same(stage));
        writeln!(
            self.out,
            "CREATE INDEX temp.{name}_values ON {name}(n,{columns});
             CREATE TEMP TABLE {name}_equal(staged INT, id INT, PRIMARY KEY(staged, id));
             INSERT INTO {name}_equal SELECT s.rowid,l.{id} FROM main.{} l CROSS JOIN {name} s
               ON s.n=1 AND {is_same} WHERE EXISTS(SELECT 1 FROM {name});",
            shape.name
        )?;
        let count = format!("(SELECT count(*) FROM {name}_equal WHERE staged=s.rowid)");
        Ok(self.refuse_staged(stage, why, &format!("s.n=1 AND s.{expected}<>{count}"))?)
    }

    fn remove_by_value(&mut self, made: &Stage, has_values: &str) -> Result<(), RevertError> {
        self.count_equal(made, "own", "it has been changed, or equal rows have come or gone")?;
        let Stage { name, shape } = made;
        // Among equal rows, those with the entry's row ids go first.
        let rows = format!(
            "main.{} AS l WHERE {} IN (SELECT id FROM (
               SELECT e.id, s.own-s.other surplus, row_number() OVER (PARTITION BY e.staged
                 ORDER BY e.id NOT IN (SELECT id FROM {name}), e.id) n
               FROM {name}_equal e CROSS JOIN {name} s ON s.rowid=e.staged) WHERE n<=surplus)",
            shape.name,
            shape.id("l")
        );
        let label = shape.label(&shape.values("l"));
        self.refuse(&label, CHANGED, &format!("{rows} AND ({has_values})"))?;
        Ok(writeln!(self.out, "DELETE FROM {rows};")?)
    }

    /// Saves the rows that were added since, if the old definition can hold all their values.
    fn carry(&mut self, now: &Shape, before: Option<&Shape>) -> Result<Option<Stage>, RevertError> {
        let (label, rows) = (now.label(&now.values("l")), format!("main.{} l", now.name));
        let mut shared = before.cloned();
        shared.iter_mut().for_each(|it| it.columns.retain(|column| now.place(column).is_some()));
        let has_key = |it: &Shape| it.key.iter().all(|part| it.place(&part.column).is_some());
        let Some(shared) = shared.filter(|it| !it.columns.is_empty() && has_key(it)) else {
            self.refuse(&label, "it was added later, and would go with the table", &rows)?;
            return Ok(None);
        };
        let loses = format!("{rows} WHERE {}", self.has_values_outside(&shared)?);
        self.refuse(&label, "it was added later, with a value in a column that would go", &loses)?;
        let later = self.stage("later", &shared)?;
        let (id, list) = (now.id("l"), shared.values("l").join(","));
        writeln!(self.out, "INSERT INTO {} SELECT {id},1,1,0,{list} FROM {rows};", later.name)?;
        Ok(Some(later))
    }

    /// Inserts the staged rows. A row that a constraint refuses is skipped, so that all are listed.
    fn insert(&mut self, stage: &Stage) -> io::Result<()> {
        let Stage { name, shape } = stage;
        let (table, mut columns, mut values) = (&shape.name, shape.columns.clone(), stage.values());
        if !shape.key.is_empty() {
            self.refuse_staged(stage, "it is back already", &exists(stage, &is_same(stage)))?;
            self.refuse_staged(stage, "another row has taken its key", &exists(stage, "1"))?;
        }
        if let Some(id) = shape.rowid {
            // Other tables may refer to the row id, so the row keeps it unless it is taken.
            writeln!(
                self.out,
                "UPDATE {name} SET id=free FROM (SELECT s.rowid place, row_number() OVER () + max(
                   (SELECT coalesce(max({id}),0) FROM main.{table}),
                   (SELECT coalesce(max(id),0) FROM {name})) free
                 FROM {name} s WHERE s.id IS NULL OR EXISTS(SELECT 1 FROM main.{table} l
                   WHERE l.{id}=s.id)) WHERE {name}.rowid=place;"
            )?;
            columns.push(id.to_owned());
            values.push("s.id".to_owned());
        }
        let (columns, values) = (columns.join(","), values.join(","));
        // Without a key or a row id, a skipped row could not be found.
        let is_findable = !shape.key.is_empty() || shape.rowid.is_some();
        let verb = if is_findable { "IGNORE" } else { "ABORT" };
        writeln!(
            self.out,
            "INSERT OR {verb} INTO main.{table}({columns}) SELECT {values} FROM {name} s;"
        )?;
        if !is_findable {
            return Ok(());
        }
        let why = "another row has taken a unique value, or a constraint or type refuses it";
        self.refuse_staged(stage, why, &format!("NOT {}", exists(stage, &is_stored(stage))))
    }
}

/// Tests that a live row has the key of `s`, or else its row id, and passes `test`.
pub(super) fn exists(stage: &Stage, test: &str) -> String {
    let shape = &stage.shape;
    let found = if shape.key.is_empty() {
        format!("{}=s.id", shape.id("l"))
    } else {
        shape.has_key(&stage.values())
    };
    format!("EXISTS(SELECT 1 FROM main.{} l WHERE {found} AND {test})", shape.name)
}

/// Tests that `l` has the values of `s`, as its types store them: REAL makes 5.0 of 5. The key must
/// be exact, or two rows could become one.
fn is_stored(stage: &Stage) -> String {
    let (shape, staged, live) = (&stage.shape, stage.values(), stage.shape.values("l"));
    let (columns, values) = (live.join(" COLLATE BINARY,"), staged.join(",+"));
    let is_equal = format!("({columns} COLLATE BINARY) IS (+{values})");
    if shape.key.is_empty() {
        return is_equal;
    }
    format!("{is_equal} AND {}", same(&shape.key_of(&staged), &shape.key_of(&live)))
}

pub(super) fn is_same(stage: &Stage) -> String {
    same(&stage.values(), &stage.shape.values("l"))
}
